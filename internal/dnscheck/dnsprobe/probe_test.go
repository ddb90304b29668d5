package dnsprobe

import (
	"fmt"
	"net/netip"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miekg/dns"

	"authd/zone"
	"authd/zone/dnsdata"
)

func TestQueryIsRetried(t *testing.T) {
	good := authoritativeHandler("customer.test."+soaTextAfterOwner, "k1.customer.test. 60 IN CNAME k1.p-dns.test.")
	for name, breakUDP := range map[string]func(m *dns.Msg){
		"truncated": func(m *dns.Msg) { m.Truncated = true },
		"dropped":   func(m *dns.Msg) { m.Rcode = rcodeNoResponse },
	} {
		t.Run(name, func(t *testing.T) {
			var recursive, retried atomic.Bool
			w := startServers(t, map[string]handler{
				"127.0.0.1": resolverHandler("customer.test. 60 IN NS a.dns.test.", "a.dns.test. 60 IN A 127.0.0.2"),
				"127.0.0.2": func(m *dns.Msg, q dns.Question, tcp bool) {
					if m.RecursionDesired {
						recursive.Store(true)
					}
					if retried.Swap(true) && tcp == (name == "truncated") {
						good(m, q, tcp)
					} else {
						breakUDP(m)
					}
				},
			})
			p := w.newProber()
			got := mustTrace(t, p, TraceRequest{
				Questions:      []zone.Question{mustQuestion("TXT k1.customer.test")},
				UnqueriedZones: []dnsdata.Name{mustName("p-dns.test")},
			})[0]
			if want := []string{"k1.p-dns.test. → ours"}; !slices.Equal(got.viewSummaries(), want) {
				t.Errorf("Trace() views = %q (failures %q), want %q", got.viewSummaries(), got.ServerFailures, want)
			}
			if recursive.Load() {
				t.Error("query to an authoritative server had the RD bit set")
			}
		})
	}
}

func TestTraceReportsUnresolvableServers(t *testing.T) {
	for name, h := range map[string]handler{
		"servfail":     negativeAnswerHandler(dns.RcodeServerFailure),
		"unresponsive": func(m *dns.Msg, q dns.Question, tcp bool) { m.Rcode = rcodeNoResponse },
		"empty":        func(m *dns.Msg, q dns.Question, tcp bool) {},
		"no servers":   negativeAnswerHandler(dns.RcodeSuccess),
		"no address":   resolverHandler("customer.test. 60 IN NS a.dns.test."),
	} {
		t.Run(name, func(t *testing.T) {
			p := startServers(t, map[string]handler{"127.0.0.1": h}).newProber()
			got := mustTrace(t, p, TraceRequest{Questions: []zone.Question{mustQuestion("TXT k1.customer.test")}})[0]
			if len(got.Views) != 0 || len(got.ServerFailures) != 1 {
				t.Errorf("Trace() views = %q, failures = %q, want no views and one failure",
					got.viewSummaries(), got.ServerFailures)
			}
			if v, err := p.CheckDelegation(t.Context(), mustName("send.customer.test")); err == nil {
				t.Errorf("CheckDelegation() = %+v, want an error", v)
			}
		})
	}
}

// A hostile zone can list any number of name servers, and point all of them at one victim.
func TestTraceLimitsAndDeduplicatesServers(t *testing.T) {
	for name, addresses := range map[string]int{"many servers": 2 * maxServersPerZone, "many names of one server": 1} {
		t.Run(name, func(t *testing.T) {
			var resolverQueries, serverQueries atomic.Int64 // UDP only, because TCP queries are retries
			var records []string
			handlers := map[string]handler{}
			good := authoritativeHandler("customer.test." + soaTextAfterOwner)
			for i := range 100 {
				address := fmt.Sprintf("127.0.0.%d", 2+i%addresses)
				records = append(records, fmt.Sprintf("customer.test. 60 IN NS s%d.dns.test.", i),
					fmt.Sprintf("s%d.dns.test. 60 IN A %s", i, address))
				handlers[address] = func(m *dns.Msg, q dns.Question, tcp bool) {
					good(m, q, tcp)
					if !tcp {
						serverQueries.Add(1)
					}
				}
			}
			resolver := resolverHandler(records...)
			handlers["127.0.0.1"] = func(m *dns.Msg, q dns.Question, tcp bool) {
				resolver(m, q, tcp)
				if !tcp {
					resolverQueries.Add(1)
					m.Truncate(dns.MinMsgSize)
				}
			}
			w := startServers(t, handlers)
			p := w.newProber()
			got := mustTrace(t, p, TraceRequest{Questions: []zone.Question{mustQuestion("TXT k1.customer.test")}})[0]
			want := min(addresses, maxServersPerZone)
			if len(got.Views) != want || serverQueries.Load() != int64(want) {
				t.Errorf("got %d views from %d queries, want %d of each (failures %q)",
					len(got.Views), serverQueries.Load(), want, got.ServerFailures)
			}
			if limit := int64(1 + 2*maxServersPerZone); resolverQueries.Load() > limit {
				t.Errorf("resolver received %d queries, want at most %d", resolverQueries.Load(), limit)
			}
		})
	}
}

func TestNewRejectsInvalidConfig(t *testing.T) {
	for name, c := range map[string]Config{
		"negative timeout":  {Timeout: -1},
		"excessive timeout": {Timeout: time.Hour},
		"no port":           {Resolvers: []netip.AddrPort{netip.AddrPortFrom(netip.MustParseAddr("192.0.2.1"), 0)}},
		"no address":        {Resolvers: []netip.AddrPort{{}}},
	} {
		t.Run(name, func(t *testing.T) {
			if _, err := New(c); err == nil {
				t.Error("New() succeeded, want an error")
			}
		})
	}
}
