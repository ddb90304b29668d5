package state

import (
	"testing"

	"authd/cluster/state/apply"
	"authd/zone"
)

// newFixtureWithDeletingDomain returns a fixture with one verified domain that is scheduled for
// deletion.
func newFixtureWithDeletingDomain(t *testing.T) *fixture {
	t.Helper()
	f := newFixture(t)
	f.addDelegatedDomain(1, "send.customer.test", "acme")
	f.mustApply(DeleteDomain{ID: testID(1)})
	return f
}

func TestDeleteDomainIsDelayedAndReversible(t *testing.T) {
	f := newFixture(t)
	f.mustApply(newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme"))
	f.advanceClock(100 * day)
	f.mustApply(DeleteDomain{ID: testID(1)})
	d := f.domain(testID(1))
	if d.State != DomainDeleting || d.DeleteAt != f.now+22*day+1 {
		t.Fatalf("domain after DeleteDomain = %+v, want deleting with DeleteAt at the end of the grace period", d)
	}
	if signer, _ := f.st.SigningDomainFor(mustName("send.customer.test"), AllDomainsFilter()); signer != nil {
		t.Error("domain scheduled for deletion still signs")
	}
	if _, ok := f.servedRRset(testID(1), "bounce.send.customer.test", zone.TypeMX); !ok {
		t.Error("bounce MX of a domain scheduled for deletion is not served")
	}
	if r := f.mustApply(DeleteDomain{ID: testID(1)}); r.Changed {
		t.Error("repeated DeleteDomain: Changed = true, want false")
	}
	f.mustApply(AdvanceDomain{ID: testID(1)})
	f.advanceClock(3 * day)
	f.mustApply(RestoreDomain{ID: testID(1)})
	d = f.domain(testID(1))
	if d.State != DomainVerified || d.VerifiedAt != startTime || d.DeleteAt != 0 || d.DeletingSince != 0 {
		t.Fatalf("restored domain = %+v, want verified as before with no deletion times", d)
	}
	f.signingKey(testID(1))
	if r := f.mustApply(RestoreDomain{ID: testID(1)}); r.Changed {
		t.Error("repeated RestoreDomain: Changed = true, want false")
	}
}

func TestExpiredDomainLeavesTombstone(t *testing.T) {
	f := newFixtureWithDeletingDomain(t)
	f.runFor(23 * day)
	if _, ok := f.st.Domain(testID(1)); ok || !f.st.IsTombstoned(testID(1)) || len(f.st.DomainsNamed(mustName("send.customer.test"))) != 0 {
		t.Fatal("expired domain still exists or has no tombstone")
	}
	f.mustReject(newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme"), apply.KindConflict, "token", "cannot be reused")
	f.mustReject(RestoreDomain{ID: testID(1)}, apply.KindNotFound, "domain", "permanently deleted")
	if r := f.mustApply(AdvanceDomain{ID: testID(1)}); r.Changed {
		t.Error("repeated AdvanceDomain: Changed = true, want false")
	}
	if tasks := dueTasks(f.st, f.now+1000*day); len(tasks) != 0 {
		t.Errorf("due tasks = %v, want none", tasks)
	}
	f.mustApply(newAddDomain(testID(2), "send.customer.test", zone.ModeDelegated, "zeta"))
}

func TestPendingDomainExpires(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	f.mustApply(newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme"))
	f.advanceClock(14*day - 1)
	f.mustApply(AdvanceDomain{ID: testID(1)})
	f.advanceClock(1)
	tasks := dueTasks(f.st, f.now)
	if len(tasks) != 1 || tasks[0].Domain.ID != testID(1) {
		t.Fatalf("due tasks = %+v, want only the domain's expiry", tasks)
	}
	f.mustApply(AdvanceDomain{ID: testID(1)})
	if _, ok := f.st.Domain(testID(1)); ok || f.st.IsTombstoned(testID(1)) {
		t.Error("expired pending domain still exists or left a tombstone")
	}
	if r := f.mustApply(AdvanceDomain{ID: testID(1)}); r.Changed {
		t.Error("repeated AdvanceDomain: Changed = true, want false")
	}
}

func TestImmediateDeletionRequiresReason(t *testing.T) {
	f := newFixture(t)
	f.mustApply(newAddDomain(testID(1), "customer.test", zone.ModeCNAME, "acme"))
	f.mustReject(DeleteDomain{ID: testID(1), Immediate: true}, apply.KindInvalid, "reason")
	f.entryTemplate.Reason = "fraud"
	f.mustApply(DeleteDomain{ID: testID(1), Immediate: true})
	if r := f.mustApply(DeleteDomain{ID: testID(1), Immediate: true}); r.Changed {
		t.Error("repeated DeleteDomain: Changed = true, want false")
	}
	f.mustReject(DeleteDomain{ID: testID(7)}, apply.KindNotFound, "domain", testID(7).String())
}
