package state

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"authd/cluster/state/accounts"
	"authd/cluster/state/apply"
	"authd/cluster/state/platform"
	"authd/keys"
	"authd/zone"
)

func TestEveryVisibleChangeOfAPlatformZoneAdvancesItsSerial(t *testing.T) {
	w := newWorld(t)
	apex := name("p-dns.test")
	serial := func() uint32 {
		p, _ := w.m.PlatformConfig().ZoneByApex(apex)
		shown := ""
		for _, s := range p.ServedRRsets() {
			if s.Type == zone.TypeSOA {
				shown = s.Values()[0]
			}
		}
		if !strings.Contains(shown, fmt.Sprint(p.Serial)) {
			t.Fatalf("the SOA shows %q, the counter is %d", shown, p.Serial)
		}
		return p.Serial
	}
	policy := "v=DMARC1; p=none"
	long := spec()
	for i := range 60 {
		long.SPF = append(long.SPF, fmt.Sprintf("ip4:198.51.%d.0/24", 100+i))
	}
	last := serial()
	w.who.Reason = "test"
	for _, c := range []Command{
		SetRecords{Apex: apex, Sets: []zone.RRset{rrset("www.p-dns.test", zone.TypeA, 300, "192.0.2.9")}},
		platform.PutNameServer{Label: "ns1", Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.54")}},
		platform.PutNameServer{Label: "ns3", Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.55")}},
		domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme"),
		domainOf(tok(2), "customer.test", zone.ModeCNAME, "acme"),
		PatchDomain{ID: tok(2), DMARC: &policy},
		RevokeKey{Domain: tok(2), Selector: "k1", Force: true},
		DeleteDomain{ID: tok(2), Immediate: true},
		DeleteDomain{ID: tok(1), Immediate: true},
		platform.RemoveNameServer{Label: "ns3"},
		platform.PutPool{ID: "default", Spec: long},
		platform.PutPool{ID: "default", Spec: spec()},
		SetRecords{Apex: apex, Sets: []zone.RRset{{Owner: name("www.p-dns.test"), Type: zone.TypeA}}},
	} {
		w.must(c)
		if now := serial(); int32(now-last) <= 0 {
			t.Errorf("%T took the serial from %d to %d", c, last, now)
		}
		last = serial()
	}
	if p, _ := w.m.PlatformConfig().ZoneByApex(apex); len(p.Records) != 0 {
		t.Errorf("records left: %v", p.Records)
	}
}

// A platform zone must not take the names of customers.
func TestPlatformZonesAndDomainsLieApart(t *testing.T) {
	w := newWorld(t)
	w.must(domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme"))
	for _, n := range []string{"customer.test", "send.customer.test", "x.send.customer.test"} {
		r := w.refuse(platform.PutZone{Apex: name(n), Contact: name("hostmaster.p-dns.test")}, apply.KindConflict, "zone", tok(1).String())
		if len(r.Conflicts) != 1 {
			t.Errorf("conflicts are %v", r.Conflicts)
		}
	}
	w.must(platform.PutZone{Apex: name("omer.test"), Contact: name("hostmaster.p-dns.test")}) // looks alike only
	w.refuse(platform.RemoveZone{Apex: name("p-dns.example")}, apply.KindConflict, "zone", "1 domains")
	w.refuse(platform.RemoveNameServer{Label: "ns1"}, apply.KindConflict, "server", "1 domains")
}

func TestPoolChangeIsOneObject(t *testing.T) {
	w := newWorld(t)
	for n := range uint64(20) {
		w.must(domainOf(tok(n+1), fmt.Sprintf("c%d.test", n), zone.ModeCNAME, "acme"))
	}
	s := spec()
	s.SPF = []string{"ip4:203.0.113.0/24"}
	before := w.m
	next, _, delta := w.m.Apply(w.index+1, []Entry{{At: w.at, Command: platform.PutPool{ID: "default", Spec: s}}})
	if len(delta.domains) != 0 || len(delta.pools) != 1 {
		t.Errorf("it published %d domains and %d pools", len(delta.domains), len(delta.pools))
	}
	tree := filled(before)
	e := tree.Edit()
	next.Publish(e, before, delta)
	e.Commit()
	if diff := tree.Diff(filled(next)); diff != nil {
		t.Errorf("the index differs: %v", diff)
	}
	d, _ := next.Domain(tok(1))
	answered := ""
	for _, set := range next.ServedRRsets(d) {
		if set.Owner == d.Targets.Bounce.Name && set.Type == zone.TypeTXT {
			answered = set.Values()[0]
		}
	}
	if !strings.Contains(answered, "203.0.113") {
		t.Errorf("the bounce target answers %q", answered)
	}
}

func TestTenants(t *testing.T) {
	w := newWorld(t)
	if r := w.must(accounts.AddTenant{ID: "acme", Name: "Acme"}); r.Changed {
		t.Error("adding again changed something")
	}
	w.refuse(accounts.AddTenant{ID: "acme", Name: "Other"}, apply.KindConflict, "id", "acme")
	w.refuse(accounts.AddTenant{ID: "Acme Ltd", Name: "x"}, apply.KindInvalid, "id")
	w.refuse(accounts.AddTenant{ID: "a", Name: "x\n"}, apply.KindInvalid, "name")
	w.must(domainOf(tok(1), "customer.test", zone.ModeCNAME, "acme"))
	branch := w.domain(tok(1)).Answers
	w.must(accounts.PatchTenant{ID: "acme", Suspended: new(true)})
	if tenant, _ := w.m.Accounts().Tenant("acme"); !tenant.Suspended || w.domain(tok(1)).Answers != branch {
		t.Error("suspending did not do what it should, and that alone")
	}
	if r := w.must(accounts.PatchTenant{ID: "acme", Suspended: new(true)}); r.Changed {
		t.Error("suspending again changed something")
	}
	w.must(accounts.PatchTenant{ID: "acme", Suspended: new(false)})
	w.refuse(accounts.PatchTenant{ID: "nobody", Suspended: new(true)}, apply.KindNotFound, "tenant", "nobody")
	w.later(day)
	w.runDue() // rotations go on
	if k, _ := w.domain(tok(1)).Ring().StandbyKey(keys.RSA2048); k.ConfirmedAt == 0 {
		t.Error("no step was taken")
	}
}

func TestAccessTokens(t *testing.T) {
	w := newWorld(t)
	a := accounts.AccessToken{ID: "a1", Hash: [32]byte{1}, Scope: accounts.ScopeAdmin, Subnets: []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")}, ExpiresAt: start + 1, Note: "ci"}
	w.must(accounts.AddAccessToken{Token: a})
	if got, ok := w.m.Accounts().TokenByHash(a.Hash); !ok || got.ID != "a1" || got.CreatedAt != start {
		t.Fatalf("found %+v", got)
	}
	if r := w.must(accounts.AddAccessToken{Token: a}); r.Changed {
		t.Error("adding again changed something")
	}
	change := func(edit func(*accounts.AccessToken)) accounts.AddAccessToken {
		b := a
		b.ID, b.Hash = "a2", [32]byte{2}
		edit(&b)
		return accounts.AddAccessToken{Token: b}
	}
	w.refuse(change(func(b *accounts.AccessToken) { b.ID = "a1" }), apply.KindConflict, "id")
	w.refuse(change(func(b *accounts.AccessToken) { b.Hash = a.Hash }), apply.KindConflict, "id")
	w.refuse(change(func(b *accounts.AccessToken) { b.ID = "" }), apply.KindInvalid, "id")
	w.refuse(change(func(b *accounts.AccessToken) { b.Hash = [32]byte{} }), apply.KindInvalid, "id")
	w.refuse(change(func(b *accounts.AccessToken) { b.Scope = "root" }), apply.KindInvalid, "scope", "root")
	w.refuse(change(func(b *accounts.AccessToken) { b.Scope = "tenant:nobody" }), apply.KindInvalid, "scope", "nobody")
	w.refuse(change(func(b *accounts.AccessToken) { b.ExpiresAt = start }), apply.KindInvalid, "expires_at")
	w.refuse(change(func(b *accounts.AccessToken) { b.Subnets = []netip.Prefix{netip.MustParsePrefix("192.0.2.1/24")} }), apply.KindInvalid, "subnets[0]")
	w.refuse(change(func(b *accounts.AccessToken) { b.Note = "\x00" }), apply.KindInvalid, "note")
	w.must(change(func(b *accounts.AccessToken) { b.Scope = "tenant:acme" }))
	w.must(accounts.RevokeAccessToken{ID: "a1"})
	if _, ok := w.m.Accounts().TokenByHash(a.Hash); ok {
		t.Error("a dropped token is found")
	}
	w.refuse(accounts.RevokeAccessToken{ID: "a1"}, apply.KindNotFound, "id")
}

func TestTimeOnlyMovesForward(t *testing.T) {
	w := newWorld(t)
	w.at = start - 100
	w.must(accounts.AddTenant{ID: "late"})
	if w.m.Time() != start || w.m.Index() != w.index {
		t.Errorf("time %d, index %d", w.m.Time(), w.m.Index())
	}
	if tenant, _ := w.m.Accounts().Tenant("late"); tenant.CreatedAt != start {
		t.Errorf("created at %d", tenant.CreatedAt)
	}
}

// What customers copy stays permanently. So a zone for the operator's own records gives them no names.
func TestCustomersGetNamesInTheirZonesAlone(t *testing.T) {
	w := newWorld(t)
	contact := name("hostmaster.p-dns.test")
	w.refuse(platform.PutZone{Apex: name("p-dns.test"), Contact: contact, Internal: true}, apply.KindConflict, "customers", "first platform zone")
	for _, own := range []string{"2.0.192.in-addr.arpa", "old.test"} {
		w.must(platform.PutZone{Apex: name(own), Contact: contact, Internal: true})
	}
	w.must(domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme"))
	w.must(domainOf(tok(2), "customer.test", zone.ModeCNAME, "acme"))
	for _, id := range []ID{tok(1), tok(2)} {
		for _, r := range w.domain(id).CustomerRecords() {
			if r.Target.In(name("in-addr.arpa")) || r.Target.In(name("old.test")) {
				t.Errorf("a customer copies %s", r.Target)
			}
		}
	}
}
