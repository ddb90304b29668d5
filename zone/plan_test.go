package zone

import (
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"authd/zone/dnsdata"
)

const (
	testDomainID  = "abcdefghijklmnopqrstuvwxyz"
	otherDomainID = "zyxwvutsrqponmlkjihgfedcba"
)

// rsaPayload has the length of an RSA-2048 DKIM record.
var rsaPayload = "v=DKIM1; k=rsa; p=" + strings.Repeat("M", 392)

// mustRRset parses an RRset, and fails the test if it is invalid.
func mustRRset(t testing.TB, owner string, typ dnsdata.Type, ttl uint32, values ...string) dnsdata.RRset {
	t.Helper()
	s, err := dnsdata.ParseRRset(mustParseName(t, owner), typ, ttl, values)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func testPlatform(t testing.TB) PlatformPlan {
	return PlatformPlan{
		Number: 1, Apex: mustParseName(t, "p.example"), Contact: mustParseName(t, "hostmaster.p.example"), Serial: 7,
		NS: []dnsdata.Name{mustParseName(t, "ns1.p.example"), mustParseName(t, "ns2.p.example")},
		Servers: []NameServer{
			{"ns1", []netip.Addr{netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("2001:db8::1")}},
			{"ns2", []netip.Addr{netip.MustParseAddr("192.0.2.2")}},
		},
		Records: []dnsdata.RRset{
			mustRRset(t, "mx1.p.example", dnsdata.TypeA, 300, "192.0.2.25"),
			mustRRset(t, "www.p.example", dnsdata.TypeCNAME, 300, "mx1.p.example"),
		},
	}
}

func testPool(t testing.TB) PoolPlan {
	return PoolPlan{
		Number:            1,
		ID:                "default",
		Serial:            100,
		SPF:               []string{"ip4:192.0.2.0/24"},
		SPFAll:            "~all",
		MX:                []MX{{10, mustParseName(t, "mx1.p.example")}},
		ReplyMX:           []MX{{10, mustParseName(t, "mx1.p.example")}},
		TrackingAddresses: []netip.Addr{netip.MustParseAddr("192.0.2.80")},
		IncludeBase:       mustParseName(t, "default.spf.p.example"),
	}
}

func delegatedPlan(t testing.TB, zone, id string) Plan {
	apex := mustParseName(t, zone)
	key, err := apex.Child("2511-abcdef", "_domainkey")
	if err != nil {
		t.Fatal(err)
	}
	return Plan{
		Mode: ModeDelegated, Tenant: 1, Pool: 1, Serial: 5, Zone: apex, Proven: true,
		Servers: []ServerName{
			{mustParseName(t, id+".ns1.p.example"), 1, "ns1"},
			{mustParseName(t, id+".ns2.p.example"), 1, "ns2"},
		},
		Keys: []KeyRecord{{Owner: key, TTL: 3600, Payload: rsaPayload}},
	}
}

func cnamePlan(t testing.TB, id string) Plan {
	p := Plan{Mode: ModeCNAME, Tenant: 2, Pool: 1, Serial: 5}
	for _, slot := range []string{"k1", "k2", "k3"} {
		target := Target{mustParseName(t, slot+"."+id+".dkim.p.example"), 1}
		p.Targets.Keys = append(p.Targets.Keys, target)
		p.Keys = append(p.Keys, KeyRecord{Owner: target.Name, TTL: 3600, Payload: rsaPayload})
	}
	p.Targets.Bounce = Target{mustParseName(t, id+".bounce.p.example"), 1}
	p.Targets.Tracking = Target{mustParseName(t, id+".click.p.example"), 1}
	p.Targets.DMARC = Target{mustParseName(t, id+".dmarc.p.example"), 1}
	return p
}

func mustRender(t testing.TB, p Plan) Answers { t.Helper(); return mustRenderWith(t, Render, p) }
func mustRenderPool(t testing.TB, p PoolPlan) *Pool {
	t.Helper()
	return mustRenderWith(t, RenderPool, p)
}
func mustRenderPlatform(t testing.TB, p PlatformPlan) *Platform {
	t.Helper()
	return mustRenderWith(t, RenderPlatform, p)
}

func mustRenderWith[P, A any](t testing.TB, render func(P) (A, error), p P) A {
	t.Helper()
	out, err := render(p)
	if err != nil {
		t.Fatal(err)
	}
	return out
}

// newTestIndex returns an index with the test pool, the test platform zone and the given domains.
func newTestIndex(t testing.TB, plans ...Plan) *Index {
	t.Helper()
	idx := NewIndex()
	e := idx.Edit()
	e.SetPool(1, mustRenderPool(t, testPool(t)))
	e.SetPlatform(1, mustRenderPlatform(t, testPlatform(t)))
	for _, p := range plans {
		e.Put("", mustRender(t, p))
	}
	e.Commit()
	return idx
}

// sortedReplyLines returns the formatted reply to a TCP query for n and typ, with each section
// sorted.
func sortedReplyLines(t interface{ Fatalf(string, ...any) }, r *Responder, n dnsdata.Name, typ dnsdata.Type) []string {
	packet := append([]byte{0, 1, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0}, n...)
	packet = append(packet, byte(typ>>8), byte(typ), 0, classIN)
	var reply dns.Msg
	out := r.Reply(nil, packet, true)
	if err := reply.Unpack(out); err != nil {
		t.Fatalf("%s %s: unpacking %x: %v", n, typ, out, err)
	}
	lines := formatReply(&reply)
	for i := range lines {
		lines[i] = expandMacros(lines[i])
	}
	answerEnd := 1 + len(reply.Answer)
	authorityEnd := 1 + len(reply.Answer) + len(reply.Ns)
	slices.Sort(lines[1:answerEnd])
	slices.Sort(lines[answerEnd:authorityEnd])
	slices.Sort(lines[authorityEnd:])
	return lines
}
