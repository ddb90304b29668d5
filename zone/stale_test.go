package zone

import (
	"slices"
	"testing"
	"time"

	"github.com/miekg/dns"

	"authd/zone/dnsdata"
)

// newDomainPlans returns a domain of each mode with a key, a revoked key and placeholders.
func newDomainPlans(t *testing.T) (cname, delegated Plan) {
	cname = cnamePlan(t, otherDomainID)
	cname.NoSPF = true
	cname.Keys[1].Payload = "v=DKIM1; p="
	cname.Keys[2].Payload, cname.Keys[2].TTL = "v=DKIM1; p=", 0
	delegated = delegatedPlan(t, "send.customer.test", testDomainID)
	delegated.Keys = append(delegated.Keys,
		KeyRecord{Owner: mustParseName(t, "revoked._domainkey.send.customer.test"), TTL: 3600, Payload: "v=DKIM1; p="},
		KeyRecord{Owner: mustParseName(t, "unused._domainkey.send.customer.test"), Payload: "v=DKIM1; p="})
	delegated.Records = []dnsdata.RRset{
		mustRRset(t, "alias.send.customer.test", dnsdata.TypeCNAME, 300, "new.click.p.example."),
	}
	return cname, delegated
}

func TestStaleIndex(t *testing.T) {
	cname, delegated := newDomainPlans(t)
	current, stale := newTestIndex(t, cname, delegated), newTestIndex(t, cname, delegated)
	stale.SetStaleAt(time.Time{})
	newID := expandDomainIDMacro("new")
	for _, c := range []struct {
		name  string
		typ   dnsdata.Type
		fails bool // otherwise the reply must be that of a current index
	}{
		{"k1." + newID + ".dkim.p.example", dnsdata.TypeTXT, true},
		{newID + ".dkim.p.example", dnsdata.TypeA, true},
		{"e1." + otherDomainID + ".dkim.p.example", dnsdata.TypeTXT, true},
		{newID + ".bounce.p.example", dnsdata.TypeMX, true},
		{newID + ".click.p.example", dnsdata.TypeA, true},
		{newID + ".ns2.p.example", dnsdata.TypeAAAA, true},
		{newID + ".ns3.p.example", dnsdata.TypeA, true},
		{"2.default.spf.p.example", dnsdata.TypeTXT, true},
		{"dkim.nothing.p.example", dnsdata.TypeTXT, true},
		{"alias.send.customer.test", dnsdata.TypeA, true},
		{"k3." + otherDomainID + ".dkim.p.example", dnsdata.TypeTXT, true},
		{otherDomainID + ".bounce.p.example", dnsdata.TypeTXT, true},
		{"unused._domainkey.send.customer.test", dnsdata.TypeTXT, true},

		{"k1." + otherDomainID + ".dkim.p.example", dnsdata.TypeTXT, false},
		{"k2." + otherDomainID + ".dkim.p.example", dnsdata.TypeTXT, false},
		{"k3." + otherDomainID + ".dkim.p.example", dnsdata.TypeA, false},
		{"revoked._domainkey.send.customer.test", dnsdata.TypeTXT, false},
		{"other._domainkey.send.customer.test", dnsdata.TypeTXT, false},
		{"bounce.send.customer.test", dnsdata.TypeTXT, false},
		{"x.bounce.send.customer.test", dnsdata.TypeTXT, false},
		{otherDomainID + ".bounce.p.example", dnsdata.TypeMX, false},
		{otherDomainID + ".dkim.p.example", dnsdata.TypeA, false},
		{"_." + otherDomainID + ".dkim.p.example", dnsdata.TypeA, false},
		{"_.dkim.p.example", dnsdata.TypeA, false},
		{testDomainID + ".ns2.p.example", dnsdata.TypeAAAA, false},
		{newID + ".dmarc.p.example", dnsdata.TypeTXT, true},
		{"p.example", dnsdata.TypeSOA, false},
		{"elsewhere.test", dnsdata.TypeA, false},
	} {
		name := mustParseName(t, c.name)
		want := sortedReplyLines(t, NewResponder(current, ""), name, c.typ)
		if want[0] == "reply SERVFAIL" {
			t.Errorf("%s %s: a current index replies SERVFAIL", c.name, c.typ)
		}
		if c.fails {
			want = []string{"reply SERVFAIL"}
		}
		responder := NewResponder(stale, "")
		responder.BeginBatch(testStartTime)
		if got := sortedReplyLines(t, responder, name, c.typ); !slices.Equal(got, want) {
			t.Errorf("%s %s: a stale index replies %q, want %q", c.name, c.typ, got, want)
		}
		query, buffer := packTestQuery(t, c.name+".", uint16(c.typ), withEDNS(1232)), make([]byte, 0, MaxUDPSize)
		if n := testing.AllocsPerRun(10, func() { responder.Reply(buffer, query, false) }); n != 0 {
			t.Errorf("%s %s: %v allocations, want 0", c.name, c.typ, n)
		}
	}
}

// A process that was suspended answers its queued queries before any goroutine could call SetStaleAt.
func TestBatchAfterDeadlineIsStale(t *testing.T) {
	idx := newTestIndex(t)
	idx.SetStaleAt(testStartTime)
	r := NewResponder(idx, "")
	query := packTestQuery(t, "nothing.p.example.", dns.TypeA, withEDNS(1232))
	for offset, want := range map[time.Duration]int{-time.Second: dns.RcodeNameError, time.Second: dns.RcodeServerFailure} {
		r.BeginBatch(testStartTime.Add(offset))
		var reply dns.Msg
		if err := reply.Unpack(r.reply(nil, query, &querySource{})); err != nil || reply.Rcode != want {
			t.Fatalf("%v after the deadline: RCODE %d, %v, want %d", offset, reply.Rcode, err, want)
		}
		isNotReady := slices.ContainsFunc(reply.IsEdns0().Option, func(o dns.EDNS0) bool {
			ede, ok := o.(*dns.EDNS0_EDE)
			return ok && ede.InfoCode == dns.ExtendedErrorCodeNotReady
		})
		if isNotReady != (offset > 0) {
			t.Errorf("%v after the deadline: extended error Not Ready = %t, want %t", offset, isNotReady, offset > 0)
		}
	}
}

// A resolver may ask for each ancestor of a name, and give up at the first denial (RFC 8020).
func TestStaleIndexDeniesNoAncestorOfANewName(t *testing.T) {
	cname, delegated := newDomainPlans(t)
	platform := mustRenderPlatform(t, testPlatform(t))
	stale := newTestIndex(t)
	stale.SetStaleAt(time.Time{})
	responder := NewResponder(stale, "")
	responder.BeginBatch(testStartTime)
	numAsked := 0
	for _, p := range []Plan{cname, delegated} {
		for _, s := range ServedRRsets(mustRender(t, p), mustRenderPool(t, testPool(t)), []*Platform{platform}) {
			for name := range s.Owner.SuffixesBelow(dnsdata.Root) {
				numAsked++
				if got := sortedReplyLines(t, responder, name, s.Type); got[0] == "reply NXDOMAIN aa" {
					t.Errorf("%s %s, on the way to %s: %q", name, s.Type, s.Owner, got)
				}
			}
		}
	}
	if numAsked == 0 {
		t.Error("the domains have no records")
	}
}
