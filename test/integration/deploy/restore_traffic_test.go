package deploy

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/miekg/dns"

	"authd/api"
	"authd/test/integration/testbed"
	"authd/test/testnet"
)

// oldPackageDir returns the directory that has the packages of [testbed.PreviousRelease].
func oldPackageDir(l *testnet.Lab) string {
	l.Helper()
	dir, err := filepath.Abs("../../../.tools/" + testbed.PreviousRelease)
	if err == nil {
		_, err = os.Stat(dir)
	}
	if err != nil {
		l.Fatalf("%v; make test-system builds it", err)
	}
	return dir
}

// lacksChanges compares the numbers of "The only node moves". status is the output of "authd status
// -o json" on the running node, and printed holds that of the guide's command on each stopped one.
func lacksChanges(l *testnet.Lab, status string, printed ...string) bool {
	l.Helper()
	var running api.Status
	if err := json.Unmarshal([]byte(status), &running); err != nil {
		l.Fatalf("authd status = %s: %v", status, err)
	}
	return slices.ContainsFunc(printed, func(out string) bool {
		var index uint64
		if _, err := fmt.Sscanf(out, "applied index is %d", &index); err != nil {
			l.Fatalf("a stopped node printed %q, want its applied index", out)
		}
		l.Logf("a stopped node has index %d, and the running one %d", index, running.AppliedIndex)
		return index > running.AppliedIndex
	})
}

// maxStopAttempts limits how often a test repeats step 2 of "The only node moves".
const maxStopAttempts = 3

// fillInSetAside gives the guide's commands the directory of the old data, from the output of the
// command that has set it aside.
func fillInSetAside(commands, printed string) string {
	directory := regexp.MustCompile(`set-aside/\d\S*\w`)
	return directory.ReplaceAllLiteralString(commands, directory.FindString(printed))
}

// A restoreTraffic probes the name servers and adds domains while a cluster changes. The test
// fails if a name server gives a wrong answer.
type restoreTraffic struct {
	*testnet.Lab
	nameServers []string
	keys        map[string]string // the TXT records that must never change, by name
	clients     []*api.Client     // one for each node
	stopWrites  func()
	stopProbes  func()

	// mu guards the fields below.
	mu        sync.Mutex
	confirmed []api.Domain // the domains that a node has confirmed, oldest first
	writeErr  error        // of the last write that failed
	numProbes int
	outage    time.Duration // the longest time in which no name server answered
}

const probeInterval = 100 * time.Millisecond

// startRestoreTraffic starts the probes for the given keys. It adds domains to the tenant acme,
// through each node. The first two nodes must be the name servers.
func startRestoreTraffic(l *testnet.Lab, nodes []string, appToken, caPEM string, keyNames ...string) *restoreTraffic {
	l.Helper()
	r := &restoreTraffic{Lab: l, nameServers: nodes[:min(2, len(nodes))], keys: map[string]string{}}
	for _, name := range keyNames {
		if r.keys[name], _ = probeTXT(nodes[0], name); !strings.Contains(r.keys[name], "p=MII") {
			l.Fatalf("%s = %q, want a key", name, r.keys[name])
		}
	}
	for _, address := range nodes {
		c, err := api.NewClient(api.ClientConfig{
			NodeAddresses: []string{"https://" + address + ":8301"},
			Token:         strings.TrimSpace(appToken),
			RootCAsPEM:    []byte(caPEM),
			RetryTimeout:  -1,
		})
		if err != nil {
			l.Fatal(err)
		}
		l.Cleanup(c.Close)
		r.clients = append(r.clients, c)
	}
	var writers []func()
	for node, c := range r.clients {
		i := 0
		writers = append(writers, func() {
			i++
			name := fmt.Sprintf("w%d-%d.acme.example", node, i)
			added, err := c.AddDomain(l.Context(), api.NewDomain{Tenant: "acme", FromAddress: name})
			r.mu.Lock()
			defer r.mu.Unlock()
			if err != nil {
				r.writeErr = err
			} else {
				r.confirmed = append(r.confirmed, added.Domain)
			}
		})
	}
	r.stopWrites = repeat(l, time.Duration(len(nodes))*200*time.Millisecond, writers...)
	r.stopProbes = repeat(l, probeInterval, r.newProbe())
	r.awaitTraffic()
	return r
}

// repeat calls each function again and again in a goroutine of its own, until the caller stops it
// or the test ends.
func repeat(l *testnet.Lab, pause time.Duration, functions ...func()) (stop func()) {
	var stopped atomic.Bool
	var wg sync.WaitGroup
	for _, f := range functions {
		wg.Go(func() {
			for ; !stopped.Load(); time.Sleep(pause) {
				f()
			}
		})
	}
	stop = func() {
		stopped.Store(true)
		wg.Wait()
	}
	l.Cleanup(stop)
	return stop
}

// probeTXT returns a server's TXT record for name, or "" if it denies that there is one. isUp is
// false if a resolver would ask another server.
func probeTXT(address, name string) (text string, isUp bool) {
	// A closed UDP port is not always reported. So TCP decides whether a silent server is slow or
	// down.
	c := dns.Client{Timeout: 200 * time.Millisecond}
	r, _, err := c.Exchange(new(dns.Msg).SetQuestion(dns.Fqdn(name), dns.TypeTXT).SetEdns0(1232, false), address+":53")
	if err != nil || r.Truncated {
		r, err = testbed.Query("tcp", address+":53", name, dns.TypeTXT)
	}
	if err != nil || r.Rcode == dns.RcodeServerFailure || r.Rcode == dns.RcodeRefused {
		return "", false
	}
	for _, rr := range r.Answer {
		if txt, ok := rr.(*dns.TXT); ok {
			text += strings.Join(txt.Txt, "")
		}
	}
	return text, true
}

// spfName returns the name at which the nodes publish the SPF record of a domain in CNAME mode.
func spfName(d api.Domain) string {
	return d.Records[slices.IndexFunc(d.Records, func(r api.Record) bool { return r.Purpose == "bounce" })].Value
}

// newProbe returns a function that asks each name server for the keys, and for the newest domain
// that it has served before.
func (r *restoreTraffic) newProbe() func() {
	newestServed := map[string]string{}
	ask := func(server string) (hasKeys bool) {
		hasKeys = true
		for name, want := range r.keys {
			got, isUp := probeTXT(server, name)
			if isUp && got != want {
				r.Errorf("%s at %s = %q, want %q", name, server, got, want)
			}
			hasKeys = hasKeys && isUp
		}
		if name := newestServed[server]; name != "" {
			if got, isUp := probeTXT(server, name); isUp && got == "" {
				r.Errorf("%s denies %s, which it has served before", server, name)
			}
		}
		if domains := r.confirmedDomains(); len(domains) > 0 {
			name := spfName(domains[len(domains)-1])
			if got, _ := probeTXT(server, name); got != "" {
				newestServed[server] = name
			}
		}
		return hasKeys
	}
	lastAnswer := time.Now()
	return func() {
		hasAnswer := false
		for _, server := range r.nameServers {
			hasAnswer = ask(server) || hasAnswer
		}
		// The first server may have taken over while the probe asked the second.
		hasAnswer = hasAnswer || ask(r.nameServers[0])
		r.mu.Lock()
		defer r.mu.Unlock()
		r.numProbes++
		if hasAnswer {
			lastAnswer = time.Now()
		} else {
			r.outage = max(r.outage, time.Since(lastAnswer))
		}
	}
}

func (r *restoreTraffic) confirmedDomains() []api.Domain {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clip(r.confirmed)
}

// awaitTraffic waits for some more probes and confirmed writes.
func (r *restoreTraffic) awaitTraffic() {
	r.Helper()
	const enough = 5
	count := func() (probes, writes int) {
		r.mu.Lock()
		defer r.mu.Unlock()
		return r.numProbes, len(r.confirmed)
	}
	oldProbes, oldWrites := count()
	r.Eventually(testbed.Timeout, "probes and writes", func() error {
		if probes, writes := count(); probes < oldProbes+enough || writes < oldWrites+enough {
			r.mu.Lock()
			defer r.mu.Unlock()
			return fmt.Errorf("%d probes and %d writes, want %d of each; last error: %v",
				probes-oldProbes, writes-oldWrites, enough, r.writeErr)
		}
		return nil
	})
}

// checkConfirmedWrites ends the writes. Each node must have every confirmed domain, with the
// records that its customer was given.
func (r *restoreTraffic) checkConfirmedWrites() {
	r.Helper()
	r.awaitTraffic()
	r.stopWrites()
	sameRecord := func(a, b api.Record) bool { return a.Name == b.Name && a.Type == b.Type && a.Value == b.Value }
	for i, c := range r.clients {
		for _, want := range r.confirmedDomains() {
			r.Eventually(testbed.Timeout, fmt.Sprintf("%s on machine %d", want.Name, i+1), func() error {
				got, err := c.GetDomain(r.Context(), want.ID)
				if err == nil && !slices.EqualFunc(got.Records, want.Records, sameRecord) {
					err = fmt.Errorf("records = %v, want %v", got.Records, want.Records)
				}
				return err
			})
		}
	}
}

// finish ends the probes. Of two name servers, one must have answered each.
func (r *restoreTraffic) finish() {
	r.Helper()
	r.stopProbes()
	r.Logf("%d probes, %d confirmed domains, %v without DNS", r.numProbes, len(r.confirmedDomains()), r.outage)
	if len(r.nameServers) > 1 && r.outage > 0 {
		r.Errorf("no name server answered for %v", r.outage)
	}
}
