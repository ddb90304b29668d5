package state

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"authd/cluster/state/accounts"
	"authd/cluster/state/apply"
	"authd/cluster/state/platform"
	"authd/keys"
	"authd/zone"
)

func TestDelegatedZoneIsAnsweredOnceItIsDelegated(t *testing.T) {
	w := unverified(t)
	w.must(domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme"))
	d := w.domain(tok(1))
	if d.State != DomainPending || d.DeleteAt != start+14*day {
		t.Fatalf("state %d until %d, want pending until %d", d.State, d.DeleteAt, start+14*day)
	}
	if _, ok := w.served(tok(1), "send.customer.test", zone.TypeMX); ok {
		t.Error("a zone that is not delegated is answered")
	}
	if _, ok := w.served(tok(1), tok(1).String()+".ns1.p-dns.test", zone.TypeA); !ok {
		t.Error("the server name of a pending domain is not answered: the parent could not delegate to it")
	}
	w.prove(tok(1))
	if d = w.domain(tok(1)); d.State != DomainVerified || d.VerifiedAt != start || d.DeleteAt != 0 {
		t.Fatalf("after the DNS check: %+v", d)
	}
	if _, ok := w.served(tok(1), "send.customer.test", zone.TypeMX); !ok {
		t.Error("a delegated zone is not answered")
	}
	if got := d.Ring().Keys[0].Payload; got != "v=DKIM1; k=rsa; p=AAAA"+tok(1).String() {
		t.Errorf("the key's payload is %q", got)
	}
}

func TestServerNamesGoOverThePlatformZonesInTurn(t *testing.T) {
	w := newWorld(t)
	w.must(domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme"))
	var got []string
	for _, r := range w.domain(tok(1)).CustomerRecords() {
		got = append(got, fmt.Sprint(r.Owner, " ", r.Type, " ", r.Value, " ", r.TTL))
	}
	want := []string{
		"send.customer.test. NS " + tok(1).String() + ".ns1.p-dns.test. 3600",
		"send.customer.test. NS " + tok(1).String() + ".ns2.p-dns.example. 3600",
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestServerNamesAreFixedWithTheDomain(t *testing.T) {
	w := newWorld(t)
	w.must(domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme"))
	before := w.domain(tok(1)).Servers
	for _, n := range []string{"ns10", "ns3", "ns4"} {
		w.must(platform.PutNameServer{Label: n, Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.53")}})
	}
	if got := w.domain(tok(1)).Servers; !slices.Equal(got, before) {
		t.Errorf("they are %v now, were %v", got, before)
	}
	w.must(domainOf(tok(2), "send.other.test", zone.ModeDelegated, "acme"))
	var labels []string
	for _, s := range w.domain(tok(2)).Servers {
		labels = append(labels, s.Server)
	}
	if !slices.Equal(labels, []string{"ns1", "ns2", "ns3", "ns4"}) {
		t.Errorf("a new domain gets %v: want four, ns10 not before ns3", labels)
	}
}

// After a loss of all data, there may be other platform zones and name servers than when the customer copied the records.
func TestRecoveredDomainKeepsTheNamesThatItsCustomerCopied(t *testing.T) {
	w := newWorld(t) // with the zones p-dns.test and p-dns.example
	targets := func(id ID) (list []string) {
		for _, r := range w.domain(id).CustomerRecords() {
			list = append(list, strings.ReplaceAll(r.Value, id.String(), "ID"))
		}
		return list
	}
	add := func(n uint64, mode zone.Mode, copied ...string) []string {
		t.Helper()
		c := domainOf(tok(n), fmt.Sprintf("send.customer%d.test", n), mode, "acme")
		for _, text := range copied {
			c.ExistingTargets = append(c.ExistingTargets, name(strings.ReplaceAll(text, "ID", tok(n).String())))
		}
		w.must(c)
		return targets(tok(n))
	}
	w.must(platform.PutNameServer{Label: "ns3", Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.53")}})
	for i, c := range []struct {
		mode         zone.Mode
		copied, want []string
	}{
		{zone.ModeDelegated, []string{"ID.ns1.p-dns.test", "ID.ns2.p-dns.test"}, []string{"ID.ns1.p-dns.test.", "ID.ns2.p-dns.test."}}, // there was one zone, and no ns3
		{zone.ModeDelegated, []string{"ID.ns2.p-dns.test"}, []string{"ID.ns1.p-dns.test.", "ID.ns2.p-dns.test.", "ID.ns3.p-dns.test."}},
		{zone.ModeCNAME, []string{"k2.ID.dkim.p-dns.test", "ID.click.p-dns.test"}, []string{"k1.ID.dkim.p-dns.test.", "k2.ID.dkim.p-dns.test.", "k3.ID.dkim.p-dns.test.", "ID.bounce.p-dns.test.", "ID.click.p-dns.test."}},
		{zone.ModeCNAME, []string{"k1.ID.dkim.p-dns.example"}, []string{"k1.ID.dkim.p-dns.example.", "k2.ID.dkim.p-dns.example.", "k3.ID.dkim.p-dns.test.", "ID.bounce.p-dns.test.", "ID.click.p-dns.example."}},
		{zone.ModeCNAME, []string{"k2." + tok(9).String() + ".dkim.p-dns.test"}, []string{"k1.ID.dkim.p-dns.test.", "k2.ID.dkim.p-dns.example.", "k3.ID.dkim.p-dns.test.", "ID.bounce.p-dns.test.", "ID.click.p-dns.example."}}, // another domain's
	} {
		if got := add(uint64(i+1), c.mode, c.copied...); !slices.Equal(got, c.want) {
			t.Errorf("copied %q: the customer's records are %q, want %q", c.copied, got, c.want)
		}
	}
	c := domainOf(tok(8), "send.customer8.test", zone.ModeDelegated, "acme")
	c.ExistingTargets = []zone.Name{name(tok(8).String() + ".ns8.p-dns.test"), name(tok(8).String() + ".ns9.p-dns.test")}
	w.refuse(c, apply.KindConflict, "copied", "name servers that are not there")
}

func TestCNAMEDomainIsServedAtOnce(t *testing.T) {
	w := unverified(t)
	w.must(domainOf(tok(1), "customer.test", zone.ModeCNAME, "acme"))
	d := w.domain(tok(1))
	T := tok(1).String()
	var got []string
	for _, r := range d.CustomerRecords() {
		got = append(got, fmt.Sprint(r.Owner, " ", r.Purpose, " ", r.Value))
	}
	want := []string{
		"acme1-cxas._domainkey.customer.test. dkim k1." + T + ".dkim.p-dns.test.",
		"acme2-cxas._domainkey.customer.test. dkim k2." + T + ".dkim.p-dns.example.",
		"acme3-cxas._domainkey.customer.test. dkim k3." + T + ".dkim.p-dns.test.",
		"acme-bounce-cxas.customer.test. bounce " + T + ".bounce.p-dns.test.",
		"links-cxas.customer.test. click " + T + ".click.p-dns.example.",
	}
	if d.State != DomainPending || !slices.Equal(got, want) {
		t.Fatalf("state %d, records %q, want %q", d.State, got, want)
	}
	for slot, want := range map[string]string{"k1." + T + ".dkim.p-dns.test": "v=DKIM1; k=rsa; p=AAAA" + T, "k2." + T + ".dkim.p-dns.example": "v=DKIM1; k=rsa; p=BBBB" + T, "k3." + T + ".dkim.p-dns.test": "v=DKIM1; k=rsa; p="} {
		s, ok := w.served(tok(1), slot, zone.TypeTXT)
		if !ok || s.Values()[0] != `"`+want+`"` {
			t.Errorf("slot %s answers %v", slot, s.Values())
		}
	}
	// The DMARC target is given out, and answers, once there is a policy.
	policy := "v=DMARC1; p=none"
	w.must(PatchDomain{ID: tok(1), DMARC: &policy})
	if _, ok := w.served(tok(1), T+".dmarc.p-dns.test", zone.TypeTXT); !ok {
		t.Error("the policy is not answered")
	}
	if records := w.domain(tok(1)).CustomerRecords(); records[len(records)-1].Owner != name("_dmarc.customer.test") {
		t.Errorf("the last record is %v", records[len(records)-1])
	}
}

func TestDomainIsRefused(t *testing.T) {
	w := unverified(t)
	w.must(domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme"))
	w.must(domainOf(tok(2), "customer.test", zone.ModeCNAME, "acme"))
	w.who.Reason = "test"
	w.must(domainOf(tok(3), "gone.customer.test", zone.ModeCNAME, "acme"))
	w.prove(tok(3))
	w.must(DeleteDomain{ID: tok(3), Immediate: true})
	w.must(domainOf(tok(4), "left.customer.test", zone.ModeCNAME, "acme"))
	w.must(DeleteDomain{ID: tok(4)})
	fast := spec()
	fast.Policy.Period = fast.Policy.MaxRetireInterval
	w.must(platform.PutPool{ID: "fast", Spec: fast})

	change := func(mode zone.Mode, edit func(*AddDomain)) AddDomain {
		c := domainOf(tok(9), "new.customer.test", mode, "acme")
		edit(&c)
		return c
	}
	const delegated, cname = zone.ModeDelegated, zone.ModeCNAME
	for _, c := range []struct {
		what    string
		command AddDomain
		kind    apply.RejectionKind
		field   string
		word    string
	}{
		{"no token", change(delegated, func(c *AddDomain) { c.ID = ID{} }), apply.KindInvalid, "token", ""},
		{"an ID in use", change(delegated, func(c *AddDomain) { c.ID = tok(1) }), apply.KindConflict, "token", tok(1).String()},
		{"a token that was used", change(delegated, func(c *AddDomain) { c.ID = tok(3) }), apply.KindConflict, "token", tok(3).String()},
		{"no name", change(delegated, func(c *AddDomain) { c.Name = "" }), apply.KindInvalid, "domain", ""},
		{"bytes that are no name", change(delegated, func(c *AddDomain) { c.Name = "\x03ab" }), apply.KindInvalid, "domain", ""},
		{"a name in capitals", change(delegated, func(c *AddDomain) { c.Name = "\x02AB\x04test\x00" }), apply.KindInvalid, "domain", ""},
		{"a wildcard", change(delegated, func(c *AddDomain) { c.Name = name("*.customer.test") }), apply.KindInvalid, "domain", "wildcard"},
		{"one label", change(delegated, func(c *AddDomain) { c.Name = name("test") }), apply.KindInvalid, "domain", ""},
		{"no mode", change(delegated, func(c *AddDomain) { c.Mode = 0 }), apply.KindInvalid, "mode", "cname"},
		{"an unknown tenant", change(delegated, func(c *AddDomain) { c.Tenant = "nobody" }), apply.KindNotFound, "tenant", "nobody"},
		{"an unknown pool", change(delegated, func(c *AddDomain) { c.Pool = "none" }), apply.KindInvalid, "pool", "none"},
		{"a platform zone", change(delegated, func(c *AddDomain) { c.Name = name("p-dns.test"); c.OverrideSuffixCheck = true }), apply.KindConflict, "domain", "p-dns.test"},
		{"inside a platform zone", change(delegated, func(c *AddDomain) { c.Name = name("x.p-dns.test"); c.RegisteredDomain = "" }), apply.KindConflict, "domain", "p-dns.test"},
		{"above a platform zone", change(cname, func(c *AddDomain) { c.Name = name("p-dns.test").Parent(); c.RegisteredDomain = "" }), apply.KindInvalid, "domain", ""},
		{"a public suffix", change(cname, func(c *AddDomain) { c.Name = name("co.test"); c.IsPublicSuffix = true; c.RegisteredDomain = "" }), apply.KindInvalid, "domain", "public suffix"},
		{"the registrable domain", change(delegated, func(c *AddDomain) { c.Name = name("customer.test") }), apply.KindInvalid, "domain", "send.customer.test"},
		{"a paid domain elsewhere", change(delegated, func(c *AddDomain) { c.PaidDomain = name("other.test") }), apply.KindInvalid, "domain", "other.test"},
		{"a registrable domain elsewhere", change(delegated, func(c *AddDomain) { c.RegisteredDomain = name("other.test") }), apply.KindInvalid, "domain", "other.test"},
		{"the same again", change(delegated, func(c *AddDomain) { c.Name = name("send.customer.test") }), apply.KindConflict, "domain", tok(1).String()},
		{"the same that is leaving", change(cname, func(c *AddDomain) { c.Name = name("left.customer.test") }), apply.KindConflict, "domain", "restore"},
		{"a pool too fast for slots", change(cname, func(c *AddDomain) { c.Pool = "fast" }), apply.KindInvalid, "pool", "fast"},
		{"targets in mode delegated", change(delegated, func(c *AddDomain) { c.BoundTargets.Tracking = name("x.p-dns.test") }), apply.KindInvalid, "targets", "cname"},
		{"a policy in two lines", change(delegated, func(c *AddDomain) { c.DMARC = "v=DMARC1;\np=none" }), apply.KindInvalid, "dmarc", "ASCII"},
		{"a label without a name", change(delegated, func(c *AddDomain) { c.Labels = map[string]string{"": "x"} }), apply.KindInvalid, "labels", ""},
		{"no active key", change(delegated, func(c *AddDomain) { c.Active = nil }), apply.KindInvalid, "keys", "rsa2048"},
		{"two active keys", change(delegated, func(c *AddDomain) { c.Active = append(c.Active[:1:1], c.Active[0]) }), apply.KindInvalid, "keys", "2 active"},
		{"a key of another algorithm", change(delegated, func(c *AddDomain) { c.Standby[0].Algorithm = keys.Ed25519 }), apply.KindInvalid, "keys", "ed25519"},
		{"a bad selector", change(delegated, func(c *AddDomain) { c.Active[0].Selector = "no spaces" }), apply.KindInvalid, "keys", "selector"},
		{"a payload with controls", change(delegated, func(c *AddDomain) { c.Active[0].Payload = "v=DKIM1; p=\n" }), apply.KindInvalid, "keys", ""},
	} {
		t.Run(c.what, func(t *testing.T) {
			w.t = t
			w.refuse(c.command, c.kind, c.field, c.word)
		})
	}
	w.t = t
	override := domainOf(tok(9), "whole.test", zone.ModeDelegated, "acme")
	override.OverrideSuffixCheck = true
	w.must(override)
}

func TestDomainNeedsWhereToPointAt(t *testing.T) {
	w := newWorld(t)
	w.must(platform.RemoveNameServer{Label: "ns2"})
	w.refuse(platform.RemoveNameServer{Label: "ns1"}, apply.KindConflict, "server", "last")
	m := Empty()
	w2 := &world{t: t, m: m, at: start}
	w2.must(SetSettings{Settings: Settings{}})
	w2.must(platform.PutZone{Apex: name("p-dns.test"), Contact: name("hostmaster.p-dns.test"), Internal: false})
	w2.must(platform.PutPool{ID: "default", Spec: spec()})
	w2.must(accounts.AddTenant{ID: "acme"})
	w2.refuse(domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme"), apply.KindConflict, "domain", "name server")
}

func TestBoundTargets(t *testing.T) {
	w := newWorld(t)
	w.must(SetRecords{Apex: name("p-dns.test"), Sets: []zone.RRset{rrset("www.p-dns.test", zone.TypeA, 300, "192.0.2.9")}})
	w.must(SetRecords{Apex: name("p-dns.test"), Sets: []zone.RRset{rrset("lent.p-dns.test", zone.TypeNS, 300, "ns.other.test.")}})
	bound := func(id ID, b BoundTargets) AddDomain {
		c := domainOf(id, "bound.test", zone.ModeCNAME, "acme")
		c.BoundTargets = b
		return c
	}
	keys3 := []zone.Name{name("s1.old.p-dns.test"), name("s2.old.p-dns.test"), name("s3.old.p-dns.example")}
	first := bound(tok(1), BoundTargets{Keys: keys3, Bounce: name("rp.old.p-dns.test")})
	w.must(first)
	d := w.domain(tok(1))
	if d.Targets.Keys[2] != (zone.Target{Name: keys3[2], Platform: 2}) || d.Targets.Bounce.Name != name("rp.old.p-dns.test") {
		t.Fatalf("targets %+v", d.Targets)
	}
	if d.Targets.Tracking.Name != name(tok(1).String()+".click.p-dns.example") {
		t.Errorf("the target that was not bound is %s", d.Targets.Tracking.Name)
	}
	if s, ok := w.served(tok(1), "s1.old.p-dns.test", zone.TypeTXT); !ok || !strings.Contains(s.Values()[0], "AAAA") {
		t.Errorf("the bound slot answers %v", s)
	}
	for _, c := range []struct {
		what  string
		bound BoundTargets
		kind  apply.RejectionKind
		field string
		word  string
	}{
		{"outside", BoundTargets{Tracking: name("x.elsewhere.test")}, apply.KindInvalid, "targets.click", "platform zone"},
		{"the apex", BoundTargets{Tracking: name("p-dns.test")}, apply.KindInvalid, "targets.click", "platform zone"},
		{"no name", BoundTargets{Tracking: "\x07x"}, apply.KindInvalid, "targets.click", "not a domain name"},
		{"dkim itself", BoundTargets{Tracking: name("dkim.p-dns.test")}, apply.KindInvalid, "targets.click", "managed"},
		{"below spf", BoundTargets{Tracking: name("a.spf.p-dns.test")}, apply.KindInvalid, "targets.click", "managed"},
		{"an ID below dkim", BoundTargets{Tracking: name("k1." + tok(9).String() + ".dkim.p-dns.test")}, apply.KindInvalid, "targets.click", "base32"},
		{"a server", BoundTargets{Tracking: name("ns7.p-dns.test")}, apply.KindInvalid, "targets.click", "managed"},
		{"spf itself", BoundTargets{Tracking: name("spf.p-dns.test")}, apply.KindInvalid, "targets.click", "managed"},
		{"report names", BoundTargets{Tracking: name("a._report._dmarc.p-dns.test")}, apply.KindInvalid, "targets.click", "managed"},
		{"a wildcard", BoundTargets{Tracking: name("*.p-dns.test")}, apply.KindInvalid, "targets.click", "wildcard"},
		{"like a token", BoundTargets{Tracking: name(tok(5).String() + ".dkim.x.p-dns.test")}, apply.KindInvalid, "targets.click", "base32"},
		{"operator's", BoundTargets{Tracking: name("www.p-dns.test")}, apply.KindConflict, "targets.click", "A records"},
		{"below a delegation", BoundTargets{Tracking: name("x.lent.p-dns.test")}, apply.KindConflict, "targets.click", "lent"},
		{"another domain's", BoundTargets{Tracking: keys3[0]}, apply.KindConflict, "targets.click", tok(1).String()},
		{"twice", BoundTargets{Tracking: name("t.p-dns.test"), Bounce: name("t.p-dns.test")}, apply.KindInvalid, "targets.click", "twice"},
		{"one key", BoundTargets{Keys: keys3[:1]}, apply.KindInvalid, "targets.keys", "2 or 3"},
	} {
		t.Run(c.what, func(t *testing.T) {
			w.t = t
			add := bound(tok(2), c.bound)
			add.Name, add.RegisteredDomain = name("second.test"), name("second.test")
			w.refuse(add, c.kind, c.field, c.word)
		})
	}
	w.t = t
	w.refuse(SetRecords{Apex: name("p-dns.test"), Sets: []zone.RRset{rrset("s1.old.p-dns.test", zone.TypeA, 300, "192.0.2.9")}}, apply.KindConflict, "name", tok(1).String())
	w.refuse(SetRecords{Apex: name("p-dns.test"), Sets: []zone.RRset{rrset("old.p-dns.test", zone.TypeNS, 300, "ns.other.test.")}}, apply.KindConflict, "name", "hide")
	w.must(SetRecords{Apex: name("p-dns.test"), Sets: []zone.RRset{rrset("old.p-dns.test", zone.TypeA, 300, "192.0.2.9")}})

	w.who.Reason = "test"
	w.must(DeleteDomain{ID: tok(1), Immediate: true})
	again := bound(tok(2), BoundTargets{Keys: keys3})
	w.refuse(again, apply.KindConflict, "targets.keys[0]", "ended")
	w.refuse(SetRecords{Apex: name("p-dns.test"), Sets: []zone.RRset{rrset("s1.old.p-dns.test", zone.TypeA, 300, "192.0.2.9")}}, apply.KindConflict, "name", "ended")
}

func TestSerialNeverGoesBackWhenTheDomainMoves(t *testing.T) {
	w := newWorld(t)
	other := spec()
	w.must(platform.PutPool{ID: "other", Spec: other})
	for i := range 5 {
		p := spec()
		p.TrackingAddresses = p.TrackingAddresses[:0]
		p.MX[0].Preference = uint16(i)
		w.must(platform.PutPool{ID: "default", Spec: p})
	}
	w.must(domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme"))
	soa := func() uint32 { return w.m.tables().zoneSerial(w.domain(tok(1))) }
	for _, pool := range []string{"other", "default", "other"} {
		before := soa()
		w.must(PatchDomain{ID: tok(1), Pool: &pool})
		if after := soa(); int32(after-before) <= 0 {
			t.Errorf("moving to %s took the serial from %d to %d", pool, before, after)
		}
	}
	w.refuse(platform.RemovePool{ID: "other"}, apply.KindConflict, "pool", "1 domains")
	w.must(platform.RemovePool{ID: "default"})
}

func TestPatchChangesWhatIsGivenAlone(t *testing.T) {
	w := newWorld(t)
	w.must(domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme"))
	labels := map[string]string{"tier": "gold"}
	signs := name("send.customer.test")
	w.must(PatchDomain{ID: tok(1), Labels: &labels, SigningScope: &signs})
	if r := w.must(PatchDomain{ID: tok(1), Labels: &labels, SigningScope: &signs}); r.Changed {
		t.Error("the same again changed something")
	}
	d := w.domain(tok(1))
	if d.Labels["tier"] != "gold" || d.SigningScope() != signs || d.Pool != "default" {
		t.Fatalf("%+v", d)
	}
	w.refuse(PatchDomain{ID: tok(8), Labels: &labels}, apply.KindNotFound, "domain")
	none := "none"
	w.refuse(PatchDomain{ID: tok(1), Pool: &none}, apply.KindInvalid, "pool", "none")
	long := "v=DMARC1; p=none; x=" + strings.Repeat("y", 1000)
	w.refuse(PatchDomain{ID: tok(1), DMARC: &long}, apply.KindInvalid, "dmarc", "450")
	// What receivers read is the API's to know: nodes of two releases may not agree on it.
	odd := "v=DMARC1; p=other"
	w.must(PatchDomain{ID: tok(1), DMARC: &odd})
}

func TestTenantMayClaimANameOnceAMode(t *testing.T) {
	w := newWorld(t)
	w.must(domainOf(tok(1), "send.customer1.example", zone.ModeDelegated, "acme"))
	w.must(domainOf(tok(2), "send.customer1.example", zone.ModeCNAME, "acme"))
	w.refuse(domainOf(tok(3), "send.customer1.example", zone.ModeCNAME, "acme"), apply.KindConflict, "domain", `claimed by tenant "acme" already`)
	like := tok(1)
	like[len(like)-1] ^= 1
	w.refuse(domainOf(like, "send.customer3.example", zone.ModeDelegated, "zeta"), apply.KindConflict, "token", "begins like")
}

// Somebody with many accounts claims a name in all of them, and proves nothing. Others can claim it all the same.
func TestDomainsWithoutProofGiveWay(t *testing.T) {
	w := unverified(t)
	const wanted = "send.customer1.example"
	var entries []Entry
	add := func(c Command) { w.at++; entries = append(entries, Entry{At: w.at, Command: c}) }
	for n := range maxSameName - 2 {
		id := fmt.Sprintf("t%d", n)
		add(accounts.AddTenant{ID: id, Name: id})
		add(domainOf(tok(uint64(n+1)), wanted, zone.ModeCNAME, id))
	}
	add(domainOf(tok(1001), wanted, zone.ModeCNAME, "acme")) // the customer's own
	add(domainOf(tok(1002), wanted, zone.ModeDelegated, "t7"))
	w.all(entries)
	w.prove(tok(1001))
	w.must(DeleteDomain{ID: tok(5)})
	w.must(accounts.AddTenant{ID: "third"})
	before := len(w.m.DomainsNamed(name(wanted)))

	w.who = Entry{Actor: "somebody", Source: "192.0.2.1", Reason: "secret"}
	w.must(domainOf(tok(2001), wanted, zone.ModeCNAME, "third"))
	w.gone(tok(5), "that was leaving")
	w.must(domainOf(tok(2002), wanted, zone.ModeDelegated, "zeta"))
	w.gone(tok(8), "the older one of the tenant with two")
	for e := range w.m.AuditLog().EventsOfDomain(tok(8).String()) {
		if e.Type == "domain.removed" && (e.Actor != actorCluster || e.Source != "" || e.Reason != "") {
			t.Errorf("the tenant whose claim went reads who came: %+v", e)
		}
	}
	w.must(domainOf(tok(2003), wanted, zone.ModeDelegated, "third"))
	w.gone(tok(1), "the one that has waited longest")
	if n := len(w.m.DomainsNamed(name(wanted))); n != before || n != maxSameName {
		t.Errorf("%d domains have the name, before there were %d", n, before)
	}
	if d := w.domain(tok(1001)); d.State != DomainVerified {
		t.Errorf("the customer's own domain is %s", d.State)
	}
	w.checkIndexes()
}

// A tenant that brings many customers has more claims than any account of a stranger. Its claims stay.
func TestUnprovenDomainsOfATenantWithCustomersStay(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	w := unverified(t)
	for n := range uint64(9) {
		w.must(domainOf(tok(n+1), fmt.Sprintf("send.c%d.example", n), zone.ModeCNAME, "acme"))
		if n%2 == 0 {
			w.prove(tok(n + 1))
		}
	}
	w.must(domainOf(tok(100), "send.wanted.example", zone.ModeCNAME, "acme"))
	var entries []Entry
	for n := range 2 * maxSameName {
		id := fmt.Sprintf("t%d", n)
		entries = append(entries, Entry{At: w.at, Command: accounts.AddTenant{ID: id, Name: id}},
			Entry{At: w.at, Command: domainOf(tok(uint64(n+1000)), "send.wanted.example", zone.ModeCNAME, id)})
	}
	w.all(entries)
	if _, ok := w.m.Domain(tok(100)); !ok {
		t.Error("the claims of strangers ended that of a tenant with customers")
	}
}

// gone wants a domain to have ended.
func (w *world) gone(id ID, which string) {
	w.t.Helper()
	if _, ok := w.m.Domain(id); ok || w.m.IsTombstoned(id) {
		w.t.Errorf("the claim %s is still there, or takes up room for ever", which)
	}
}

func TestVerifiedDomainsWithOneNameAreBounded(t *testing.T) {
	w := newWorld(t) // all records count as found
	var entries []Entry
	for n := range maxSameName {
		id := fmt.Sprintf("t%d", n)
		entries = append(entries, Entry{At: w.at, Command: accounts.AddTenant{ID: id, Name: id}},
			Entry{At: w.at, Command: domainOf(tok(uint64(n+1)), "customer1.example", zone.ModeCNAME, id)})
	}
	w.all(entries)
	w.refuse(domainOf(tok(maxSameName+1), "customer1.example", zone.ModeCNAME, "acme"), apply.KindConflict, "domain", "at most 256")
}

// authd answers the zone above, so no record of anybody's is needed. Another tenant's zone above proves nothing.
func TestNameBelowATenantsOwnDelegationIsVerifiedAtOnce(t *testing.T) {
	w := newWorld(t)
	w.must(SetSettings{Settings: Settings{ClusterID: "test"}})
	add := func(id uint64, domain, tenant string, mode zone.Mode) ID {
		w.must(domainOf(tok(id), domain, mode, tenant))
		return tok(id)
	}
	above := add(1, "send.notify.test", "acme", zone.ModeDelegated)
	w.requireState(add(2, "early.send.notify.test", "acme", zone.ModeDelegated), DomainPending)
	w.prove(above)
	w.requireState(add(3, "one.send.notify.test", "acme", zone.ModeDelegated), DomainVerified)
	w.requireState(add(4, "two.send.notify.test", "zeta", zone.ModeDelegated), DomainPending)
	w.requireState(add(5, "three.send.notify.test", "acme", zone.ModeCNAME), DomainPending)
	if top := w.domain(tok(3)).SigningScope(); top != name("one.send.notify.test") {
		t.Errorf("it signs for %s without a DNS check", top)
	}
	w.checkIndexes()
}

// A platform may have moved in with a name for each of its customers.
func TestACustomerMayBeCalledSerial(t *testing.T) {
	w := newWorld(t)
	c := domainOf(tok(1), "bound.test", zone.ModeCNAME, "acme")
	c.BoundTargets.Keys = []zone.Name{name("serial.dkim.p-dns.test"), name("s2.old.p-dns.test"), name("s3.old.p-dns.example")}
	w.must(c)
	p, _ := w.m.PlatformConfig().ZoneByApex(name("p-dns.test"))
	var texts []string
	for s := range w.m.ZoneRecords(p) {
		if s.Owner == c.BoundTargets.Keys[0] {
			texts = append(texts, s.Values()...)
		}
	}
	if len(texts) != 1 || !strings.Contains(texts[0], "AAAA") {
		t.Errorf("receivers find %q, and want one key", texts)
	}
}
