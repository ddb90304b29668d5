package checks

import (
	"context"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/miekg/dns"

	"authd/internal/dnscheck/dnsprobe"
	"authd/internal/leader/leadertest"
	"authd/internal/testenv"
	"authd/state/health"
	"authd/test/testnet"
	"authd/zone"
)

// Each check of an inner domain asks the customer's only name server for the outer delegation. That
// must keep to the server's limit, even when the delegation goes and returns.
func TestManyInnerDomainsKeepToRateLimit(t *testing.T) {
	testenv.MarkSlow(t)
	withTestCluster(t, func(t *testing.T, tc *testCluster) {
		const (
			numInner                = 2000
			maxPerSecond            = 100 // as docs/reference/limits.md says
			resolver, tld, customer = "192.0.2.1", "192.0.2.2", "192.0.2.3"
			soa                     = " SOA ns.test. hostmaster.test. 1 60 60 60 60"
		)
		ids := tc.addNestedZones("cafe", numInner)
		outer := tc.Domain(ids[0])
		atApex := []string{"cafe.test. NS ns.cafe.test.", "ns.cafe.test. A " + customer}
		atTLD := append([]string{"test." + soa, "test. NS ns.test.", "ns.test. A " + tld}, atApex...)
		responder := zone.NewResponder(tc.State().BuildDNSIndex(), "")

		var mu sync.Mutex // guards responder, and the variables below
		perSecond := map[int64]int{}
		handlers := map[string]func(*dns.Msg, dns.Question, bool){tld: testnet.AuthoritativeHandler(atTLD...)}
		delegateTo := func(servers ...string) {
			mu.Lock()
			defer mu.Unlock()
			records := []string{"cafe.test." + soa}
			for _, s := range servers {
				records = append(records, outer.Name.String()+" NS "+s)
			}
			handlers[customer] = testnet.AuthoritativeHandler(slices.Concat(records, atApex)...)
			handlers[resolver] = testnet.AuthoritativeHandler(slices.Concat(records, atTLD)...)
		}
		exchange := func(_ context.Context, _ string, query *dns.Msg, to netip.AddrPort) (*dns.Msg, error) {
			defer time.Sleep(20 * time.Millisecond)
			mu.Lock()
			defer mu.Unlock()
			m, q, address := new(dns.Msg).SetReply(query), query.Question[0], to.Addr().String()
			if address == customer {
				perSecond[time.Now().Unix()]++
			}
			isAuthds := dns.IsSubDomain(outer.Name.String(), q.Name) || strings.Contains(q.Name, ".p-dns.")
			if handle := handlers[address]; handle != nil && !(address == resolver && isAuthds) {
				handle(m, q, false)
				return m, nil
			}
			wire, err := query.Pack()
			if err != nil {
				return nil, err
			}
			return m, m.Unpack(responder.Reply(nil, wire, true))
		}
		prober, err := dnsprobe.New(dnsprobe.Config{
			Resolvers:       []netip.AddrPort{netip.MustParseAddrPort(resolver + ":53")},
			Exchange:        exchange,
			AllowedNetworks: []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")},
		})
		must(t, err)
		tc.Prober = prober

		// run lets d pass. It returns the queries to the customer, and the domains that lack proof.
		run := func(phase string, d time.Duration) (queries, numUnproven int) {
			time.Sleep(d)
			tc.wantIssues("")
			for _, id := range ids[1:] {
				if !tc.Domain(id).Health().HasProof() {
					numUnproven++
				}
			}
			mu.Lock()
			defer mu.Unlock()
			peak := 0
			for _, n := range perSecond {
				queries += n
				peak = max(peak, n)
			}
			clear(perSecond)
			t.Logf("%s: %d queries, at most %d a second; %d domains lack proof", phase, queries, peak, numUnproven)
			if peak > maxPerSecond {
				t.Errorf("%s: %d queries in one second, want at most %d", phase, peak, maxPerSecond)
			}
			return queries, numUnproven
		}
		own := []string{outer.Servers[0].Name.String(), outer.Servers[1].Name.String()}
		delegateTo(own...)
		(&leadertest.OldInternet{Cluster: tc.Cluster}).Record(ids[1:])
		time.Sleep(day)
		tc.startTerm()
		queries, numUnproven := run("an hour at rest", time.Hour)
		if queries < numInner || queries > 3*numInner || numUnproven > 0 {
			t.Error("at rest: want one to three queries for each domain, including that for its DMARC policy, and proof for all")
		}

		delegateTo("ns1.p-dns.test.")
		tc.recordDelegation(outer.ID, health.Bad) // has many inner domains checked at once
		if _, numUnproven := run("without an ID", 30*time.Second); numUnproven == 0 {
			t.Error("without an ID: all inner domains have kept their proof")
		}
		delegateTo(own...)
		tc.recordDelegation(outer.ID, health.Good)
		if _, numUnproven := run("after the repair", 10*time.Minute); numUnproven > 0 {
			t.Error("after the repair: want proof for all domains")
		}
	})
}
