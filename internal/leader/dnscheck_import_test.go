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
	"authd/internal/dnscheck/dnsprobe"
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

func (fp *fakeDNSProvider) exchange(_ context.Context, _ string,
	question *dns.Msg, to netip.AddrPort) (*dns.Msg, error) {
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
	case q.Qtype == dns.TypeNS && q.Name == "test.":
		for i := 3; i <= 9; i++ {
			addAnswer(fmt.Sprintf("test. 3600 IN NS ns%d.host.test.", i))
		}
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
func (tc *testCluster) interactiveCheck(id state.ID) (took time.Duration, complete bool) {
	start := time.Now()
	_, err := tc.leader.VerifyDomain(tc.t.Context(), id)
	return time.Since(start), err == nil && tc.stateOf(id) == state.DomainVerified
}

// newClusterWithImportedDomains returns a cluster with pending domains whose customers have added
// all records at one DNS provider.
func newClusterWithImportedDomains(t *testing.T,
	domains, tenants int) (tc *testCluster, provider *fakeDNSProvider, ids []state.ID) {
	t.Helper()
	customerDNS := newFakeCustomerDNS(1)
	provider, prober := newFakeProvider(t, customerDNS)
	tc = newTestCluster(t, customerDNS)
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
// addresses, each limited to ten queries a second. AUTHD_IMPORT sets the number of domains.
func TestImportAtOneProvider(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	domains := 400
	if n, err := strconv.Atoi(os.Getenv("AUTHD_IMPORT")); err == nil {
		domains = n
	}
	goal := 3*time.Minute + 5*time.Second*time.Duration(domains)/2
	for name, tenants := range map[string]int{"one tenant": 1, "one tenant per domain": domains} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				tc, provider, ids := newClusterWithImportedDomains(t, domains, tenants)
				start := time.Now()
				tc.startTerm()
				var slowest time.Duration
				for tc.State().DomainCountInState(state.DomainVerified) < domains && time.Since(start) < 2*goal {
					time.Sleep(20 * time.Second)
					pending := slices.IndexFunc(ids, func(id state.ID) bool {
						return tc.stateOf(id) == state.DomainPending
					})
					if pending < 0 {
						break
					}
					took, complete := tc.interactiveCheck(ids[pending])
					slowest = max(slowest, took)
					if !complete {
						t.Errorf("after %s, an interactive check was incomplete", time.Since(start))
					}
				}
				took := time.Since(start)
				if took > goal || slowest > 10*time.Second {
					t.Errorf("%d of %d domains verified after %s, slowest interactive check %s; want all within %s, and at most 10s", tc.State().DomainCountInState(state.DomainVerified), domains, took, slowest, goal)
				}
				tc.endTerm()
				t.Logf("verified after %s; slowest interactive check %s; queries %v; %+v",
					took, slowest, provider.queriesByAddr, tc.leader.DNSCheckStats())
			})
		})
	}
}
