package dnsprobe

import (
	"slices"
	"testing"

	"github.com/miekg/dns"

	"authd/zone"
)

// A department runs its own zone, and pretends that it is a part of the one above.
func TestChildCannotHideItsZoneCut(t *testing.T) {
	pretends := map[string]handler{
		"no SOA record": func(m *dns.Msg, q dns.Question, tcp bool) { m.Authoritative = true },
		"the parent's SOA record": func(m *dns.Msg, q dns.Question, tcp bool) {
			m.Authoritative, m.Ns = true, []dns.RR{rr("customer.test." + soa)}
		},
		"nothing": func(m *dns.Msg, q dns.Question, tcp bool) { m.Rcode = mute },
	}
	for name, child := range pretends {
		t.Run(name, func(t *testing.T) {
			w := start(t, map[string]handler{
				"127.0.0.1": hosts("customer.test. 60 IN NS a.dns.test.", "a.dns.test. 60 IN A 127.0.0.2", "b.dns.test. 60 IN A 127.0.0.3"),
				"127.0.0.2": authority("customer.test."+soa, "dept.customer.test. 60 IN NS b.dns.test."),
				"127.0.0.3": child,
			})
			cuts, err := w.prober().ZoneCuts(t.Context(), Requester{}, mustName("k1.dept.customer.test"), mustName("customer.test"))
			if name == "nothing" {
				if err == nil { // there may be further cuts below
					t.Errorf("got %q of a silent server", cuts)
				}
				return
			}
			if err != nil || !slices.Equal(cuts, []zone.Name{mustName("dept.customer.test")}) {
				t.Errorf("%q, %v", cuts, err)
			}
		})
	}
}

func TestZoneCutsThatNobodyCanTellAreAnError(t *testing.T) {
	for name, h := range map[string]handler{
		"refused": negative(dns.RcodeRefused), "silent": func(m *dns.Msg, q dns.Question, tcp bool) { m.Rcode = mute }, "no authority": func(m *dns.Msg, q dns.Question, tcp bool) {},
	} {
		w := start(t, map[string]handler{"127.0.0.1": hosts("customer.test. 60 IN NS a.dns.test.", "a.dns.test. 60 IN A 127.0.0.2"), "127.0.0.2": h})
		if cuts, err := w.prober().ZoneCuts(t.Context(), Requester{}, mustName("k1.customer.test"), mustName("customer.test")); err == nil {
			t.Errorf("%s: %q", name, cuts)
		}
	}
	w := start(t, map[string]handler{"127.0.0.1": hosts()})
	for name, below := range map[string]string{"customer.test": "customer.test", "a.other.test": "customer.test", "a.b.c.d.e.f.g.h.i.j.k.l.m.n.o.p.q.test": "test"} {
		if cuts, err := w.prober().ZoneCuts(t.Context(), Requester{}, mustName(name), mustName(below)); err == nil {
			t.Errorf("between %s and %s: %q", name, below, cuts)
		}
	}
}

func TestResolverThatFailsEitherWayProvesNothing(t *testing.T) {
	fails := negative(dns.RcodeServerFailure)
	once := 0
	for name, c := range map[string]struct {
		resolver handler
		known    bool
	}{
		"always":  {fails, false},
		"refuses": {negative(dns.RcodeRefused), false},
		"silent":  {func(m *dns.Msg, q dns.Question, tcp bool) { m.Rcode = mute }, false},
		"once": {func(m *dns.Msg, q dns.Question, tcp bool) {
			if once++; once == 1 {
				fails(m, q, tcp)
			}
		}, true},
	} {
		w := start(t, map[string]handler{"127.0.0.1": c.resolver})
		if bogus, err := w.prober().IsBogus(t.Context(), question("TXT k1.customer.test")); bogus || (err == nil) != c.known {
			t.Errorf("%s: bogus %t, %v", name, bogus, err)
		}
	}
}
