package dnsprobe

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miekg/dns"

	"authd/zone"
	"authd/zone/dnsdata"
)

// delegationHandler returns a handler that delegates send.customer.test to ns1 and ns2, at
// 127.0.0.5 and 127.0.0.6. If signed is set, the delegation has a DS record.
func delegationHandler(signed bool) handler {
	return func(m *dns.Msg, q dns.Question, tcp bool) {
		if q.Qtype == dns.TypeDS {
			m.Authoritative = true
			if signed {
				m.Answer = append(m.Answer, mustRR("send.customer.test. 300 IN DS 1 13 2 "+strings.Repeat("ab", 32)))
			}
			return
		}
		for i, address := range []string{"127.0.0.5", "127.0.0.6"} {
			name := fmt.Sprintf("NS%d.send.customer.test.", i+1)
			m.Ns = append(m.Ns, mustRR("send.customer.test. 300 IN NS "+name))
			m.Extra = append(m.Extra, mustRR(name+" 300 IN A "+address))
		}
		m.Extra = append(m.Extra, mustRR("other.customer.test. 300 IN A 127.0.0.9"))
	}
}

func TestCheckDelegationReportsGlueAndDS(t *testing.T) {
	w := startServers(t, map[string]handler{
		"127.0.0.1": resolverHandler("customer.test. 60 IN NS a.dns.test.",
			"customer.test. 60 IN NS b.dns.test.", "customer.test. 60 IN NS c.dns.test.",
			"a.dns.test. 60 IN A 127.0.0.2", "b.dns.test. 60 IN A 127.0.0.3", "c.dns.test. 60 IN A 127.0.0.4"),
		"127.0.0.2": delegationHandler(true),
		"127.0.0.3": negativeAnswerHandler(dns.RcodeServerFailure),
		"127.0.0.4": func(m *dns.Msg, q dns.Question, tcp bool) { // serves both zones
			m.Authoritative = true
			m.Answer = append(m.Answer, mustRR("send.customer.test. 300 IN NS ns1.send.customer.test."))
		},
		"127.0.0.5": func(m *dns.Msg, q dns.Question, tcp bool) {
			m.Authoritative = true
			m.Answer = append(m.Answer,
				mustRR("send.customer.test. 300 IN SOA ns1.send.customer.test. mail.customer.test. 1 2 3 4 5"))
			m.Answer = append(m.Answer, mustRR("send.customer.test. 300 IN RRSIG SOA 13 3 300 20260815000000 20260801000000 1 send.customer.test. YWJj"))
		},
		"127.0.0.6": negativeAnswerHandler(dns.RcodeRefused),
	})
	v, err := w.newProber().CheckDelegation(t.Context(), mustName("send.customer.test"))
	if err != nil {
		t.Fatal(err)
	}
	if v.Parent != mustName("customer.test") {
		t.Fatalf("CheckDelegation() = %+v, want the parent customer.test", v)
	}
	if len(v.Servers) != 3 || len(v.Hosts) != 2 {
		t.Fatalf("CheckDelegation() = %+v, want 3 servers and 2 hosts", v)
	}
	a := v.Servers[0]
	b := v.Servers[1]
	c := v.Servers[2]
	ns1 := mustName("ns1.send.customer.test")
	ns2 := mustName("ns2.send.customer.test")
	glue := []zone.Glue{
		{Name: ns1, Address: netip.MustParseAddr("127.0.0.5")},
		{Name: ns2, Address: netip.MustParseAddr("127.0.0.6")},
	}
	if !slices.Equal(a.NS, []dnsdata.Name{ns1, ns2}) || !slices.Equal(a.Glue, glue) {
		t.Errorf("referring server = %+v, want ns1 and ns2 with glue", a)
	}
	if len(a.DS) != 1 {
		t.Errorf("referring server = %+v, want one DS record", a)
	}
	if a.ServesChildZone || a.QueryProblem != "" {
		t.Errorf("referring server = %+v, want a referral without a problem", a)
	}
	if !strings.Contains(b.QueryProblem, "SERVFAIL") || len(b.NS) != 0 {
		t.Errorf("failing server = %+v, want SERVFAIL and no NS records", b)
	}
	if !c.ServesChildZone {
		t.Errorf("server of both zones = %+v, want it marked as serving the child", c)
	}
	h := v.Hosts[0]
	if h.Primary != ns1 || h.Answer != "" || h.QueryProblem != "" {
		t.Errorf("first host = %+v, want the primary ns1 and no problem", h)
	}
	if h.SignedUntil != time.Date(2026, 8, 15, 0, 0, 0, 0, time.UTC).Unix() {
		t.Errorf("first host = %+v, want a signature that expires on 2026-08-15", h)
	}
	if h := v.Hosts[1]; h.Primary != "" || h.Answer != "REFUSED" {
		t.Errorf("second host = %+v, want REFUSED", h)
	}
}

func TestCheckDelegationFailsOnlyWithoutParent(t *testing.T) {
	w := startServers(t, map[string]handler{"127.0.0.1": negativeAnswerHandler(dns.RcodeServerFailure)})
	if v, err := w.newProber().CheckDelegation(t.Context(), mustName("send.customer.test")); err == nil {
		t.Errorf("CheckDelegation() = %+v with a failing resolver, want an error", v)
	}
	if _, err := w.newProber().CheckDelegation(t.Context(), dnsdata.Root); err == nil {
		t.Error("CheckDelegation(root) succeeded, want an error")
	}
	w = startServers(t, map[string]handler{
		"127.0.0.1": resolverHandler("customer.test. 60 IN NS a.dns.test.", "a.dns.test. 60 IN A 127.0.0.2"),
		"127.0.0.2": func(m *dns.Msg, q dns.Question, tcp bool) { m.Rcode = rcodeNoResponse },
	})
	v, err := w.newProber().CheckDelegation(t.Context(), mustName("send.customer.test"))
	if err != nil || len(v.Servers) != 1 || v.Servers[0].QueryProblem == "" {
		t.Errorf("CheckDelegation() = %+v, %v, want one unresponsive server and no error", v, err)
	}
}

// While a zone has two keys, the DS records of both are valid, and the CDS record selects one.
func TestValidDSRecordsPrefersCDS(t *testing.T) {
	key := func(public string) *dns.DNSKEY {
		return mustRR("send.customer.test. 300 IN DNSKEY 257 3 13 " + strings.Repeat(public, 22)).(*dns.DNSKEY)
	}
	oldKey, newKey := key("AAAA"), key("BBBB")
	unrelated := key("CCCC").ToDS(dns.SHA256).ToCDS()
	for _, c := range []struct {
		cds  *dns.CDS
		want string
	}{{nil, ""}, {newKey.ToDS(dns.SHA256).ToCDS(), formatDS(newKey.ToDS(dns.SHA256))}, {unrelated, ""}} {
		w := startServers(t, map[string]handler{"127.0.0.5": func(m *dns.Msg, q dns.Question, tcp bool) {
			m.Authoritative = true
			if q.Qtype == dns.TypeDNSKEY {
				m.Answer = append(m.Answer, oldKey, newKey)
			} else if c.cds != nil {
				m.Answer = append(m.Answer, c.cds)
			}
		}})
		valid, preferred, err := w.newProber().ValidDSRecords(t.Context(),
			netip.MustParseAddr("127.0.0.5"), mustName("send.customer.test"))
		if err != nil {
			t.Fatalf("with CDS %v: %v", c.cds, err)
		}
		if preferred != c.want {
			t.Errorf("with CDS %v, the preferred DS = %q, want %q", c.cds, preferred, c.want)
		}
		if len(valid) != 6 || valid[0] != formatDS(oldKey.ToDS(dns.SHA256)) {
			t.Errorf("with CDS %v, the valid DS = %q, want 6 with SHA-256 first", c.cds, valid)
		}
	}
}

func TestCheckDelegationLimitsGlueAddresses(t *testing.T) {
	var queries atomic.Int64
	w := startServers(t, map[string]handler{
		"127.0.0.1": resolverHandler("customer.test. 60 IN NS a.dns.test.", "a.dns.test. 60 IN A 127.0.0.2"),
		"127.0.0.2": func(m *dns.Msg, q dns.Question, tcp bool) {
			if q.Qtype != dns.TypeNS {
				queries.Add(1)
				m.Authoritative = true
				return
			}
			for i := range 60 {
				name := fmt.Sprintf("ns%d.send.customer.test.", i)
				m.Ns = append(m.Ns, mustRR("send.customer.test. 300 IN NS "+name))
				for j := range 3 {
					m.Extra = append(m.Extra, mustRR(fmt.Sprintf("%s 300 IN A 127.1.%d.%d", name, i, j)))
				}
			}
			if !tcp {
				m.Truncate(dns.MinMsgSize)
			}
		},
	})
	v, err := w.newProber().CheckDelegation(t.Context(), mustName("send.customer.test"))
	if err != nil {
		t.Fatal(err)
	}
	if len(v.Hosts) > maxGlueAddresses {
		t.Errorf("CheckDelegation() queried %d addresses, want at most %d", len(v.Hosts), maxGlueAddresses)
	}
	if len(v.Servers[0].NS) > maxNSRecords {
		t.Errorf("CheckDelegation() has %d NS records, want at most %d", len(v.Servers[0].NS), maxNSRecords)
	}
}

// The parent zone moves to other servers between two checks.
func TestCheckDelegationRefreshesStaleServers(t *testing.T) {
	var moved atomic.Bool
	w := startServers(t, map[string]handler{
		"127.0.0.1": func(m *dns.Msg, q dns.Question, tcp bool) {
			address := "127.0.0.2"
			if moved.Load() {
				address = "127.0.0.3"
			}
			resolverHandler("customer.test. 60 IN NS a.dns.test.", "a.dns.test. 60 IN A "+address)(m, q, tcp)
		},
		"127.0.0.2": func(m *dns.Msg, q dns.Question, tcp bool) {
			delegationHandler(false)(m, q, tcp)
			if moved.Load() {
				m.Rcode = dns.RcodeRefused
			}
		},
		"127.0.0.3": delegationHandler(false),
	})
	p := w.newProber()
	for _, want := range []string{"a.dns.test./127.0.0.2", "a.dns.test./127.0.0.3"} {
		v, err := p.CheckDelegation(t.Context(), mustName("send.customer.test"))
		if err != nil {
			t.Fatal(err)
		}
		if len(v.Servers) != 1 || v.Servers[0].Server != want {
			t.Fatalf("CheckDelegation() = %+v, want only the server %s", v, want)
		}
		if len(v.Servers[0].NS) != 2 || v.Servers[0].DS != nil {
			t.Errorf("CheckDelegation() = %+v, want 2 NS records and no DS", v)
		}
		moved.Store(true)
	}
}

func TestResolversCannotReachBlamesOnlyTheZone(t *testing.T) {
	for _, tc := range []struct {
		name, failingZone string
		numFailures       int32
		want              bool
	}{
		{"all is well", ".", 0, false},
		{"the zone is silent", "p.acme.test.", 9, true},
		{"one query fails", "p.acme.test.", 1, false},
		{"the resolver is cut off", ".", 9, false},
	} {
		t.Run(tc.name, func(t *testing.T) {
			var n atomic.Int32
			w := startServers(t, map[string]handler{"127.0.0.1": func(m *dns.Msg, q dns.Question, _ bool) {
				m.Rcode = dns.RcodeNameError
				if dns.IsSubDomain(tc.failingZone, q.Name) && n.Add(1) <= tc.numFailures {
					m.Rcode = dns.RcodeServerFailure
				}
			}})
			if got := w.newProber().ResolversCannotReach(t.Context(), mustName("p.acme.test")); got != tc.want {
				t.Errorf("ResolversCannotReach() = %t, want %t", got, tc.want)
			}
		})
	}
}

func TestQueryZoneHostReportsLostUDP(t *testing.T) {
	for _, overUDP := range []string{"answered", "truncated", "lost"} {
		w := startServers(t, map[string]handler{"127.0.0.5": func(m *dns.Msg, _ dns.Question, tcp bool) {
			m.Authoritative = true
			m.Answer = append(m.Answer, mustRR("customer.test."+soaTextAfterOwner))
			m.Truncated = !tcp && overUDP == "truncated"
			if !tcp && overUDP == "lost" {
				m.Rcode = rcodeNoResponse
			}
		}})
		host := w.newProber().QueryZoneHost(t.Context(), netip.MustParseAddr("127.0.0.5"), mustName("customer.test"))
		if want := overUDP == "lost"; host.Primary == "" || host.LostUDP != want {
			t.Errorf("UDP is %s: QueryZoneHost() = %+v, want a primary, and LostUDP = %t", overUDP, host, want)
		}
	}
}
