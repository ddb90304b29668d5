package state

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"authd/internal/testenv"
	"authd/state/accounts"
	"authd/state/apply"
	"authd/state/health"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// addVerifiedDomain adds and verifies a CNAME domain whose signing scope extends up to the name
// scope, and which lists the given From names.
func (f *fixture) addVerifiedDomain(n uint64, domain, tenant, scope string, fromNames ...string) ID {
	f.t.Helper()
	id := testID(n)
	add := newAddDomain(id, domain, zone.ModeCNAME, tenant)
	for _, from := range fromNames {
		add.FromNames = append(add.FromNames, mustName(from))
	}
	f.mustApply(add)
	dnsCheck := f.newDNSCheck(id)
	dnsCheck.Check.SigningScopeLabelCount = uint8(mustName(scope).NumLabels())
	f.mustApply(dnsCheck)
	f.recordWatermarks()
	f.mustApply(AdvanceDomain{ID: id})
	return id
}

// checkSigningDomain checks which domain signs a message with the given From domain. A zero want
// means that none does.
func (f *fixture) checkSigningDomain(from string, s DomainFilter, want ID) {
	f.t.Helper()
	got := f.st.Sending().ChooseDomain(mustName(from), s).Signer
	if got == nil && want != (ID{}) || got != nil && got.ID != want {
		f.t.Errorf("ChooseDomain(%s, %v) = %s, want %s", from, s, idOrNone(got), want)
	}
}

// checkUnsigned checks that no domain signs a message with the given From domain, for the reason
// want.
func (f *fixture) checkUnsigned(from string, s DomainFilter, want UnsignedReason) {
	f.t.Helper()
	if c := f.st.Sending().ChooseDomain(mustName(from), s); c.Signer != nil || c.Reason != want {
		f.t.Errorf("ChooseDomain(%s, %v) = %s, %d; want none, %d", from, s, idOrNone(c.Signer), c.Reason, want)
	}
}

func TestDomainSignsListedNamesInScope(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	id := f.addVerifiedDomain(1, "mail.physics.uni.test", "acme", "physics.uni.test",
		"x.y.mail.physics.uni.test", "physics.uni.test", "uni.test")
	for from, signs := range map[string]bool{
		"mail.physics.uni.test":     true,
		"x.y.mail.physics.uni.test": true,
		"physics.uni.test":          true,
		"y.mail.physics.uni.test":   false,
		"uni.test":                  false,
		"test":                      false,
		"other.physics.uni.test":    false,
		"ail.physics.uni.test":      false,
		"physics.other.test":        false,
	} {
		want := ID{}
		if signs {
			want = id
		}
		f.checkSigningDomain(from, TenantDomainFilter("acme"), want)
	}
	if scope := f.domain(id).SigningScope(); scope != mustName("physics.uni.test") {
		t.Errorf("SigningScope() = %s, want physics.uni.test", scope)
	}
}

// A tenant can narrow the signing scope, but cannot widen it beyond the scope that the customer's
// DNS allows.
func TestTenantCanOnlyNarrowSigningScope(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	id := f.addVerifiedDomain(1, "a.b.c.customer.test", "acme", "c.customer.test", "c.customer.test")
	setScope := func(scope dnsdata.Name) { f.mustApply(PatchDomain{ID: id, SigningScope: &scope}) }
	for _, c := range []struct{ limit, want string }{
		{"b.c.customer.test", "b.c.customer.test"}, {"a.b.c.customer.test", "a.b.c.customer.test"},
		{"customer.test", "c.customer.test"}, {"", "c.customer.test"},
	} {
		scope := dnsdata.Name("")
		if c.limit != "" {
			scope = mustName(c.limit)
		}
		setScope(scope)
		if got := f.domain(id).SigningScope(); got != mustName(c.want) {
			t.Errorf("SigningScope() with limit %q = %s, want %s", c.limit, got, c.want)
		}
		f.checkInvariants()
	}
	other := mustName("d.customer.test")
	f.mustReject(PatchDomain{ID: id, SigningScope: &other}, apply.KindInvalid, "signing_scope", "d.customer.test")
	below := mustName("x.a.b.c.customer.test")
	f.mustReject(PatchDomain{ID: id, SigningScope: &below}, apply.KindInvalid, "signing_scope")
	// A DNS check finds a new zone cut.
	dnsCheck := f.newDNSCheck(id)
	dnsCheck.Check.SigningScopeLabelCount = 4
	f.mustApply(dnsCheck)
	f.checkSigningDomain("c.customer.test", TenantDomainFilter("acme"), ID{})
	f.checkInvariants()
}

// A mail server rejects a message that no domain will ever sign, and defers one whose domain waits
// for the customer's records.
func TestUnsignedAwaitingRecordsOnlyIfRecordsWouldHelp(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	f.mustApply(newAddDomain(testID(1), "customer.test", zone.ModeCNAME, "acme"))
	f.checkUnsigned("customer.test", TenantDomainFilter("acme"), UnsignedAwaitingRecords)
	f.checkUnsigned("below.customer.test", TenantDomainFilter("acme"), UnsignedAwaitingRecords)
	f.checkUnsigned("customer.test", TenantDomainFilter("zeta"), UnsignedNoDomain)
	f.checkUnsigned("other.test", AllDomainsFilter(), UnsignedNoDomain)

	// Most customers send from the parent of the domain that they delegate.
	delegated := newAddDomain(testID(2), "send.other.test", zone.ModeDelegated, "acme")
	delegated.RegisteredDomain = mustName("other.test")
	f.mustApply(delegated)
	f.checkUnsigned("other.test", TenantDomainFilter("acme"), UnsignedAwaitingRecords)
	f.checkUnsigned("test", TenantDomainFilter("acme"), UnsignedNoDomain)
	f.mustApply(accounts.PatchTenant{ID: "acme", Suspended: new(true)})
	f.checkUnsigned("other.test", TenantDomainFilter("acme"), UnsignedNoDomain)
	f.mustApply(accounts.PatchTenant{ID: "acme", Suspended: new(false)})

	f.verifyDomain(testID(1))
	f.checkSigningDomain("customer.test", TenantDomainFilter("acme"), testID(1))
	dnsCheck := f.newDNSCheck(testID(1), health.Bad)
	dnsCheck.Check.PointsToOtherTenant = true
	f.mustApply(dnsCheck)
	f.checkUnsigned("customer.test", TenantDomainFilter("acme"), UnsignedAwaitingRecords) // lost, but signs again if the records return
	f.mustApply(DeleteDomain{ID: testID(2)})
	f.checkUnsigned("send.other.test", TenantDomainFilter("acme"), UnsignedNoDomain)
}

// Mail that was queued while a domain was verified must not bounce. The fact outlasts each
// step that resets VerifiedAt, with or without a key, and is derived if a backup lacks it.
func TestFormerlyVerifiedDomainDefersMailUntilPurged(t *testing.T) {
	for _, kind := range []string{"without a key", "with a key", "without wasVerified"} {
		t.Run(kind, func(t *testing.T) {
			f := newFixtureRequiringVerification(t)
			id := testID(1)
			if kind == "without a key" {
				add := newAddDomain(id, "send.customer.test", zone.ModeCNAME, "acme")
				add.Keys = nil
				f.mustApply(add)
				f.mustApply(f.newDNSCheck(id))
			} else {
				f.addVerifiedDomain(1, "send.customer.test", "acme", "customer.test")
			}
			takenOver := f.newDNSCheck(id, health.Bad)
			takenOver.Check.PointsToOtherTenant = true
			for _, c := range []Command{takenOver, DeleteDomain{ID: id}, RestoreDomain{ID: id}, DeleteDomain{ID: id}} {
				f.mustApply(c)
				if kind == "without wasVerified" {
					w, d := f.st.fork(), f.domain(id)
					d.wasVerified = false
					w.domains.set(encodeDomain(d))
					f.st = w.State
				}
				f.checkUnsigned("send.customer.test", AllDomainsFilter(), UnsignedAwaitingRecords)
				f.checkUnsigned("x.send.customer.test", AllDomainsFilter(), UnsignedAwaitingRecords)
				f.checkUnsigned("customer.test", AllDomainsFilter(), UnsignedNoDomain)
				f.checkUnsigned("send.customer.test", TenantDomainFilter("zeta"), UnsignedNoDomain)
				mail := DMARCIdentifiers{From: mustName("customer.test"), FromOrgDomain: mustName("customer.test")}
				if got := f.st.Sending().CheckAlignment("zeta", mail); got != AlignmentForeignFrom {
					t.Errorf("after %T, CheckAlignment(zeta, %s) = %d, want AlignmentForeignFrom", c, mail.From, got)
				}
			}
			f.entryTemplate.Reason = "the customer has left"
			f.mustApply(DeleteDomain{ID: id, Immediate: true})
			f.checkUnsigned("send.customer.test", AllDomainsFilter(), UnsignedNoDomain)
			if !f.st.IsTombstoned(id) {
				t.Error("the purged domain left no tombstone")
			}
		})
	}
}

// An attacker may claim thousands of names below a customer's domain. The customer's mail must
// still be deferred until the records exist, not rejected permanently.
func TestManyClaimsDoNotCausePermanentFailure(t *testing.T) {
	testenv.MarkSlow(t)
	f := newFixtureRequiringVerification(t)
	f.mustApply(newAddDomain(testID(1), "send.customer.test", zone.ModeCNAME, "acme"))
	var unproven []Entry
	for i := range maxSubdomainsScannedPerMessage {
		unproven = append(unproven, Entry{
			At:      f.now,
			Command: newAddDomain(testID(uint64(i+2)), fmt.Sprintf("a%d.customer.test", i), zone.ModeCNAME, "zeta"),
		})
	}
	f.mustApplyBatch(unproven)
	f.checkUnsigned("customer.test", TenantDomainFilter("acme"), UnsignedAwaitingRecords)
	f.checkUnsigned("customer.test", AllDomainsFilter(), UnsignedNoDomain)
}

// One tenant's mail with another tenant's customer in From must not get that customer's signature
// (VU#244112).
func TestSigningRestrictedToSendersTenant(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	acme := f.addVerifiedDomain(1, "customer.test", "acme", "customer.test")
	f.checkSigningDomain("customer.test", TenantDomainFilter("zeta"), ID{})
	zeta := f.addVerifiedDomain(2, "send.customer.test", "zeta", "customer.test", "customer.test")
	f.checkSigningDomain("customer.test", TenantDomainFilter("zeta"), zeta)
	f.checkSigningDomain("customer.test", TenantDomainFilter("acme"), acme)
	f.checkSigningDomain("customer.test", TenantDomainFilter("nobody"), ID{})
	f.checkSigningDomain("customer.test", DomainFilter{}, ID{})
	f.checkSigningDomain("customer.test", TenantDomainFilter("zeta").NarrowToTenant("acme"), ID{})
}

// If a request does not name the sending tenant, the message may come from a suspended tenant.
// Another tenant's domain must not sign it, unless it shares the name.
func TestSuspendedTenantsMailNotSignedByParent(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	parent := f.addVerifiedDomain(1, "parent.test", "zeta", "parent.test", "z.parent.test")
	team := f.addVerifiedDomain(2, "team.parent.test", "acme", "parent.test", "y.team.parent.test")
	below := f.addVerifiedDomain(3, "x.team.parent.test", "zeta", "x.team.parent.test")
	f.checkSigningDomain("team.parent.test", AllDomainsFilter(), team)
	f.mustApply(accounts.PatchTenant{ID: "acme", Suspended: new(true)})
	for _, from := range []string{"team.parent.test", "y.team.parent.test"} {
		f.checkUnsigned(from, AllDomainsFilter(), UnsignedSuspended)
	}
	f.checkUnsigned("unlisted.team.parent.test", AllDomainsFilter(), UnsignedNotListed)
	f.checkSigningDomain("x.team.parent.test", AllDomainsFilter(), below)
	f.checkSigningDomain("parent.test", AllDomainsFilter(), parent)
	f.checkSigningDomain("z.parent.test", AllDomainsFilter(), parent)
	f.mustApply(accounts.PatchTenant{ID: "acme", Suspended: new(false)})
	f.checkSigningDomain("team.parent.test", AllDomainsFilter(), team)
	f.checkSigningDomain("x.team.parent.test", AllDomainsFilter(), below)

	// Once the customer's records point elsewhere, the suspension no longer blocks the name.
	f.mustApply(accounts.PatchTenant{ID: "acme", Suspended: new(true)})
	dnsCheck := f.newDNSCheck(team, health.Bad)
	dnsCheck.Check.PointsToOtherTenant = true
	f.mustApply(dnsCheck)
	f.mustApply(newSetFromNames(parent, "parent.test", "team.parent.test"))
	f.verifyDomain(parent)
	f.checkSigningDomain("team.parent.test", AllDomainsFilter(), parent)
}

// Two tenants have sibling domains, and both send from the parent name.
func TestSuspensionLeavesSharedNameToSibling(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	acme := f.addVerifiedDomain(1, "a.customer.test", "acme", "customer.test", "customer.test")
	zeta := f.addVerifiedDomain(2, "z.customer.test", "zeta", "customer.test", "customer.test")
	f.checkSigningDomain("customer.test", AllDomainsFilter(), acme)
	f.mustApply(accounts.PatchTenant{ID: "acme", Suspended: new(true)})
	f.checkSigningDomain("customer.test", AllDomainsFilter(), zeta)
	f.checkSigningDomain("customer.test", TenantDomainFilter("zeta"), zeta)
	f.checkSigningDomain("z.customer.test", AllDomainsFilter(), zeta)
	apex := f.addVerifiedDomain(3, "customer.test", "zeta", "customer.test")
	f.checkSigningDomain("customer.test", AllDomainsFilter(), apex) // a suspended subdomain does not block an exact match
}

// Two tenants have the same domain. If one is suspended, the other's mail is still signed.
func TestOtherTenantsSuspensionDoesNotBlockNamedTenant(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	first := f.addVerifiedDomain(1, "customer.test", "acme", "customer.test")
	second := f.addVerifiedDomain(2, "customer.test", "zeta", "customer.test")
	f.checkSigningDomain("customer.test", AllDomainsFilter(), first)
	f.mustApply(accounts.PatchTenant{ID: "acme", Suspended: new(true)})
	f.checkSigningDomain("customer.test", TenantDomainFilter("zeta"), second)
	f.checkSigningDomain("customer.test", TenantDomainFilter("acme"), ID{}) // the suspended tenant never gets the other's key
	f.checkSigningDomain("customer.test", AllDomainsFilter(), second)
	f.mustApply(accounts.PatchTenant{ID: "acme", Suspended: new(false)})
	f.checkSigningDomain("customer.test", AllDomainsFilter(), first)
	f.mustApply(DeleteDomain{ID: first})
	f.checkSigningDomain("customer.test", AllDomainsFilter(), second)
}

// Accounts and claims are free, so suspending a tenant with only a claim must not block any mail.
func TestSuspendedClaimDoesNotBlockSigning(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	f.mustApply(newAddDomain(testID(1), "customer.test", zone.ModeCNAME, "acme"))
	f.mustApply(newAddDomain(testID(2), "d.customer.test", zone.ModeCNAME, "acme"))
	proven := f.addVerifiedDomain(3, "customer.test", "zeta", "customer.test", "d.customer.test")
	for _, suspended := range []bool{false, true} {
		f.mustApply(accounts.PatchTenant{ID: "acme", Suspended: new(suspended)})
		f.checkSigningDomain("customer.test", AllDomainsFilter(), proven)
		f.checkSigningDomain("d.customer.test", AllDomainsFilter(), proven)
	}
}

// The former agency's records are gone, and the new agency's are present.
func TestSigningPrefersVerifiableDomain(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	former := f.addVerifiedDomain(1, "customer.test", "acme", "customer.test")
	live := f.addVerifiedDomain(2, "send.customer.test", "zeta", "customer.test", "customer.test")
	f.checkSigningDomain("customer.test", AllDomainsFilter(), former)
	f.mustApply(f.newDNSCheck(former, health.Bad, health.Bad, health.Good)) // lacks the active key
	f.checkSigningDomain("customer.test", AllDomainsFilter(), live)
	if d := f.domain(former); d.State != DomainVerified || d.SignaturesVerifiable() {
		t.Errorf("state = %s, SignaturesVerifiable() = %t; want verified, false", d.State, d.SignaturesVerifiable())
	}
	// If no domain is verifiable, one that can pass SPF still signs.
	f.mustApply(f.newDNSCheck(live, health.Bad))
	f.checkSigningDomain("customer.test", AllDomainsFilter(), former)
	f.verifyDomain(live)
	f.verifyDomain(former)
	f.checkSigningDomain("customer.test", AllDomainsFilter(), former)
}

func TestSigningPrefersClosestThenOldestDomain(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	shared := []string{"customer.test", "b.customer.test", "a.b.customer.test", "x.a.b.customer.test"}
	apex := f.addVerifiedDomain(1, "customer.test", "acme", "customer.test",
		append(shared, "y.customer.test", "c.a.b.customer.test")...)
	near := f.addVerifiedDomain(2, "a.b.customer.test", "zeta", "customer.test",
		append(shared, "c.a.b.customer.test")...)
	below := f.addVerifiedDomain(3, "x.a.b.customer.test", "acme", "customer.test", shared...)
	for from, want := range map[string]ID{
		"customer.test": apex, "y.customer.test": apex, "a.b.customer.test": near, "c.a.b.customer.test": near,
		"x.a.b.customer.test": below, "b.customer.test": apex, // both are one label away
	} {
		f.checkSigningDomain(from, AllDomainsFilter(), want)
	}
	f.mustApply(accounts.AddTenant{ID: "third"})
	f.addVerifiedDomain(4, "customer.test", "third", "customer.test")
	f.checkSigningDomain("customer.test", AllDomainsFilter(), apex)
}

func TestLostDomainStopsSigning(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	old := f.addVerifiedDomain(1, "customer.test", "acme", "customer.test")
	other := f.addVerifiedDomain(2, "send.customer.test", "acme", "customer.test", "customer.test")
	dnsCheck := f.newDNSCheck(old, health.Bad)
	dnsCheck.Check.PointsToOtherTenant = true
	f.mustApply(dnsCheck)
	f.checkSigningDomain("customer.test", TenantDomainFilter("acme"), other)
	f.mustApply(f.newDNSCheck(other, health.Bad))
	f.checkSigningDomain("customer.test", TenantDomainFilter("acme"), other)
	f.advanceClock(health.LostAfter)
	f.mustApply(f.newDNSCheck(other, health.Bad))
	f.checkUnsigned("customer.test", TenantDomainFilter("acme"), UnsignedAwaitingRecords)
}

// One unanswered query in the check that finds a lost domain must not release its queue unsigned.
func TestMailWaitsWhileScopeIsUnknown(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	id := f.addVerifiedDomain(1, "send.shop.test", "acme", "shop.test", "shop.test")
	f.mustApply(f.newDNSCheck(id, health.Bad))
	f.advanceClock(health.LostAfter)
	f.mustApply(f.newDNSCheck(id, health.Bad))
	f.checkUnsigned("shop.test", AllDomainsFilter(), UnsignedAwaitingRecords)
	found := f.newDNSCheck(id)
	found.Check.SigningScopeLabelCount = 0
	f.mustApply(found)
	f.checkUnsigned("shop.test", AllDomainsFilter(), UnsignedAwaitingRecords)
	f.checkInvariants()
	found.Check.SigningScopeLabelCount = 3 // the records are in a zone of their own
	f.mustApply(found)
	f.checkUnsigned("shop.test", AllDomainsFilter(), UnsignedNoDomain)
}

// Cleaning up after an abuser must not let its mail out.
func TestSuspendedTenantStaysStoppedWhenDeleted(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	id := f.addVerifiedDomain(1, "send.shop.test", "acme", "shop.test", "shop.test")
	f.mustApply(accounts.PatchTenant{ID: "acme", Suspended: new(true)})
	f.mustApply(DeleteDomain{ID: id})
	for _, s := range []DomainFilter{AllDomainsFilter(), TenantDomainFilter("acme")} {
		f.checkUnsigned("shop.test", s, UnsignedSuspended)
		f.checkUnsigned("send.shop.test", s, UnsignedSuspended)
		f.checkUnsigned("x.send.shop.test", s, UnsignedAwaitingRecords)
	}
	other := f.addVerifiedDomain(2, "shop.test", "zeta", "shop.test")
	f.checkSigningDomain("shop.test", AllDomainsFilter(), other)

	f.entryTemplate.Reason = "abuse"
	f.mustApply(DeleteDomain{ID: id, Immediate: true})
	f.mustApply(accounts.DeleteTenant{ID: "acme"})
	if got := f.st.Sending().CheckAlignment("acme", newDMARCIdentifiers(mustName("unknown.test"), "")); got != AlignmentSuspended {
		t.Errorf("CheckAlignment for a deleted tenant = %d, want AlignmentSuspended", got)
	}
}

// The customer of a suspended tenant may come back under another, in any of these ways.
func TestDepartedTenantRejectsNoSuccessorsMail(t *testing.T) {
	const from = "news.shop.test"
	for _, c := range []struct {
		name    string
		mode    zone.Mode
		isOlder bool
		want    UnsignedReason
	}{
		{from, zone.ModeCNAME, false, UnsignedAwaitingRecords},
		{from, zone.ModeCNAME, true, UnsignedAwaitingRecords},
		{"send." + from, zone.ModeDelegated, false, UnsignedAwaitingRecords},
		{"mail." + from, zone.ModeCNAME, true, UnsignedAwaitingRecords},
		{"shop.test", zone.ModeCNAME, false, UnsignedAwaitingRecords},
		{"shop.test", zone.ModeCNAME, true, UnsignedSuspended},
		{"other.shop.test", zone.ModeCNAME, false, UnsignedSuspended},
	} {
		t.Run(fmt.Sprint(c.name, " older=", c.isOlder), func(t *testing.T) {
			f := newFixtureRequiringVerification(t)
			add := newAddDomain(testID(2), c.name, c.mode, "zeta")
			if c.isOlder {
				f.mustApply(add)
			}
			f.mustApply(DeleteDomain{ID: f.addVerifiedDomain(1, from, "acme", "shop.test")})
			f.checkUnsigned(from, AllDomainsFilter(), UnsignedAwaitingRecords) // perhaps a mistake
			f.mustApply(accounts.PatchTenant{ID: "acme", Suspended: new(true)})
			if !c.isOlder {
				f.checkUnsigned(from, AllDomainsFilter(), UnsignedSuspended)
				f.mustApply(add)
			}
			f.checkUnsigned(from, AllDomainsFilter(), c.want)
			f.checkUnsigned(from, TenantDomainFilter("acme"), UnsignedSuspended)
			f.mustApply(accounts.PatchTenant{ID: "zeta", Suspended: new(true)})
			f.checkUnsigned(from, AllDomainsFilter(), UnsignedSuspended)
		})
	}
}

func TestOnlyPlatformSignsUnlistedNamesAtVersion6(t *testing.T) {
	f := newFixtureAt(t, 6)
	f.mustApply(SetSettings{Settings: Settings{ClusterID: "test", Brand: "acme"}})
	own := f.addVerifiedDomain(1, "mail.platform.test", "zeta", "platform.test")
	customer := f.addVerifiedDomain(2, "send.a.mail.platform.test", "acme", "platform.test", "a.mail.platform.test")
	f.checkUnsigned("b.mail.platform.test", AllDomainsFilter(), UnsignedNotListed)
	spec := testPoolSpec()
	spec.Fallback = platform.Fallback{LocalPart: "via-{tenant}", Domain: mustName("mail.platform.test"), Owner: "zeta"}
	f.mustApply(platform.PutPool{ID: "default", Spec: spec})
	f.mustApply(newAddDomain(testID(3), "b.mail.platform.test", zone.ModeCNAME, "acme"))
	f.checkSigningDomain("b.mail.platform.test", AllDomainsFilter(), own)
	f.checkSigningDomain("b.mail.platform.test", TenantDomainFilter("zeta"), own)
	f.checkSigningDomain("b.mail.platform.test", TenantDomainFilter("acme"), ID{})
	f.checkUnsigned("platform.test", AllDomainsFilter(), UnsignedNotListed)
	for _, c := range []Command{accounts.PatchTenant{ID: "acme", Suspended: new(true)}, DeleteDomain{ID: customer}} {
		f.mustApply(c)
		for _, from := range []string{"a", "send.a", "x.send.a"} {
			f.checkSigningDomain(from+".mail.platform.test", AllDomainsFilter(), ID{})
		}
	}
}

// No sequence of listings and changes of mode gives an application a name above its domain, other than
// X for a delegated send.X.
func TestOnlyAdminListsNamesAbove(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	app, id := f.addToken("app", accounts.AccessToken{Role: accounts.RoleApp}), testID(1)
	names := []string{"corp.test", "send.corp.test", "send.send.corp.test", "promo.corp.test", "send.promo.corp.test"}
	seen, numAbove := map[string]bool{}, 0
	var visit func(State, Command)
	visit = func(st State, c Command) {
		st, _, _ = st.Apply(st.Index()+1, []Entry{{At: f.now, Actor: app, ActorKind: ActorToken, Command: c}})
		d, _ := st.Domain(id)
		key := fmt.Sprint(d.Name, " ", d.Mode, slices.Sorted(slices.Values(d.FromNames)))
		if seen[key] {
			return
		}
		seen[key] = true
		for _, from := range d.FromNames {
			if from.In(d.Name) {
				continue
			}
			numAbove++
			if d.Mode != zone.ModeDelegated || d.Name.Host() != "send."+from.Host() {
				t.Errorf("after %T, the application has the domain %s", c, key)
			}
		}
		visit(st, ChangeMode{id, zone.ModeCNAME})
		visit(st, ChangeMode{id, zone.ModeDelegated})
		for _, from := range names {
			visit(st, SetFromNames{id, append(slices.Clone(d.FromNames), mustName(from))})
		}
	}
	for _, n := range names {
		add := newAddDomain(id, n, zone.ModeCNAME, "acme")
		add.Keys = nil
		visit(f.st, add)
	}
	if numAbove == 0 {
		t.Error("the application could never list X for a delegated send.X")
	}
}

func TestClaimHasNoSPFUnlessImported(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	claim, imported := testID(1), newAddDomain(testID(2), "old.test", zone.ModeCNAME, "acme")
	imported.Imported = true
	f.mustApply(newAddDomain(claim, "new.test", zone.ModeCNAME, "acme"))
	f.mustApply(f.newDNSCheck(claim, health.Bad, health.Bad, health.Bad, health.Good, health.Bad)) // only bounces
	f.mustApply(imported)
	check := func(when string, id ID, hasSPF bool) {
		t.Helper()
		d := f.domain(id)
		set, _ := f.servedRRset(id, d.Targets.Bounce.Name.Host(), dnsdata.TypeTXT)
		if len(set.Data) != 1 || (set.TTL == 0) == hasSPF || (string(set.Data[0][1:]) == "v=spf1 ?all") == hasSPF {
			t.Errorf("%s: %s has %q with TTL %d, want the pool's record: %t", when, d.Name, set.Data, set.TTL, hasSPF)
		}
		if got := f.st.Sending().CheckAlignment("zeta", newDMARCIdentifiers(d.Name, "")); (got == AlignmentForeignFrom) != hasSPF {
			t.Errorf("%s: another login gets %d for %s, want a refusal: %t", when, got, d.Name, hasSPF)
		}
		f.checkInvariants()
	}
	check("added", claim, false)
	check("imported", imported.ID, true)
	f.mustApply(DeleteDomain{ID: claim})
	check("deleted", claim, false)
	f.mustApply(RestoreDomain{ID: claim})
	f.mustApply(f.newDNSCheck(claim))
	check("verified", claim, true)
	f.mustApply(DeleteDomain{ID: claim})
	check("verified and deleted", claim, true)
}

func TestDomainAndTombstoneLimits(t *testing.T) {
	for _, c := range []struct {
		domains, tombstones int
		wantText            string
	}{
		{0, 0, ""}, {maxDomains - 1, 0, ""}, {maxDomains, 0, "at most 20000000"},
		{1000, maxTombstones - 1001, ""}, {1000, maxTombstones - 1000, "plus deleted"},
	} {
		switch r := checkClusterDomainLimits(c.domains, c.tombstones); {
		case r == nil && c.wantText != "", r != nil && (c.wantText == "" || !strings.Contains(r.Message, c.wantText)):
			t.Errorf("checkClusterDomainLimits(%d, %d) = %v, want a rejection containing %q (none if empty)",
				c.domains, c.tombstones, r, c.wantText)
		}
	}
	f := newFixture(t)
	for i := range uint64(3) {
		f.mustApply(newAddDomain(testID(i+1), "customer.test", zone.ModeCNAME, "acme"))
		f.entryTemplate.Reason = "churn"
		f.mustApply(DeleteDomain{ID: testID(i + 1), Immediate: true})
	}
	if n := f.st.tombstones.ids.Len(); n != 3 {
		t.Errorf("got %d tombstones, want 3", n)
	}
}
