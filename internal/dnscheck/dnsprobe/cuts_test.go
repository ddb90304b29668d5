package dnsprobe

import (
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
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

func TestSilentResolverIsNamedAndAvoided(t *testing.T) {
	var numLost atomic.Int32
	silent := func(m *dns.Msg, _ dns.Question, _ bool) {
		numLost.Add(1)
		m.Rcode = rcodeNoResponse
	}
	w := startServers(t, map[string]handler{"127.0.0.1": resolverHandler(), "127.0.0.2": silent})
	good, dead := netip.MustParseAddrPort("127.0.0.1:53"), netip.MustParseAddrPort("127.0.0.2:53")
	for _, resolvers := range [][]netip.AddrPort{{good, dead}, {dead, good}, {dead}} {
		p := w.newProber(func(c *Config) { c.Resolvers = resolvers })
		if _, err := p.ProbeResolvers(t.Context()); err == nil || !strings.HasPrefix(err.Error(), "127.0.0.2: ") {
			t.Errorf("resolvers %s: ProbeResolvers() = %v, want an error about the silent one", resolvers, err)
		}
		numLost.Store(0)
		p.ResolveTXT(t.Context(), mustName("k1.customer.test"))
		_, err := p.IsBogus(t.Context(), mustQuestion("TXT k1.customer.test"))
		if isAlone := len(resolvers) == 1; (numLost.Load() > 0) != isAlone || (err != nil) != isAlone {
			t.Errorf("resolvers %s: the silent one got %d queries, and IsBogus() = %v, want both only if it is alone",
				resolvers, numLost.Load(), err)
		}
	}
}

// The only resolver that validates may refuse the test name, or miss one probe.
func TestResolverThatRespondsIsUsed(t *testing.T) {
	var numQueries, rcode atomic.Int32
	moody := func(m *dns.Msg, _ dns.Question, _ bool) {
		numQueries.Add(1)
		m.Rcode = int(rcode.Load())
	}
	w := startServers(t, map[string]handler{"127.0.0.1": resolverHandler(), "127.0.0.2": moody})
	p := w.newProber(func(c *Config) {
		c.Resolvers = []netip.AddrPort{netip.MustParseAddrPort("127.0.0.1:53"), netip.MustParseAddrPort("127.0.0.2:53")}
	})
	for _, code := range []int{rcodeNoResponse, dns.RcodeRefused} {
		rcode.Store(int32(code))
		if _, err := p.ProbeResolvers(t.Context()); err == nil {
			t.Errorf("ProbeResolvers() = nil with the RCODE %d, want an error", code)
		}
	}
	numQueries.Store(0)
	if _, err := p.IsBogus(t.Context(), mustQuestion("TXT k1.customer.test")); err != nil || numQueries.Load() == 0 {
		t.Errorf("IsBogus() = %v after %d queries to the resolver that refuses, want nil after some", err, numQueries.Load())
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

func TestValidatorMayRefuseTestName(t *testing.T) {
	w := startServers(t, map[string]handler{"127.0.0.1": func(m *dns.Msg, q dns.Question, tcp bool) {
		if !dns.IsSubDomain("customer.test.", q.Name) {
			m.Rcode = dns.RcodeRefused
		} else if !m.CheckingDisabled {
			m.Rcode = dns.RcodeServerFailure
		}
	}})
	if bogus, err := w.newProber().IsBogus(t.Context(), mustQuestion("TXT k1.customer.test")); !bogus || err != nil {
		t.Errorf("IsBogus() = %t, %v, want true, nil", bogus, err)
	}
}
