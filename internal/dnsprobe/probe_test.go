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
)

func TestAnswersThatUDPLosesComeOverTCP(t *testing.T) {
	good := authority("customer.test."+soa, "k1.customer.test. 60 IN CNAME k1.p-dns.test.")
	for name, lose := range map[string]func(m *dns.Msg){
		"cut off": func(m *dns.Msg) { m.Truncated = true },
		"silent":  func(m *dns.Msg) { m.Rcode = mute },
	} {
		t.Run(name, func(t *testing.T) {
			var recursive atomic.Bool
			w := start(t, map[string]handler{
				"127.0.0.1": hosts("customer.test. 60 IN NS a.dns.test.", "a.dns.test. 60 IN A 127.0.0.2"),
				"127.0.0.2": func(m *dns.Msg, q dns.Question, tcp bool) {
					if m.RecursionDesired {
						recursive.Store(true)
					}
					if tcp {
						good(m, q, tcp)
					} else {
						lose(m)
					}
				},
			})
			got := trace(t, w.prober(), TraceRequest{Questions: []zone.Question{question("TXT k1.customer.test")}, OwnZones: []zone.Name{mustName("p-dns.test")}})[0]
			if want := []string{"k1.p-dns.test. → ours"}; !slices.Equal(got.texts(), want) {
				t.Errorf("%q, silent %q; want %q", got.texts(), got.Failures, want)
			}
			if recursive.Load() {
				t.Error("a zone's server was asked with recursion")
			}
		})
	}
}

func TestServersThatCannotBeFoundAreSilence(t *testing.T) {
	for name, h := range map[string]handler{
		"servfail":   negative(dns.RcodeServerFailure),
		"silent":     func(m *dns.Msg, q dns.Question, tcp bool) { m.Rcode = mute },
		"empty":      func(m *dns.Msg, q dns.Question, tcp bool) {},
		"no servers": negative(dns.RcodeSuccess),
		"no address": hosts("customer.test. 60 IN NS a.dns.test."),
	} {
		t.Run(name, func(t *testing.T) {
			p := start(t, map[string]handler{"127.0.0.1": h}).prober()
			if got := trace(t, p, TraceRequest{Questions: []zone.Question{question("TXT k1.customer.test")}})[0]; len(got.Views) != 0 || len(got.Failures) != 1 {
				t.Errorf("views %q, silent %q", got.texts(), got.Failures)
			}
			if v, err := p.CheckDelegation(t.Context(), mustName("send.customer.test")); err == nil {
				t.Errorf("the parent: %+v", v)
			}
		})
	}
}

// A zone may name any number of servers, and all of them may be somebody who is to get our questions.
func TestFewOfManyServersAreAskedAndEachOnce(t *testing.T) {
	for name, addresses := range map[string]int{"many servers": 2 * maxServers, "many names of one server": 1} {
		t.Run(name, func(t *testing.T) {
			var found, asked atomic.Int64 // over UDP: over TCP a question is the same again
			var know []string
			handlers := map[string]handler{}
			good := authority("customer.test." + soa)
			for i := range 100 {
				address := fmt.Sprintf("127.0.0.%d", 2+i%addresses)
				know = append(know, fmt.Sprintf("customer.test. 60 IN NS s%d.dns.test.", i), fmt.Sprintf("s%d.dns.test. 60 IN A %s", i, address))
				handlers[address] = func(m *dns.Msg, q dns.Question, tcp bool) {
					if good(m, q, tcp); !tcp {
						asked.Add(1)
					}
				}
			}
			resolver := hosts(know...)
			handlers["127.0.0.1"] = func(m *dns.Msg, q dns.Question, tcp bool) {
				if resolver(m, q, tcp); !tcp {
					found.Add(1)
					m.Truncate(dns.MinMsgSize)
				}
			}
			w := start(t, handlers)
			got := trace(t, w.prober(), TraceRequest{Questions: []zone.Question{question("TXT k1.customer.test")}})[0]
			if want := min(addresses, maxServers); len(got.Views) != want || asked.Load() != int64(want) {
				t.Errorf("%d views of %d questions, want %d; silent %q", len(got.Views), asked.Load(), want, got.Failures)
			}
			if most := int64(1 + 2*maxServers); found.Load() > most {
				t.Errorf("%d questions to the resolver, want at most %d", found.Load(), most)
			}
		})
	}
}

func TestConfigurationIsChecked(t *testing.T) {
	for name, c := range map[string]Config{
		"negative timeout": {Timeout: -1},
		"endless timeout":  {Timeout: time.Hour},
		"no port":          {Resolvers: []netip.AddrPort{netip.AddrPortFrom(netip.MustParseAddr("192.0.2.1"), 0)}},
		"no address":       {Resolvers: []netip.AddrPort{{}}},
	} {
		t.Run(name, func(t *testing.T) {
			if _, err := New(c); err == nil {
				t.Error("accepted")
			}
		})
	}
}
