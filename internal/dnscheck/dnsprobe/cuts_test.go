package dnsprobe

import (
	"slices"
	"testing"

	"github.com/miekg/dns"

	"authd/zone/dnsdata"
)

// A department runs its own child zone, whose server poses as part of the parent zone.
func TestChildCannotHideItsZoneCut(t *testing.T) {
	childServers := map[string]handler{
		"no SOA record": func(m *dns.Msg, q dns.Question, tcp bool) { m.Authoritative = true },
		"the parent's SOA record": func(m *dns.Msg, q dns.Question, tcp bool) {
			m.Authoritative = true
			m.Ns = []dns.RR{mustRR("customer.test." + soaTextAfterOwner)}
		},
		"no response": func(m *dns.Msg, q dns.Question, tcp bool) { m.Rcode = rcodeNoResponse },
	}
	for name, child := range childServers {
		t.Run(name, func(t *testing.T) {
			w := startServers(t, map[string]handler{
				"127.0.0.1": resolverHandler("customer.test. 60 IN NS a.dns.test.",
					"a.dns.test. 60 IN A 127.0.0.2", "b.dns.test. 60 IN A 127.0.0.3"),
				"127.0.0.2": authoritativeHandler("customer.test."+soaTextAfterOwner,
					"dept.customer.test. 60 IN NS b.dns.test."),
				"127.0.0.3": child,
			})
			cuts, err := w.newProber().ZoneCuts(t.Context(), Requester{},
				mustName("k1.dept.customer.test"), mustName("customer.test"))
			if name == "no response" {
				if err == nil { // there may be further cuts below
					t.Errorf("ZoneCuts() = %q with an unresponsive child server, want an error", cuts)
				}
				return
			}
			if err != nil || !slices.Equal(cuts, []dnsdata.Name{mustName("dept.customer.test")}) {
				t.Errorf("ZoneCuts() = %q, %v, want [dept.customer.test.], nil", cuts, err)
			}
		})
	}
}

func TestZoneCutsFailsWithoutUsableAnswer(t *testing.T) {
	for name, h := range map[string]handler{
		"refused":           negativeAnswerHandler(dns.RcodeRefused),
		"unresponsive":      func(m *dns.Msg, q dns.Question, tcp bool) { m.Rcode = rcodeNoResponse },
		"not authoritative": func(m *dns.Msg, q dns.Question, tcp bool) {},
	} {
		w := startServers(t, map[string]handler{
			"127.0.0.1": resolverHandler("customer.test. 60 IN NS a.dns.test.", "a.dns.test. 60 IN A 127.0.0.2"),
			"127.0.0.2": h,
		})
		cuts, err := w.newProber().ZoneCuts(t.Context(), Requester{},
			mustName("k1.customer.test"), mustName("customer.test"))
		if err == nil {
			t.Errorf("%s: ZoneCuts() = %q, want an error", name, cuts)
		}
	}
	w := startServers(t, map[string]handler{"127.0.0.1": resolverHandler()})
	for name, ancestor := range map[string]string{
		"customer.test":                          "customer.test",
		"a.other.test":                           "customer.test",
		"a.b.c.d.e.f.g.h.i.j.k.l.m.n.o.p.q.test": "test",
	} {
		cuts, err := w.newProber().ZoneCuts(t.Context(), Requester{}, mustName(name), mustName(ancestor))
		if err == nil {
			t.Errorf("ZoneCuts(%s, %s) = %q, want an error", name, ancestor, cuts)
		}
	}
}

func TestResolverFailureIsNotBogus(t *testing.T) {
	servfail := negativeAnswerHandler(dns.RcodeServerFailure)
	queries := 0
	for name, c := range map[string]struct {
		resolver   handler
		wantResult bool
	}{
		"always SERVFAIL": {servfail, false},
		"refuses":         {negativeAnswerHandler(dns.RcodeRefused), false},
		"unresponsive":    {func(m *dns.Msg, q dns.Question, tcp bool) { m.Rcode = rcodeNoResponse }, false},
		"validates nothing": {func(m *dns.Msg, q dns.Question, tcp bool) {
			if !m.CheckingDisabled { // as with a wrong clock or trust anchor
				servfail(m, q, tcp)
			}
		}, true},
		"SERVFAIL once": {func(m *dns.Msg, q dns.Question, tcp bool) {
			queries++
			if queries == 1 {
				servfail(m, q, tcp)
			}
		}, true},
	} {
		w := startServers(t, map[string]handler{"127.0.0.1": c.resolver})
		bogus, err := w.newProber().IsBogus(t.Context(), mustQuestion("TXT k1.customer.test"))
		if bogus || (err == nil) != c.wantResult {
			t.Errorf("%s: IsBogus() = %t, %v, want false (error expected: %t)", name, bogus, err, !c.wantResult)
		}
	}
}
