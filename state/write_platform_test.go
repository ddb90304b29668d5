package state

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"authd/keys"
	"authd/state/accounts"
	"authd/state/apply"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// A platform zone must not take over a customer's names.
func TestPlatformZoneCannotOverlapDomain(t *testing.T) {
	f := newFixture(t)
	f.mustApply(newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme"))
	for _, n := range []string{"customer.test", "send.customer.test", "x.send.customer.test"} {
		r := f.mustReject(platform.PutZone{Apex: mustName(n), Contact: mustName("hostmaster.p-dns.test")},
			apply.KindConflict, "zone", testID(1).String())
		if len(r.Conflicts) != 1 {
			t.Errorf("Conflicts = %v, want one domain", r.Conflicts)
		}
	}
	f.mustApply(platform.PutZone{Apex: mustName("omer.test"), Contact: mustName("hostmaster.p-dns.test")}) // a suffix of the text, but not a parent domain
	f.mustReject(platform.RemoveZone{Apex: mustName("p-dns.example")}, apply.KindConflict, "zone", "1 domain point")
	f.mustReject(platform.RemoveNameServer{Label: "ns1"}, apply.KindConflict, "nameserver", "1 domain:")
}

func TestPoolChangeRepublishesNoDomains(t *testing.T) {
	f := newFixture(t)
	for n := range uint64(20) {
		f.mustApply(newAddDomain(testID(n+1), fmt.Sprintf("c%d.test", n), zone.ModeCNAME, "acme"))
	}
	s := testPoolSpec()
	s.SPF = []string{"ip4:203.0.113.0/24"}
	before := f.st
	next, _, delta := f.st.Apply(f.raftIndex+1, []Entry{{At: f.now, Command: platform.PutPool{ID: "default", Spec: s}}})
	if len(delta.domains) != 0 || len(delta.poolIDByNumber) != 1 {
		t.Errorf("delta has %d domains and %d pools, want 0 and 1", len(delta.domains), len(delta.poolIDByNumber))
	}
	index := before.BuildDNSIndex()
	e := index.Edit()
	next.PublishChangesToIndex(e, before, delta)
	e.Commit()
	if diff := index.Diff(next.BuildDNSIndex()); diff != nil {
		t.Errorf("updated index differs from a rebuilt one: %v", diff)
	}
	d, _ := next.Domain(testID(1))
	spf := ""
	for _, set := range next.ServedRRsets(d) {
		if set.Owner == d.Targets.Bounce.Name && set.Type == dnsdata.TypeTXT {
			spf = set.Values()[0]
		}
	}
	if !strings.Contains(spf, "203.0.113") {
		t.Errorf("TXT at the bounce target = %q, want the new SPF network", spf)
	}
}

func TestTenants(t *testing.T) {
	f := newFixture(t)
	if r := f.mustApply(accounts.AddTenant{ID: "acme", Name: "Acme"}); r.Changed {
		t.Error("repeated AddTenant: Changed = true, want false")
	}
	f.mustReject(accounts.AddTenant{ID: "acme", Name: "Other"}, apply.KindConflict, "id", "acme")
	f.mustReject(accounts.AddTenant{ID: "Acme Ltd", Name: "x"}, apply.KindInvalid, "id")
	f.mustReject(accounts.AddTenant{ID: "a", Name: "x\n"}, apply.KindInvalid, "name")
	f.mustApply(newAddDomain(testID(1), "customer.test", zone.ModeCNAME, "acme"))
	answers := f.domain(testID(1)).Answers
	f.mustApply(accounts.PatchTenant{ID: "acme", Suspended: new(true)})
	if tenant, _ := f.st.Accounts().Tenant("acme"); !tenant.Suspended || f.domain(testID(1)).Answers != answers {
		t.Error("want the tenant suspended and its domain's answers unchanged")
	}
	if r := f.mustApply(accounts.PatchTenant{ID: "acme", Suspended: new(true)}); r.Changed {
		t.Error("repeated suspension: Changed = true, want false")
	}
	f.advanceClock(day)
	f.settle() // key rotation continues
	if f.domain(testID(1)).Rings[0].Slots[1].Stage != keys.Standby {
		t.Error("the domain of a suspended tenant has no standby key")
	}
	f.mustApply(accounts.PatchTenant{ID: "acme", Suspended: new(false)})
	f.mustReject(accounts.PatchTenant{ID: "nobody", Suspended: new(true)}, apply.KindNotFound, "tenant", "nobody")
}

func TestAccessTokens(t *testing.T) {
	f := newFixture(t)
	a := accounts.AccessToken{
		ID:             "a1",
		Hash:           [32]byte{1},
		Role:           accounts.RoleAdmin,
		AllowedSubnets: []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")},
		ExpiresAt:      startTime + 1,
		Note:           "ci",
	}
	f.mustApply(accounts.AddAccessToken{Token: a})
	if got, ok := f.st.Accounts().TokenByHash(a.Hash); !ok || got.ID != "a1" || got.CreatedAt != startTime {
		t.Fatalf("TokenByHash = %+v, want token a1 created at the start time", got)
	}
	if r := f.mustApply(accounts.AddAccessToken{Token: a}); r.Changed {
		t.Error("repeated AddAccessToken: Changed = true, want false")
	}
	modified := func(edit func(*accounts.AccessToken)) accounts.AddAccessToken {
		b := a
		b.ID, b.Hash = "a2", [32]byte{2}
		edit(&b)
		return accounts.AddAccessToken{Token: b}
	}
	f.mustReject(modified(func(b *accounts.AccessToken) { b.ID = "a1" }), apply.KindConflict, "id")
	f.mustReject(modified(func(b *accounts.AccessToken) { b.Hash = a.Hash }), apply.KindConflict, "id")
	f.mustReject(modified(func(b *accounts.AccessToken) { b.ID = "" }), apply.KindInvalid, "id")
	f.mustReject(modified(func(b *accounts.AccessToken) { b.Hash = [32]byte{} }), apply.KindInvalid, "id")
	f.mustReject(modified(func(b *accounts.AccessToken) { b.Role = "root" }), apply.KindInvalid, "role", "root")
	f.mustReject(modified(func(b *accounts.AccessToken) { b.ExpiresAt = startTime }), apply.KindInvalid, "expires_at")
	f.mustReject(modified(func(b *accounts.AccessToken) {
		b.AllowedSubnets = []netip.Prefix{netip.MustParsePrefix("192.0.2.1/24")}
	}), apply.KindInvalid, "allowed_subnets[0]")
	f.mustReject(modified(func(b *accounts.AccessToken) { b.Note = "\x00" }), apply.KindInvalid, "note")
	f.mustApply(modified(func(b *accounts.AccessToken) { b.Role = accounts.RoleApp }))
	f.mustApply(accounts.RevokeAccessToken{ID: "a1"})
	if _, ok := f.st.Accounts().TokenByHash(a.Hash); ok {
		t.Error("TokenByHash found a dropped token")
	}
	f.mustReject(accounts.RevokeAccessToken{ID: "a1"}, apply.KindNotFound, "id")
}

// The names that customers copy are permanent, so they must not be in a zone that is meant for the
// operator's own records.
func TestInternalZonesHoldNoCustomerTargets(t *testing.T) {
	f := newFixture(t)
	contact := mustName("hostmaster.p-dns.test")
	f.mustReject(platform.PutZone{Apex: mustName("p-dns.test"), Contact: contact, Internal: true},
		apply.KindConflict, "used_for_new_domains", "first platform zone")
	for _, apex := range []string{"2.0.192.in-addr.arpa", "old.test"} {
		f.mustApply(platform.PutZone{Apex: mustName(apex), Contact: contact, Internal: true})
	}
	f.mustApply(newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme"))
	f.mustApply(newAddDomain(testID(2), "customer.test", zone.ModeCNAME, "acme"))
	for _, id := range []ID{testID(1), testID(2)} {
		for _, r := range f.domain(id).CustomerRecords() {
			if r.Target.In(mustName("in-addr.arpa")) || r.Target.In(mustName("old.test")) {
				t.Errorf("customer record points to %s, which is in an internal zone", r.Target)
			}
		}
	}
}
