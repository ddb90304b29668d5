package dns

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/miekg/dns"

	"authd/api"
	"authd/test/integration/testbed"
	"authd/test/testnet"
)

// TestHiddenPrimaryToggleUnderLoad follows docs/how-to/secondaries.md to turn the nodes into hidden
// primaries behind two Knot secondaries, and back. Throughout, a resolver with a one-second cache
// must answer every query for customers' records.
func TestHiddenPrimaryToggleUnderLoad(t *testing.T) {
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	w := testbed.StartInternet(testbed.StartCluster(l, testbed.Build(l, "")))
	delegated := w.AddDomain(testbed.DelegatedDomain, "delegated")
	cnames := w.AddDomain(testbed.CNAMEDomain, "cname")
	w.ServeCustomerZones(map[string]string{
		"customer.test.":  testbed.CustomerRecords(delegated),
		"customer2.test.": testbed.CustomerRecords(cnames),
	})
	f := &secondaryLab{Cluster: w.Cluster}
	for i, name := range []string{"face1", "face2"} {
		f.secondaries = append(f.secondaries,
			f.addSecondary(name, "knot", fmt.Sprintf("192.0.2.%d", 61+i), "--serves-delegated-zones"))
	}
	f.waitSecondariesServing()
	testbed.StartResolver(w.Lab, "cache-max-ttl: 1", "cache-max-negative-ttl: 1", "infra-host-ttl: 2")
	load := startResolverLoad(w)

	const nodes, secondaries = "ns1.p-dns ns2.p-dns", "face1.p-dns face2.p-dns"
	setParentDelegation(w, nodes+" "+secondaries, 0)
	load.checkNoFailuresAfterCacheExpiry("public nodes and secondaries")
	nodesQueried := func() error {
		if !nodesReceiveQueries(w) {
			return errors.New("the nodes receive no queries from the resolver")
		}
		return nil
	}
	w.Eventually(testbed.Timeout, "the nodes are public", nodesQueried)
	w.CLI("settings", "set", "--hidden-primaries")
	load.checkNoFailuresAfterCacheExpiry("hidden nodes, still listed in the parent zones")
	setParentDelegation(w, secondaries, 1)
	load.checkNoFailuresAfterCacheExpiry("hidden nodes, removed from the parent zones")
	w.Eventually(testbed.Timeout, "the nodes are hidden", func() error {
		if nodesReceiveQueries(w) {
			return errors.New("the nodes still receive queries from the resolver")
		}
		return nil
	})
	w.Request(2, "PATCH", "/v1/records/p-dns.test?wait=propagated", testbed.SetTXTBody("news", 60, "new"), nil)
	w.Eventually(testbed.Timeout, "a change reaches resolvers", func() error {
		if texts, err := testbed.LookupTXT("news.p-dns.test"); err != nil || len(texts) != 1 {
			return fmt.Errorf("TXT lookup = %v, %v, want one record", texts, err)
		}
		return nil
	})

	w.CLI("settings", "set", "--no-hidden-primaries")
	load.checkNoFailuresAfterCacheExpiry("public nodes, not yet listed in the parent zones")
	setParentDelegation(w, nodes+" "+secondaries, 2)
	load.checkNoFailuresAfterCacheExpiry("public nodes again")
	w.Eventually(testbed.Timeout, "the nodes are public again", nodesQueried)
	load.stopAndCheck()
}

// setParentDelegation makes the parent zones delegate the platform zones to the given
// space-separated servers. Each call starts new TLD servers, and needs a distinct generation to
// name them and choose their port.
func setParentDelegation(w *testbed.Internet, servers string, generation int) {
	w.Helper()
	addresses := map[string]int{"ns1.p-dns": 31, "ns2.p-dns": 32, "face1.p-dns": 61, "face2.p-dns": 62}
	text := testbed.NSRecords("p-dns", strings.Fields(servers))
	for s := range strings.FieldsSeq(servers) {
		text += fmt.Sprintf("%s A 192.0.2.%d\n", s, addresses[s])
	}
	customers := ""
	for _, z := range []string{"customer", "customer2"} {
		customers += testbed.NSRecords(z, []string{"ns1." + z, "ns2." + z}) +
			testbed.AddressRecords("ns1."+z, 21) + testbed.AddressRecords("ns2."+z, 22)
	}
	for i, tld := range []string{"test", "example"} {
		addr := fmt.Sprintf("127.0.0.1%d:%d", i+1, 5400+generation)
		zone := testbed.SOA + "@ NS a.nic\n" +
			fmt.Sprintf("a.nic A 192.0.2.1%d\na.nic AAAA 2001:db8::1%d\n", i+1, i+1) + text
		if tld == "test" {
			zone += customers
		}
		testbed.StartNameServer(w.Lab, fmt.Sprintf("registrar-%s-%d", tld, generation), addr,
			map[string]string{tld + ".": zone})
		w.TLDs[i].Forward(addr)
	}
}

// nodesReceiveQueries reports whether the nodes receive a TXT query within the next two seconds.
// Such a query comes from a resolver, never from a secondary.
func nodesReceiveQueries(w *testbed.Internet) bool {
	w.TakeQueries()
	time.Sleep(2 * time.Second)
	return slices.ContainsFunc(w.TakeQueries(), func(q string) bool { return strings.HasPrefix(q, "platform TXT ") })
}

// A resolverLoad continuously queries the resolver for customers' records and collects failures.
type resolverLoad struct {
	env       *testbed.Internet
	questions []dnsQuestion
	done      chan struct{}
	workers   sync.WaitGroup

	mu         sync.Mutex // guards the fields below
	numQueries int
	failures   []string
}

// resolverLoadWorkers is the number of concurrent queries of a [resolverLoad].
const resolverLoadWorkers = 4

// startResolverLoad waits until both customers' active keys resolve, and then starts querying them.
func startResolverLoad(w *testbed.Internet) *resolverLoad {
	w.Helper()
	l := &resolverLoad{env: w, done: make(chan struct{}),
		questions: []dnsQuestion{{testbed.DelegatedDomain + ".", dns.TypeMX}}}
	w.Eventually(testbed.Timeout, "keys of both customers", func() error {
		l.questions = l.questions[:1]
		for _, domain := range []string{testbed.DelegatedDomain, testbed.CNAMEDomain} {
			for _, k := range w.GetDomain(1, domain).Keys {
				name := k.Selector + "._domainkey." + domain
				if k.Stage == api.KeyActive {
					if texts, err := testbed.LookupTXT(name); err != nil || len(texts) != 1 {
						return fmt.Errorf("TXT lookup of %s = %v, %v, want one record", name, texts, err)
					}
					l.questions = append(l.questions, dnsQuestion{name, dns.TypeTXT})
				}
			}
		}
		if len(l.questions) < 3 {
			return fmt.Errorf("questions = %v, want the MX record and two active keys", l.questions)
		}
		return nil
	})
	for range resolverLoadWorkers {
		l.workers.Go(l.queryLoop)
	}
	return l
}

func (l *resolverLoad) queryLoop() {
	for i := 0; ; i++ {
		select {
		case <-l.done:
			return
		case <-time.After(5 * time.Millisecond):
		}
		q := l.questions[i%len(l.questions)]
		r, err := testbed.Query("tcp", testbed.ResolverAddress, q.name, q.qtype)
		l.mu.Lock()
		l.numQueries++
		if err != nil || r.Rcode != dns.RcodeSuccess || len(r.Answer) == 0 {
			l.failures = append(l.failures,
				fmt.Sprintf("%s %s: %v, error %v", q.name, dns.TypeToString[q.qtype], r, err))
		}
		l.mu.Unlock()
	}
}

// checkNoFailuresAfterCacheExpiry waits until the resolver's cache has expired, and fails the test
// if any query has failed so far.
func (l *resolverLoad) checkNoFailuresAfterCacheExpiry(phase string) {
	l.env.Helper()
	time.Sleep(5 * time.Second)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.env.Logf("%s: %d queries, %d failed", phase, l.numQueries, len(l.failures))
	if len(l.failures) > 0 || l.numQueries == 0 {
		l.env.Fatalf("%s: %d of %d queries failed, want 0 of at least 1; first failure: %s",
			phase, len(l.failures), l.numQueries, l.failures[:min(1, len(l.failures))])
	}
}

func (l *resolverLoad) stopAndCheck() {
	close(l.done)
	l.workers.Wait()
	l.checkNoFailuresAfterCacheExpiry("all phases")
}
