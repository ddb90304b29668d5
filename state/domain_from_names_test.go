package state

import (
	"fmt"
	"slices"
	"testing"

	"authd/state/accounts"
	"authd/state/apply"
	"authd/state/health"
	"authd/state/platform"
	"authd/zone"
)

// withFromNameResult returns c with another result for From name i.
func withFromNameResult(c RecordDNSCheck, i int, result health.Result) RecordDNSCheck {
	isName := func(f health.Finding) bool { return f.Subject == health.FromName(i) }
	found := &c.Check.Findings[slices.IndexFunc(c.Check.Findings, isName)]
	if found.Result = result; result != health.Good {
		found.Advice.Code = "dmarc-strict-alignment"
	}
	return c
}

func TestWildcardYieldsOnlyToOtherDomains(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	desk := f.addVerifiedDomain(1, "mail.desk.test", "zeta", "desk.test", "*.desk.test", "eu.mail.desk.test")
	vip := f.addVerifiedDomain(2, "send.vip.desk.test", "acme", "desk.test", "vip.desk.test")
	f.mustApply(newAddDomain(testID(3), "claimed.desk.test", zone.ModeCNAME, "acme"))
	lost := f.newDNSCheck(vip, health.Bad)
	lost.Check.PointsToOtherTenant = true
	for _, c := range []Command{Reschedule{}, accounts.PatchTenant{ID: "acme", Suspended: new(true)}, lost, DeleteDomain{ID: vip}} {
		f.mustApply(c)
		for _, label := range []string{"a", "b.a", "a.eu.mail", "a.mail", "claimed"} {
			f.checkSigningDomain(label+".desk.test", AllDomainsFilter(), desk)
			f.checkSigningDomain(label+".desk.test", TenantDomainFilter("acme"), ID{})
		}
		for _, from := range []string{"desk.test", "vip.desk.test", "a.vip.desk.test", "a.send.vip.desk.test"} {
			f.checkSigningDomain(from, TenantDomainFilter("zeta"), ID{})
		}
		f.checkInvariants()
	}
	f.entryTemplate.Reason = "the customer has left"
	f.mustApply(DeleteDomain{ID: vip, Immediate: true})
	f.checkSigningDomain("vip.desk.test", AllDomainsFilter(), desk)
}

// The holder of a wildcard is no parent of most of its names, but their mail must wait for it too.
func TestMailWaitsForHolderOfWildcard(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	id := f.addVerifiedDomain(1, "mail.corp.test", "acme", "corp.test", "*.corp.test")
	mail := newDMARCIdentifiers(mustName("app1.corp.test"), mustName("app2.corp.test"))
	checkLogin := func(tenant string, want AlignmentResult) {
		t.Helper()
		if got := f.st.Sending().CheckAlignment(tenant, mail); got != want {
			t.Errorf("CheckAlignment(%s, %+v) = %d, want %d", tenant, mail, got, want)
		}
	}
	checkLogin("acme", AlignmentOwnFrom)
	checkLogin("zeta", AlignmentForeignFrom)
	mail.MailFrom = mail.From

	f.mustApply(f.newDNSCheck(id, health.Bad))
	f.advanceClock(health.LostAfter)
	f.mustApply(f.newDNSCheck(id, health.Bad))
	f.checkUnsigned("app1.corp.test", AllDomainsFilter(), UnsignedAwaitingRecords)
	checkLogin("acme", AlignmentAwaitedFrom)

	found := f.newDNSCheck(id)
	found.Check.SigningScopeLabelCount = 0
	f.mustApply(found)
	if c := f.st.Sending().ChooseDomain(mail.From, AllDomainsFilter()); c.Signer != nil || c.Awaited == nil {
		t.Errorf("without a scope, %s signs and %s is awaited; want to wait", idOrNone(c.Signer), idOrNone(c.Awaited))
	}
	found.Check.SigningScopeLabelCount = 3 // The records are in a zone of their own.
	f.mustApply(found)
	f.checkUnsigned("app1.corp.test", AllDomainsFilter(), UnsignedNoDomain)
}

func TestFallbackAddressBelowWildcard(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	id := f.addVerifiedDomain(1, "desk.test", "zeta", "desk.test", "*.desk.test")
	spec := testPoolSpec()
	spec.Fallback = platform.Fallback{LocalPart: "via-{tenant}", Domain: mustName("via.desk.test"), Owner: "zeta"}
	f.mustApply(platform.PutPool{ID: "default", Spec: spec})
	got := f.st.Sending().Decide(SendQuery{"acme", mustName("shop.test")}, f.now)
	if got.Action != ActionFallback || got.Route.Signer.ID != id {
		t.Errorf("Decide(shop.test) = %s with %s, want fallback with %s", got.Action, idOrNone(got.Route.Signer), id)
	}
}

func TestOnlyAdminAddsWildcard(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	id := f.addVerifiedDomain(1, "mail.desk.test", "acme", "desk.test", "*.mail.desk.test")
	f.mustReject(newSetFromNames(id, "*.other.desk.test"), apply.KindInvalid, "from_domains", "cannot sign for")
	f.mustReject(newSetFromNames(id, "*.test"), apply.KindInvalid, "from_domains")
	f.mustReject(newSetFromNames(id, "*.*.desk.test"), apply.KindInvalid, "from_domains")
	f.entryTemplate = Entry{Actor: f.addToken("app", accounts.AccessToken{Role: accounts.RoleApp}), ActorKind: ActorToken}
	for _, wildcard := range []string{"*.desk.test", "*.a.mail.desk.test"} {
		f.mustReject(newSetFromNames(id, wildcard), apply.KindForbidden, "from_domains", "only an admin")
	}
	f.mustApply(newSetFromNames(id, "a.mail.desk.test", "*.mail.desk.test")) // It may keep one.
}

// Each position in the longest list has its own finding, which moves with its name.
func TestFindingsOfTenNamesAndTenWildcards(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	var names []string
	for i := range maxExactFromNames {
		names = append(names, fmt.Sprintf("n%d.send.desk.test", i), fmt.Sprintf("*.w%d.send.desk.test", i))
	}
	id := f.addDelegatedDomain(1, "send.desk.test", "acme")
	f.mustReject(newSetFromNames(id, append(names, "desk.test")...), apply.KindInvalid, "from_domains", "11 names")
	f.mustReject(newSetFromNames(id, append(names, "*.desk.test")...), apply.KindInvalid, "from_domains", "11 wildcards")
	f.mustApply(newSetFromNames(id, names...))
	f.verifyDomain(id)
	for i := range names {
		broken := f.domain(id).FromNames[i]
		f.mustApply(withFromNameResult(f.newDNSCheck(id), i, health.Bad))
		slices.Reverse(names)
		f.mustApply(newSetFromNames(id, names...))
		for _, n := range f.domain(id).FromNames {
			from := n
			if n.IsWildcard() {
				from = mustName("a." + n.Parent().Host())
			}
			if got := f.st.Sending().Decide(SendQuery{"acme", from}, f.now); (got.Action == ActionSend) == (n == broken) {
				t.Errorf("with %s broken, Decide(%s) = %s (%s)", broken, from, got.Action, got.Problem.Code)
			}
		}
	}
	f.checkInvariants()
}
