package state

import (
	"slices"
	"strings"
	"testing"

	"authd/keys"
	"authd/state/accounts"
	"authd/state/apply"
	"authd/state/health"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

func (f *fixture) checkCustomerNames(id ID, want CustomerNames) {
	f.t.Helper()
	if got := f.domain(id).CustomerNames; !slices.Equal(got.relativeNames(), want.relativeNames()) {
		f.t.Errorf("CustomerNames = %v, want %v", got, want)
	}
}

func TestCustomerNamesFromBrandOrRequest(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	add := func(n uint64, domain string, edit func(*AddDomain)) ID {
		c := newAddDomain(testID(n), domain, zone.ModeCNAME, "acme")
		edit(&c)
		f.mustApply(c)
		return c.ID
	}
	brand := add(1, "a.test", func(*AddDomain) {})
	f.checkCustomerNames(brand,
		CustomerNames{[]string{"acme1-wjkd", "acme2-wjkd", "acme3-wjkd"}, "acme-bounce-wjkd", "links-wjkd"})
	requested := add(3, "c.test", func(c *AddDomain) {
		c.CustomerNames = CustomerNames{DKIMSelectors: []string{"s1", "s2"}, Bounce: "em77"}
	})
	f.checkCustomerNames(requested, CustomerNames{[]string{"s1", "s2"}, "em77", "links-27t3"})
	if records := f.st.RequiredRecords(f.domain(requested)); len(records) != 4 {
		t.Errorf("RequiredRecords = %v, want two keys and two hosts", records)
	}
	f.mustApply(SetSettings{Settings: Settings{ClusterID: "test"}})
	f.checkCustomerNames(add(4, "d.test", func(*AddDomain) {}),
		CustomerNames{[]string{"p-dns1-bpjg", "p-dns2-bpjg", "p-dns3-bpjg"}, "p-dns-bounce-bpjg", "links-bpjg"})
	f.checkInvariants()
}

func TestEachAlgorithmHasOwnSelectors(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	both := testPoolSpec()
	both.RotationPolicy.Algorithms = append(both.RotationPolicy.Algorithms, keys.Ed25519)
	f.mustApply(platform.PutPool{ID: "both", Spec: both})
	c := newAddDomain(testID(1), "customer.test", zone.ModeCNAME, "acme")
	c.Pool = "both"
	c.Imported = true // so that one record verifies it
	c.Keys = append(c.Keys, fakeKey(keys.Ed25519, "E"))
	f.mustApply(c)
	d := f.domain(testID(1))
	f.checkCustomerNames(d.ID, CustomerNames{
		[]string{"acme1-cxas", "acme2-cxas", "acme3-cxas", "acme-ed1-cxas", "acme-ed2-cxas", "acme-ed3-cxas"},
		"acme-bounce-cxas",
		"links-cxas",
	})
	f.mustApply(f.newDNSCheck(d.ID, health.Bad, health.Bad, health.Bad, health.Good, health.Bad))
	f.settle()
	if got := f.domain(d.ID).SigningKeys(); len(got) != 1 || got[0].Selector != "acme-ed1-cxas" {
		t.Errorf("SigningKeys() = %v, want only acme-ed1-cxas", got)
	}
	f.checkSending("acme", "customer.test", "defer record-missing") // most receivers ignore Ed25519
}

// Two tenants may have the same customer, or an attacker may claim the name. Neither case may
// change the records that a customer was told to create.
func TestTenantsGetDistinctCustomerNames(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	f.mustApply(newAddDomain(testID(1), "customer.test", zone.ModeCNAME, "zeta"))
	f.mustApply(newAddDomain(testID(2), "customer.test", zone.ModeCNAME, "acme"))
	first := f.domain(testID(1)).CustomerNames
	second := f.domain(testID(2)).CustomerNames
	for _, n := range first.relativeNames() {
		if slices.Contains(second.relativeNames(), n) {
			t.Errorf("both tenants use the name %s, want distinct names", n)
		}
	}
	f.verifyDomain(testID(2))
	f.verifyDomain(testID(1))
	f.checkCustomerNames(testID(1), first)
	f.checkCustomerNames(testID(2), second)
	f.checkInvariants()

	c := newAddDomain(testID(4), "customer.test", zone.ModeCNAME, "fourth")
	f.mustApply(accounts.AddTenant{ID: "fourth"})
	c.CustomerNames = CustomerNames{Bounce: second.Bounce}
	f.mustReject(c, apply.KindConflict, "return_path_domain", testID(2).String(), second.Bounce, "choose another")
}

// An attacker adds the victim's domain with the record names that the victim has used for years.
// The claim is unproven, so the victim can still migrate with those names.
func TestUnprovenDomainReservesNoCustomerNames(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	names := CustomerNames{DKIMSelectors: []string{"s1", "s2", "s3"}, Bounce: "em77", Tracking: "go"}
	attacker := newAddDomain(testID(1), "customer.test", zone.ModeCNAME, "zeta")
	victim := newAddDomain(testID(2), "customer.test", zone.ModeCNAME, "acme")
	attacker.CustomerNames, victim.CustomerNames = names, names
	f.mustApply(attacker)
	f.mustApply(victim)
	f.checkCustomerNames(testID(2), names)
	f.verifyDomain(testID(2))
	f.mustApply(accounts.AddTenant{ID: "third"})
	late := newAddDomain(testID(3), "customer.test", zone.ModeCNAME, "third")
	late.CustomerNames = CustomerNames{Bounce: "em77"}
	f.mustReject(late, apply.KindConflict, "return_path_domain", "em77", "choose another")
	f.checkInvariants()
}

func TestChosenHostCannotBlockDefaultNames(t *testing.T) {
	f := newFixture(t)
	victim := newAddDomain(testID(1), "customer.test", zone.ModeCNAME, "acme")
	attacker := newAddDomain(testID(2), "customer.test", zone.ModeCNAME, "zeta")
	attacker.CustomerNames = f.st.defaultHostLabels(&Domain{Name: victim.Name, Tenant: victim.Tenant})
	f.mustApply(attacker)
	f.verifyDomain(attacker.ID)
	f.mustApply(victim)
}

func TestCustomerNamesValidation(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	for _, c := range []struct {
		names    CustomerNames
		field    string
		wantText string
	}{
		{CustomerNames{DKIMSelectors: []string{"a", "b", "c", "d"}}, "dkim_selectors", "2 or 3"},
		{CustomerNames{DKIMSelectors: []string{"a"}}, "dkim_selectors", "2 or 3"},
		{CustomerNames{DKIMSelectors: []string{"a", "b", "a"}}, "dkim_selectors[2]", "twice"},
		{CustomerNames{DKIMSelectors: []string{"a", "b c"}}, "dkim_selectors[1]", "b c"},
		{CustomerNames{DKIMSelectors: []string{"a", ""}}, "dkim_selectors[1]", "no selector"},
		{CustomerNames{Bounce: "a.b"}, "return_path_domain", "single DNS label"},
		{CustomerNames{Tracking: "_x"}, "tracking_domain", "single DNS label"},
		{CustomerNames{Bounce: "links", Tracking: "links"}, "return_path_domain", "twice"},
	} {
		add := newAddDomain(testID(1), "customer.test", zone.ModeCNAME, "acme")
		add.CustomerNames = c.names
		f.mustReject(add, apply.KindInvalid, c.field, c.wantText)
	}
	delegated := newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme")
	delegated.CustomerNames.Bounce = "rp"
	f.mustReject(delegated, apply.KindInvalid, "mode", "CNAME mode")
}

// A record name that would be too long is rejected when the domain is added, before the customer
// tries to create the record.
func TestAddDomainRejectsOverlongRecordNames(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	long := strings.Repeat(strings.Repeat("x", 59)+".", 4) + "test"
	f.mustReject(newAddDomain(testID(1), long, zone.ModeCNAME, "acme"), apply.KindInvalid, "domain", "too long")
}

func TestTargetsUseOneOrTwoPlatformZones(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	f.mustApply(platform.RemoveZone{Apex: mustName("p-dns.example")})
	f.mustApply(newAddDomain(testID(1), "customer.test", zone.ModeCNAME, "acme"))
	for _, r := range f.domain(testID(1)).CustomerRecords() {
		if !r.Target.In(mustName("p-dns.test")) {
			t.Errorf("%s points to %s, want a target in p-dns.test", r.Owner, r.Target)
		}
	}
	// With only five records, a domain gains nothing from more than two platform zones.
	for _, apex := range []string{"p-dns.example", "third.test"} {
		f.mustApply(platform.PutZone{Apex: mustName(apex), Contact: mustName("hostmaster.p-dns.test"), Internal: false})
	}
	f.mustApply(newAddDomain(testID(2), "other.test", zone.ModeCNAME, "acme"))
	var numbers []uint32
	for _, k := range f.domain(testID(2)).Targets.Keys {
		numbers = append(numbers, k.Platform)
	}
	if !slices.Equal(numbers, []uint32{1, 3, 1}) {
		t.Errorf("zone numbers of the slots = %v, want [1 3 1]", numbers)
	}
}

// An import adds customers whose records already exist.
func TestDomainAlreadyInUseStartsVerified(t *testing.T) {
	for _, mode := range []zone.Mode{zone.ModeCNAME, zone.ModeDelegated} {
		f := newFixtureRequiringVerification(t)
		f.mustApply(withImportedKey(newAddDomain(testID(1), "send.a.test", mode, "acme")))
		f.checkSending("acme", "send.a.test", "send")
		f.checkSigningDomain("a.test", TenantDomainFilter("acme"), ID{})

		c := withImportedKey(newAddDomain(testID(2), "send.b.test", mode, "acme"))
		c.SigningScope = mustName("a.test")
		f.mustReject(c, apply.KindInvalid, "signing_scope", "a.test")
		c.SigningScope = mustName("b.test")
		c.FromNames = []dnsdata.Name{c.SigningScope}
		f.mustApply(c)
		f.checkSending("acme", "b.test", "send")
		f.checkInvariants()
	}
}

// An imported domain can take over a zone only after the previous owner has been marked lost.
func TestDomainAlreadyInUseReplacesLostDomain(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	old := f.addDelegatedDomain(1, "send.customer.test", "acme")
	f.verifyDomain(old)
	f.mustApply(f.newDNSCheck(old, health.Bad))
	live := newAddDomain(testID(2), "send.customer.test", zone.ModeDelegated, "zeta")
	live = withImportedKey(live)
	f.mustReject(live, apply.KindConflict, "domain", old.String())
	f.advanceClock(health.LostAfter)
	f.mustApply(f.newDNSCheck(old, health.Bad))
	f.mustApply(live)
	if _, ok := f.servedRRset(old, "send.customer.test", dnsdata.TypeMX); ok || f.domain(old).VerifiedAt != 0 {
		t.Error("lost domain still owns or serves the zone")
	}
	f.checkInvariants()
}

// A bulk import adds domains without waiting for their keys to be generated.
func TestDomainAddedWithoutKeysGetsKeys(t *testing.T) {
	for _, mode := range []zone.Mode{zone.ModeCNAME, zone.ModeDelegated} {
		f := newFixtureRequiringVerification(t)
		c := newAddDomain(testID(1), "send.customer.test", mode, "acme")
		c.Keys = nil
		f.mustApply(c)
		f.verifyDomain(testID(1))
		if d := f.domain(testID(1)); d.State != DomainVerified || d.SignaturesVerifiable() {
			t.Errorf("without keys: state = %s, SignaturesVerifiable() = %t; want verified, false",
				d.State, d.SignaturesVerifiable())
		}
		f.checkInvariants()
		f.settle()
		if d := f.domain(testID(1)); !d.SignaturesVerifiable() {
			t.Errorf("mode %d: keys = %+v, want a verifiable active key", mode, d.Rings)
		}
		f.checkInvariants()
	}
}

func TestPoolCAAServedForTrackingHosts(t *testing.T) {
	f := newFixture(t)
	f.mustApply(newAddDomain(testID(1), "customer.test", zone.ModeCNAME, "acme"))
	s := testPoolSpec()
	s.CAA = []string{"other.example", "ca.example; accounturi=https://ca.example/1"}
	f.mustApply(platform.PutPool{ID: "default", Spec: s})
	target := f.domain(testID(1)).Targets.Tracking.Name.String()
	if set, ok := f.servedRRset(testID(1), target, dnsdata.TypeCAA); !ok || len(set.Data) != 2 {
		t.Errorf("CAA at the tracking host = %v, want two records", set)
	}
	if f.apply(platform.PutPool{ID: "default", Spec: s}).Changed {
		t.Error("repeated PutPool: Changed = true, want false")
	}
}
