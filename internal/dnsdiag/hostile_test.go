package dnsdiag

import (
	"context"
	"fmt"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"

	"authd/internal/dnsprobe"
	"authd/zone"
)

// The owner of a domain controls how much work its resolution causes, and anyone can request a
// check.
func TestCheckBoundsQueriesToHostileZones(t *testing.T) {
	ns := func(owner string, count int, host func(i int) string) (text string) {
		for i := range count {
			text += fmt.Sprintf("\n%s 300 IN NS %s", owner, host(i))
		}
		return text
	}
	var counter atomic.Int64
	for name, change := range map[string]func(w *fakeInternet){
		"endless aliases": func(w *fakeInternet) {
			w.servers["host1"].editResponse = func(_ string, m *dns.Msg) {
				alias, err := dns.NewRR(fmt.Sprintf("%s 300 IN CNAME x%d.customer.test.", m.Question[0].Name, counter.Add(1)))
				if err != nil {
					t.Error(err)
				}
				m.Authoritative = true
				m.Rcode = 0
				m.Answer = []dns.RR{alias}
				m.Ns = nil
			}
			w.servers["host2"].editResponse = w.servers["host1"].editResponse
		},
		"endless delegations": func(w *fakeInternet) {
			w.servers["host1"].editResponse = func(_ string, m *dns.Msg) {
				m.Authoritative = false
				m.Rcode = 0
				m.Answer = nil
				m.Ns = nil
				for i := range 13 {
					rr, err := dns.NewRR(fmt.Sprintf("%s 300 IN NS ns%d.x%d.customer.test.", m.Question[0].Name, i, counter.Add(1)))
					if err != nil {
						t.Error(err)
					}
					m.Ns = append(m.Ns, rr)
				}
			}
			w.servers["host2"].editResponse = w.servers["host1"].editResponse
		},
		"a hundred unresponsive name servers": func(w *fakeInternet) {
			records := ns("send.customer.test.", 100, func(i int) string { return fmt.Sprintf("ns%d.customer.test.", i+10) })
			for i := range 100 {
				for j := range 10 {
					records += fmt.Sprintf("\nns%d.customer.test. 300 IN A 192.0.2.%d", i+10, 50+(10*i+j)%200)
				}
			}
			w.servers["host1"].records += records
			w.servers["host2"].records += records
		},
		"each name server in another zone": func(w *fakeInternet) {
			for _, name := range []string{"host1", "host2"} {
				w.servers[name].records += ns("send.customer.test.", 13, func(i int) string { return fmt.Sprintf("ns.z%d.customer.test.", i) })
				for i := range 13 {
					w.servers[name].records += ns(fmt.Sprintf("z%d.customer.test.", i), 13, func(j int) string { return fmt.Sprintf("ns%d.z%d.customer.test.", j, (i+j+1)%13) })
				}
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newFakeInternet(t)
				change(w)
				start, queries := time.Now(), new(atomic.Int64)
				target, err := zone.ParseHost("send.customer.test")
				if err != nil {
					t.Fatal(err)
				}
				c := Config{Prober: dnsprobe.Config{
					AllowedNetworks: []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24"), netip.MustParsePrefix("2001:db8::/32")},
					Exchange: func(ctx context.Context, proto string, q *dns.Msg, to netip.AddrPort) (*dns.Msg, error) {
						queries.Add(1)
						return w.exchange(ctx, proto, q, to)
					},
				}}
				r, err := Check(t.Context(), c, target)
				if err != nil || r.Result == ResultOK {
					t.Errorf("Check() = %+v, %v, want a result other than ResultOK and no error", r, err)
				}
				if elapsed := time.Since(start); elapsed > checkTimeout+time.Second || queries.Load() > 2*maxQueries {
					t.Errorf("Check() sent %d queries in %s, want at most %d in %s", queries.Load(), elapsed, 2*maxQueries, checkTimeout+time.Second)
				}
				t.Logf("%d queries in %s: %s", queries.Load(), time.Since(start), strings.TrimSpace(fmt.Sprintf("%+v", r.Problem)))
			})
		})
	}
}
