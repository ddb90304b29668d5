package leader

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"

	"authd/cluster/state"
	"authd/internal/dnscheck"
	"authd/internal/dnsprobe"
	"authd/zone"
)

// A fakeDNSProvider is a DNS provider that serves all customers' zones at two addresses. It also
// acts as the resolver.
type fakeDNSProvider struct {
	*fakeCustomerDNS
	mu            sync.Mutex // guards queriesByAddr
	queriesByAddr map[netip.Addr]int
}

const fakeResolverAddr = "192.0.2.100:53"

// newFakeProvider returns a provider, and a real prober that queries it in virtual time.
func newFakeProvider(t *testing.T, customerDNS *fakeCustomerDNS) (*fakeDNSProvider, *dnsprobe.Prober) {
	t.Helper()
	fp := &fakeDNSProvider{fakeCustomerDNS: customerDNS, queriesByAddr: map[netip.Addr]int{}}
	prober, err := dnsprobe.New(dnsprobe.Config{
		Resolvers: []netip.AddrPort{netip.MustParseAddrPort(fakeResolverAddr)}, Exchange: fp.exchange,
		AllowedNetworks: []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")},
	})
	must(t, err)
	return fp, prober
}

func (fp *fakeDNSProvider) exchange(_ context.Context, _ string, question *dns.Msg, to netip.AddrPort) (*dns.Msg, error) {
	time.Sleep(20 * time.Millisecond)
	m := new(dns.Msg)
	m.SetReply(question)
	q := question.Question[0]
	name, err := zone.ParseName(q.Name)
	if err != nil {
		return nil, err
	}
	addAnswer := func(text string) {
		r, err := dns.NewRR(text)
		if err != nil {
			panic(err)
		}
		m.Answer = append(m.Answer, r)
	}
	apex := registrableDomainOf(name)
	soa, err := dns.NewRR(apex.String() + " 300 IN SOA ns1.host.test. hostmaster.host.test. 1 3600 600 86400 300")
	if err != nil {
		return nil, err
	}
	if to.String() != fakeResolverAddr {
		fp.mu.Lock()
		fp.queriesByAddr[to.Addr()]++
		fp.mu.Unlock()
		m.Authoritative = true
	}
	fp.fakeCustomerDNS.mu.Lock()
	target, aliased := fp.cnameTargetByName[name]
	fp.fakeCustomerDNS.mu.Unlock()
	switch {
	case q.Qtype == dns.TypeNS && name == apex:
		addAnswer(q.Name + " 3600 IN NS ns1.host.test.")
		addAnswer(q.Name + " 3600 IN NS ns2.host.test.")
	case q.Qtype == dns.TypeA && apex.String() == "host.test.":
		addAnswer(q.Name + " 3600 IN A 192.0.2." + string(q.Name[2]))
	case aliased:
		addAnswer(q.Name + " 300 IN CNAME " + target.String())
	default:
		m.Ns = append(m.Ns, soa)
	}
	return m, nil
}

// interactiveCheck runs the check that the API runs when a user asks for a domain's status.
func (tc *testCluster) interactiveCheck(prober dnscheck.Prober, id state.ID) (took time.Duration, complete bool) {
	start := time.Now()
	d, _ := tc.State().Domain(id)
	ctx, budget := dnsprobe.WithQueryBudget(tc.t.Context(), dnsprobe.PriorityUnprovenInteractive)
	defer budget.Release()
	report, err := dnscheck.CheckFull(ctx, prober, tc.State(), d)
	return time.Since(start), err == nil && report.Complete() && !budget.ServerBusy()
}

// newClusterWithImportedDomains returns a cluster with pending domains whose customers have added
// all records at one DNS provider.
func newClusterWithImportedDomains(t *testing.T, domains, tenants int) (tc *testCluster, provider *fakeDNSProvider, ids []state.ID) {
	t.Helper()
	customerDNS := newFakeCustomerDNS(1)
	provider, prober := newFakeProvider(t, customerDNS)
	tc = newTestCluster(t, customerDNS, nil)
	tc.leader.cfg.Prober = prober
	for n := range tenants {
		ids = append(ids, tc.addDomains(fmt.Sprint("tenant", n), domains/tenants, false)...)
	}
	for _, id := range ids {
		tc.addCustomerRecords(id)
	}
	return tc, provider, ids
}

// A platform imports domains whose records all exist at one DNS provider. The provider has two
// addresses, each limited to ten queries a second. With AUTHD_IMPORT=5000, the goal is 20 minutes.
func TestImportAtOneProviderVerifiesWithinMinutes(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	domains := 1500
	if n, err := strconv.Atoi(os.Getenv("AUTHD_IMPORT")); err == nil {
		domains = n
	}
	goal := 3*time.Minute + 17*time.Minute*time.Duration(domains)/5000
	for name, tenants := range map[string]int{"one tenant": 1, "one tenant per domain": domains} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				tc, provider, ids := newClusterWithImportedDomains(t, domains, tenants)
				prober := tc.leader.cfg.Prober
				start := time.Now()
				tc.startTerm()
				var slowest time.Duration
				for tc.State().DomainCountInState(state.DomainVerified) < domains && time.Since(start) < 2*goal {
					time.Sleep(20 * time.Second)
					pending := slices.IndexFunc(ids, func(id state.ID) bool { return tc.stateOf(id) == state.DomainPending })
					if pending < 0 {
						break
					}
					took, complete := tc.interactiveCheck(prober, ids[pending])
					slowest = max(slowest, took)
					if !complete {
						t.Errorf("after %s, an interactive check was incomplete", time.Since(start))
					}
				}
				took := time.Since(start)
				if took > goal || slowest > 5*time.Second {
					// Five seconds is the longest time that package dnsprobe lets a query wait.
					t.Errorf("%d of %d domains verified after %s, slowest interactive check %s; want all within %s, and at most 5s", tc.State().DomainCountInState(state.DomainVerified), domains, took, slowest, goal)
				}
				tc.endTerm()
				t.Logf("verified after %s; slowest interactive check %s; queries %v; %+v", took, slowest, provider.queriesByAddr, tc.leader.DNSCheckCounts())
			})
		})
	}
}

// The first check looks up only one key's record. A later check covers the other records and the
// domain's signing scope.
func TestFullCheckFollowsFirstCheck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tc, provider, ids := newClusterWithImportedDomains(t, 200, 1)
		tc.startTerm()
		for tc.State().DomainCountInState(state.DomainVerified) < len(ids) && provider.maxQueriesPerAddr() < 10*len(ids) {
			time.Sleep(time.Second)
		}
		if n := provider.maxQueriesPerAddr(); n > 3*len(ids) {
			t.Errorf("verifying %d domains took %d queries to one address, want at most 3 per domain", tc.State().DomainCountInState(state.DomainVerified), n)
		}
		time.Sleep(30 * time.Minute)
		for _, id := range ids {
			d, _ := tc.State().Domain(id)
			if d.SigningScopeLabelCount != uint8(d.RegisteredDomain.NumLabels()) || slices.ContainsFunc(d.Observed, func(s state.ObservedRecord) bool { return s.Status != state.StatusFound }) {
				t.Errorf("after 30m: signing scope %s and observations %+v, want the registrable domain and all records found", d.SigningScope(), d.Observed)
			}
		}
		tc.endTerm()
	})
}

// maxQueriesPerAddr returns the highest number of queries that one address has received.
func (fp *fakeDNSProvider) maxQueriesPerAddr() (highest int) {
	fp.mu.Lock()
	defer fp.mu.Unlock()
	for _, n := range fp.queriesByAddr {
		highest = max(highest, n)
	}
	return highest
}
