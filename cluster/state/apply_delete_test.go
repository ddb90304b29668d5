package state

import (
	"fmt"
	"testing"
	"time"

	"authd/cluster/state/apply"
	"authd/cluster/state/platform"
	"authd/keys"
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
	before := f.domain(testID(1))
	f.advanceClock(100 * day)
	f.mustApply(DeleteDomain{ID: testID(1)})
	d := f.domain(testID(1))
	if d.State != DomainDeleting || d.DeleteAt != f.now+domainDeletionDelay {
		t.Fatalf("domain after DeleteDomain = %+v, want deleting with DeleteAt at the end of the grace period", d)
	}
	if int32(d.Serial-before.Serial) <= 0 {
		t.Errorf("serial went from %d to %d, want an increase", before.Serial, d.Serial)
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
	f.mustReject(ExpireDomain{testID(1)}, apply.KindTooEarly, "domain")
	f.advanceClock(3 * day)
	f.mustApply(RestoreDomain{ID: testID(1)})
	d = f.domain(testID(1))
	if d.State != DomainVerified || d.VerifiedAt != startTime || d.DeleteAt != 0 || d.DeletingSince != 0 {
		t.Fatalf("restored domain = %+v, want verified as before with no deletion times", d)
	}
	if k, ok := d.Ring().ActiveKey(keys.RSA2048); !ok || k.Selector != "2601-aaaaaa" {
		t.Errorf("active selector after the restore = %v, want 2601-aaaaaa", k.Selector)
	}
	if r := f.mustApply(RestoreDomain{ID: testID(1)}); r.Changed {
		t.Error("repeated RestoreDomain: Changed = true, want false")
	}
	f.mustReject(ExpireDomain{testID(1)}, apply.KindStale, "domain")
}

func TestRestoreDomainAfterRevocationNeedsNewKey(t *testing.T) {
	f := newFixture(t)
	short := testPoolSpec()
	short.RotationPolicy.MinRetireInterval = 7 * 24 * time.Hour
	short.RotationPolicy.RetireInterval = 7 * 24 * time.Hour
	f.mustApply(platform.PutPool{ID: "default", Spec: short})
	f.addDelegatedDomain(1, "send.customer.test", "acme")
	f.mustApply(DeleteDomain{ID: testID(1)})
	f.advanceClock(9 * day)
	f.runDueTasks()
	f.mustReject(RestoreDomain{ID: testID(1)}, apply.KindInvalid, "keys", "rsa2048")
	m := fakeKeyMaterial(3, "2601-cccccc", "CCCC")
	f.mustApply(RestoreDomain{ID: testID(1), ActiveKeys: []keys.Material{m}})
	if k, ok := f.domain(testID(1)).Ring().ActiveKey(keys.RSA2048); !ok || k.Payload != m.Payload {
		t.Errorf("active key = %+v, want the key from RestoreDomain", k)
	}
}

func TestExpiredDomainLeavesTombstone(t *testing.T) {
	f := newFixtureWithDeletingDomain(t)
	f.advanceClock(domainDeletionDelay)
	f.runDueTasks()
	if _, ok := f.st.Domain(testID(1)); ok || !f.st.IsTombstoned(testID(1)) || len(f.st.DomainsNamed(mustName("send.customer.test"))) != 0 {
		t.Fatal("expired domain still exists or has no tombstone")
	}
	f.mustReject(newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme"), apply.KindConflict, "token", "cannot be reused")
	f.mustReject(RestoreDomain{ID: testID(1)}, apply.KindNotFound, "domain", "permanently deleted")
	if r := f.mustApply(ExpireDomain{testID(1)}); r.Changed {
		t.Error("repeated ExpireDomain: Changed = true, want false")
	}
	if tasks := f.st.Due(10, f.now+1000*day); len(tasks) != 0 {
		t.Errorf("due tasks = %v, want none", tasks)
	}
	f.mustApply(newAddDomain(testID(2), "send.customer.test", zone.ModeDelegated, "zeta"))
}

func TestPendingDomainExpires(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	f.mustApply(newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme"))
	f.advanceClock(14*day - 1)
	f.mustReject(ExpireDomain{testID(1)}, apply.KindTooEarly, "domain")
	f.advanceClock(1)
	tasks := f.st.Due(10, f.now)
	if len(tasks) != 1 || !tasks[0].IsDomainExpiry || tasks[0].Domain != testID(1) {
		t.Fatalf("due tasks = %+v, want only the domain's expiry", tasks)
	}
	f.mustApply(ExpireDomain{testID(1)})
	if _, ok := f.st.Domain(testID(1)); ok || f.st.IsTombstoned(testID(1)) {
		t.Error("expired pending domain still exists or left a tombstone")
	}
	if r := f.mustApply(ExpireDomain{testID(1)}); r.Changed {
		t.Error("repeated ExpireDomain: Changed = true, want false")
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

// A domain that is scheduled for deletion expires on time even if its keys have later steps, but
// never while its last signatures must still verify.
func TestDeletingDomainExpiresOnSchedule(t *testing.T) {
	f := newFixture(t)
	slow := testPoolSpec()
	slow.RotationPolicy.SignerCacheTTL = 7 * 24 * time.Hour
	slow.RotationPolicy.MinRetireInterval = 20 * 24 * time.Hour
	slow.RotationPolicy.RetireInterval = 21 * 24 * time.Hour
	f.mustApply(platform.PutPool{ID: "slow", Spec: slow})
	for n, pool := range []string{"default", "slow"} {
		c := newAddDomain(testID(uint64(n+1)), fmt.Sprintf("send.customer%d.example", n+1), zone.ModeDelegated, "acme")
		c.Pool = pool
		f.mustApply(c)
		f.mustApply(DeleteDomain{ID: c.ID})
	}
	deletedAt := f.now
	first := f.domain(testID(1)).DeleteAt
	second := f.domain(testID(2)).DeleteAt
	if first != deletedAt+domainDeletionDelay || second != deletedAt+27*day {
		t.Errorf("DeleteAt is %d s and %d s after the deletion, want %d and %d", first-deletedAt, second-deletedAt, domainDeletionDelay, 27*day)
	}
	f.now = deletedAt + domainDeletionDelay - 1
	f.runDueTasks() // revokes the key, whose removal would be due a month later
	f.mustReject(ExpireDomain{testID(1)}, apply.KindTooEarly, "domain")
	f.advanceClock(1)
	f.runDueTasks()
	if _, ok := f.st.Domain(testID(1)); ok {
		t.Error("first domain still exists after its DeleteAt")
	}
	f.now = deletedAt + 27*day
	f.runDueTasks()
	if _, ok := f.st.Domain(testID(2)); ok {
		t.Error("second domain still exists after its DeleteAt")
	}
}
