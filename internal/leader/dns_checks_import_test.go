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

// dnsHost answers for the zones of all customers, at two addresses, and plays the resolver.
type dnsHost struct {
	*customers
	mu    sync.Mutex // guards what follows
	asked map[netip.Addr]int
}

const hostResolver = "192.0.2.100:53"

// newDNSHost gives a prober that asks the host in virtual time.
func newDNSHost(t *testing.T, played *customers) (*dnsHost, *dnsprobe.Prober) {
	t.Helper()
	h := &dnsHost{customers: played, asked: map[netip.Addr]int{}}
	p, err := dnsprobe.New(dnsprobe.Config{
		Resolvers: []netip.AddrPort{netip.MustParseAddrPort(hostResolver)}, Exchange: h.exchange,
		AllowedNetworks: []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")},
	})
	must(t, err)
	return h, p
}

func (h *dnsHost) exchange(_ context.Context, _ string, question *dns.Msg, to netip.AddrPort) (*dns.Msg, error) {
	time.Sleep(20 * time.Millisecond)
	m := new(dns.Msg)
	m.SetReply(question)
	q := question.Question[0]
	name, err := zone.ParseName(q.Name)
	if err != nil {
		return nil, err
	}
	records := func(text string) {
		r, err := dns.NewRR(text)
		if err != nil {
			panic(err)
		}
		m.Answer = append(m.Answer, r)
	}
	apex := zoneOf(name)
	soa, err := dns.NewRR(apex.String() + " 300 IN SOA ns1.host.test. hostmaster.host.test. 1 3600 600 86400 300")
	if err != nil {
		return nil, err
	}
	if to.String() != hostResolver {
		h.mu.Lock()
		h.asked[to.Addr()]++
		h.mu.Unlock()
		m.Authoritative = true
	}
	h.customers.mu.Lock()
	target, aliased := h.leads[name]
	h.customers.mu.Unlock()
	switch {
	case q.Qtype == dns.TypeNS && name == apex:
		records(q.Name + " 3600 IN NS ns1.host.test.")
		records(q.Name + " 3600 IN NS ns2.host.test.")
	case q.Qtype == dns.TypeA && apex.String() == "host.test.":
		records(q.Name + " 3600 IN A 192.0.2." + string(q.Name[2]))
	case aliased:
		records(q.Name + " 300 IN CNAME " + target.String())
	default:
		m.Ns = append(m.Ns, soa)
	}
	return m, nil
}

// checkNow does what the API does if a person wants to know about a domain.
func (p *testCluster) checkNow(ask dnscheck.Prober, id state.ID) (took time.Duration, complete bool) {
	began := time.Now()
	d, _ := p.State().Domain(id)
	ctx, effort := dnsprobe.WithQueryBudget(p.t.Context(), dnsprobe.PriorityUnprovenInteractive)
	defer effort.Release()
	report, err := dnscheck.CheckFull(ctx, ask, p.State(), d)
	return time.Since(began), err == nil && report.Complete() && !effort.ServerBusy()
}

// newImport has customers who have added all records at one DNS host.
func newImport(t *testing.T, domains, tenants int) (p *testCluster, host *dnsHost, ids []state.ID) {
	t.Helper()
	played := newCustomers(1)
	host, ask := newDNSHost(t, played)
	p = newPlatform(t, played, nil)
	p.leader.c.Prober = ask
	for n := range tenants {
		ids = append(ids, p.add(fmt.Sprint("tenant", n), domains/tenants, false)...)
	}
	for _, id := range ids {
		p.point(id)
	}
	return p, host, ids
}

// A platform imports customers who have added all records at one DNS host. The host has two
// addresses, and each gets ten queries a second. The goal is 20 minutes for AUTHD_IMPORT=5000.
func TestImportAtOneDNSHostIsVerifiedWithinMinutes(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	domains := 1500
	if n, err := strconv.Atoi(os.Getenv("AUTHD_IMPORT")); err == nil {
		domains = n
	}
	aim := 3*time.Minute + 17*time.Minute*time.Duration(domains)/5000
	for name, tenants := range map[string]int{"one tenant": 1, "a tenant each": domains} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p, host, ids := newImport(t, domains, tenants)
				ask := p.leader.c.Prober
				began := time.Now()
				p.lead()
				var slowest time.Duration
				for p.State().StateCount(state.DomainVerified) < domains && time.Since(began) < 2*aim {
					time.Sleep(20 * time.Second)
					waits := slices.IndexFunc(ids, func(id state.ID) bool { return p.stateOf(id) == state.DomainPending })
					if waits < 0 {
						break
					}
					took, complete := p.checkNow(ask, ids[waits])
					if slowest = max(slowest, took); !complete {
						t.Errorf("after %s, a person learns nothing", time.Since(began))
					}
				}
				took := time.Since(began)
				if took > aim || slowest > 5*time.Second { // as long as a question waits (internal/dnsprobe, maxPatience)
					t.Errorf("%d of %d domains are verified after %s; a person waited for %s", p.State().StateCount(state.DomainVerified), domains, took, slowest)
				}
				p.fall()
				t.Logf("verified after %s; a person waited for %s at most; %v questions; %+v", took, slowest, host.asked, p.leader.DNSCheckCounts())
			})
		})
	}
}

// The first check asks for one key. The other records follow, and for which names the domain signs.
func TestTheRestFollowsTheFirstCheck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, host, ids := newImport(t, 200, 1)
		p.lead()
		for p.State().StateCount(state.DomainVerified) < len(ids) && host.most() < 10*len(ids) {
			time.Sleep(time.Second)
		}
		if most := host.most(); most > 3*len(ids) {
			t.Errorf("%d domains are verified after %d questions to one address", p.State().StateCount(state.DomainVerified), most)
		}
		time.Sleep(30 * time.Minute)
		for _, id := range ids {
			d, _ := p.State().Domain(id)
			if d.ScopeLabels != uint8(d.RegisteredDomain.NumLabels()) || slices.ContainsFunc(d.Observed, func(s state.ObservedRecord) bool { return s.Status != state.StatusFound }) {
				t.Errorf("half an hour later, a domain that signs up to %s has %+v", d.SigningScope(), d.Observed)
			}
		}
		p.fall()
	})
}

// most is how many questions went to one address.
func (h *dnsHost) most() (most int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, n := range h.asked {
		most = max(most, n)
	}
	return most
}
