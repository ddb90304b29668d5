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

func TestKeyStoreLeakReplacesActiveAndStandbyKeys(t *testing.T) {
	f := newFixtureWithDomains(t, 6)
	f.mustApply(newStartRotation(RotationSpec{Scope: RotationScope{Pool: "default"}, Emergency: true, KeyStoreCompromised: true, OldKeyAction: keys.ActionRevoke, Total: 6}))
	r := f.advanceDueRotations()
	if r.State != RotationRunning || r.Waiting != 6 || r.Switched != 0 {
		t.Fatalf("rotation = %+v, want running with Waiting 6, Switched 0", r)
	}
	for d := range f.st.Domains(ID{}) {
		if f.keyStage(d.ID, 1) != keys.Active || f.keyStage(d.ID, 2) != keys.Revoked || r.Outcome(d) != RotationOutcomeWaiting {
			t.Fatalf("%s: key stages = %s, %s; want active, revoked and the outcome waiting", d.Name.Host(), f.keyStage(d.ID, 1), f.keyStage(d.ID, 2))
		}
	}
	f.applyDueStepsInOneBatch() // publishes new keys
	f.applyDueStepsInOneBatch() // confirms them
	r = f.bulkRotation()
	if r.Waiting != 6 {
		t.Fatalf("rotation after confirmation = %+v, want Waiting 6", r)
	}
	f.advanceClock(keys.UniqueSelectorPublishInterval + 1)
	f.applyDueStepsInOneBatch()
	r = f.bulkRotation()
	if r.Switched != 3 {
		// Only the domains with unique selectors are ready.
		t.Fatalf("rotation after the publish interval = %+v, want Switched 3", r)
	}
	f.advanceClock(2 * 3600)
	f.refillStandbyKeys()
	f.advanceClock(3 * 3600)
	f.refillStandbyKeys()
	r = f.bulkRotation()
	if r.State != RotationDone || r.Switched != 6 || r.NumWithNewStandby != 6 {
		t.Errorf("rotation = %+v, want done with Switched 6, Refilled 6", r)
	}
	f.mustReject(ControlRotation{testID(99), RotationVerbRollback}, apply.KindConflict, "id", "compromised key store")
	f.checkInvariants()
}

// fakeEd25519Material is like fakeKeyMaterial for an Ed25519 key.
func fakeEd25519Material(id uint32, selector string) keys.Material {
	m := fakeKeyMaterial(id, selector, fmt.Sprintf("E%d", id))
	m.Algorithm = keys.Ed25519
	m.Payload = fmt.Sprintf("v=DKIM1; k=ed25519; p=E%d", id)
	return m
}

// newFixtureWithTwoAlgorithms returns a fixture with a verified domain that has an active key for
// RSA and for Ed25519, and a standby key only for Ed25519.
func newFixtureWithTwoAlgorithms(t *testing.T) *fixture {
	f := newFixture(t)
	spec := testPoolSpec()
	spec.RotationPolicy.Algorithms = []keys.Algorithm{keys.RSA2048, keys.Ed25519}
	f.mustApply(platform.PutPool{ID: "default", Spec: spec})
	c := newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme")
	c.ActiveKeys = append(c.ActiveKeys, fakeEd25519Material(2, "2601-cccccc"))
	c.StandbyKeys = []keys.Material{fakeEd25519Material(3, "2601-dddddd")}
	f.mustApply(c)
	f.verifyDomain(testID(1))
	return f
}

// A manual emergency rotation of one algorithm is not part of the bulk rotation in which the other
// algorithm still waits, so a rollback does not undo it.
func TestSingleAlgorithmEmergencyIndependentOfBulkRotation(t *testing.T) {
	f := newFixtureWithTwoAlgorithms(t)
	step := func(kind keys.StepKind, id uint32) StepKey {
		return StepKey{Domain: testID(1), Step: keys.Step{Kind: kind, Algorithm: keys.Ed25519, KeyID: id}}
	}
	f.mustApply(step(keys.StepConfirm, 3))
	f.mustApply(newStartRotation(RotationSpec{Scope: RotationScope{All: true}, Emergency: true, Total: 1}))
	if r := f.advanceDueRotations(); r.Waiting != 1 || f.keyStage(testID(1), 3) != keys.Active {
		t.Fatalf("rotation = %+v, want Waiting 1 and the Ed25519 key switched", r)
	}
	publish := step(keys.StepPublish, 0)
	m := fakeEd25519Material(4, "2601-eeeeee")
	publish.Material = &m
	f.mustApply(publish)
	f.mustApply(step(keys.StepConfirm, 4))
	f.advanceClock(keys.UniqueSelectorPublishInterval)
	f.mustApply(RotateKeys{Domain: testID(1), To: RotateEmergency, FromSelector: "2601-dddddd", OldKeyAction: keys.ActionRetire})
	if r := f.bulkRotation(); r.Waiting != 1 || f.keyStage(testID(1), 4) != keys.Active {
		t.Fatalf("rotation after the manual emergency = %+v, want Waiting 1 and key 4 active", r)
	}
	f.mustApply(ControlRotation{testID(99), RotationVerbRollback})
	f.advanceDueRotations()
	if ring := f.domain(testID(1)).Ring(); len(ring.PendingSwitch) != 0 || f.keyStage(testID(1), 4) != keys.Active {
		t.Errorf("after the rollback: PendingSwitch = %v, emergency key is %s; want none, active", ring.PendingSwitch, f.keyStage(testID(1), 4))
	}
}

// An emergency for a retired key does not remove the domain from the bulk rotation in which it
// waits for a standby key.
func TestRetiredKeyEmergencyKeepsDomainInBulkRotation(t *testing.T) {
	f := newFixtureWithDomains(t, 1)
	f.mustApply(RotateKeys{Domain: testID(1), To: RotateToNext})
	f.mustApply(newStartRotation(RotationSpec{Scope: RotationScope{All: true}, Emergency: true, Total: 1}))
	if r := f.advanceDueRotations(); r.Waiting != 1 {
		t.Fatalf("rotation = %+v, want Waiting 1", r)
	}
	old, _ := f.domain(testID(1)).Ring().KeyByID(1)
	f.mustApply(RotateKeys{Domain: testID(1), To: RotateEmergency, FromSelector: old.Selector, OldKeyAction: keys.ActionRevoke})
	if r := f.bulkRotation(); r.Waiting != 1 || f.keyStage(testID(1), 1) != keys.Revoked {
		t.Errorf("old key is %s, rotation = %+v; want revoked, Waiting 1", f.keyStage(testID(1), 1), r)
	}
	f.checkInvariants()
}

// An emergency takes a domain over from a planned rotation, and both rotations count it correctly.
func TestEmergencySupersedesPlannedRotation(t *testing.T) {
	f := newFixtureWithDomains(t, 3)
	f.mustApply(newStartRotation(RotationSpec{Scope: RotationScope{All: true}, Total: 3}))
	f.advanceDueRotations()
	second := StartRotation{testID(98), RotationSpec{Scope: RotationScope{Domains: []ID{testID(1)}}, Emergency: true, OldKeyAction: keys.ActionRevoke, Total: 1}}
	f.mustApply(second)
	f.advanceDueRotations()
	planned := f.bulkRotation()
	emergency, _ := f.st.Rotations().Get(testID(98))
	if planned.Waiting != 2 || planned.NumAbandoned != 1 || emergency.Switched != 1 || emergency.State != RotationDone || f.keyStage(testID(1), 1) != keys.Revoked {
		t.Errorf("planned = %+v\nemergency = %+v\nwant Waiting 2, Dropped 1; and done with Switched 1 and the old key revoked", planned, emergency)
	}
	f.checkInvariants()
}

// A drill or a weaker rotation must not replace a pending emergency switch, and rolling it back
// must not cancel that switch.
func TestPendingEmergencyIsNotDowngraded(t *testing.T) {
	for name, spec := range map[string]RotationSpec{
		"a drill":                   {Emergency: true, Drill: true},
		"a planned rotation":        {},
		"an emergency that retires": {Emergency: true},
		"a drill without Emergency": {Drill: true},
	} {
		f := newFixture(t)
		f.mustApply(newAddDomain(testID(1), "one.customer.test", zone.ModeCNAME, "acme")) // its standby key is unconfirmed
		f.mustApply(RotateKeys{Domain: testID(1), To: RotateEmergency, OldKeyAction: keys.ActionRevoke})
		spec.Scope = RotationScope{All: true}
		spec.Total = 1
		f.mustApply(newStartRotation(spec))
		if r := f.advanceDueRotations(); r.Skipped != 1 || r.Waiting != 0 {
			t.Errorf("%s: rotation = %+v, want Skipped 1, Waiting 0", name, r)
		}
		f.mustApply(ControlRotation{testID(99), RotationVerbRollback})
		f.advanceDueRotations()
		f.refillStandbyKeys()
		if stage := f.keyStage(testID(1), 1); stage != keys.Revoked {
			t.Errorf("%s: stage of the leaked key = %s, want revoked", name, stage)
		}
	}
}

// Rolling back a bulk rotation must not cancel a manual emergency rotation that waits for the same
// standby key.
func TestBulkRollbackKeepsManualEmergency(t *testing.T) {
	for _, action := range []keys.OldKeyAction{keys.ActionRetire, keys.ActionRevoke, keys.ActionRevokeAfterSignersSwitch} {
		f := newFixture(t)
		f.mustApply(newAddDomain(testID(1), "one.customer.test", zone.ModeCNAME, "acme"))
		f.mustApply(newStartRotation(RotationSpec{Scope: RotationScope{All: true}, Drill: true, Total: 1}))
		if r := f.advanceDueRotations(); r.Waiting != 1 {
			t.Fatalf("rotation = %+v, want Waiting 1", r)
		}
		f.mustApply(RotateKeys{Domain: testID(1), To: RotateEmergency, OldKeyAction: action})
		f.mustApply(ControlRotation{testID(99), RotationVerbRollback})
		if r := f.advanceDueRotations(); r.State != RotationDone || r.Waiting != 0 || r.NumAbandoned != 1 {
			t.Errorf("%s: rotation after the rollback = %+v, want done with Waiting 0, Dropped 1", action, r)
		}
		if pending := f.domain(testID(1)).Ring().PendingSwitch[keys.RSA2048]; !pending.IsEmergency() || pending.OldKeyAction != action {
			t.Errorf("%s: pending switch = %+v, want the emergency with its action", action, pending)
		}
		f.checkInvariants()
	}
}

// A drill revokes no key, even in CNAME mode, where a real emergency would revoke one to free its
// slot.
func TestBulkDrillRevokesNothing(t *testing.T) {
	f := newFixtureWithDomains(t, 4) // two are in CNAME mode
	f.mustApply(newStartRotation(RotationSpec{Scope: RotationScope{All: true}, Drill: true, Total: 4}))
	f.advanceDueRotations()
	for range 2 {
		f.advanceClock(3 * 3600)
		f.refillStandbyKeys()
	}
	f.mustApply(StartRotation{testID(98), RotationSpec{Scope: RotationScope{All: true}, Drill: true, OldKeyAction: keys.ActionRetire, Total: 4}})
	f.advanceDueRotations()
	r, _ := f.st.Rotations().Get(testID(98))
	if r.Switched != 4 || r.NumRevokedToFreeSlot != 0 {
		t.Errorf("second drill = %+v, want Switched 4, NumRevokedToFreeSlot 0", r)
	}
	for i := range uint64(4) {
		for _, k := range f.domain(testID(i + 1)).Ring().Keys {
			if k.Stage == keys.Revoked {
				t.Errorf("domain %d: drill revoked %s", i+1, k.Selector)
			}
		}
	}
}

// A store leak also affects retired keys. They count toward OldKeysCachedUntil, and not toward
// RevokedForSlot.
func TestKeyStoreLeakCoversRetiredKeys(t *testing.T) {
	policy := testPoolSpec().RotationPolicy
	retireDelay := int64((policy.SignerCacheTTL + policy.RetireInterval) / time.Second)
	for action, exposed := range map[keys.OldKeyAction]int64{keys.ActionRevoke: 0, keys.ActionRevokeAfterSignersSwitch: int64(keys.DefaultPolicy().EmergencyTimeout.Seconds()), keys.ActionRetire: retireDelay - 6*3600} {
		f := newFixtureWithDomains(t, 4)
		f.mustApply(StartRotation{testID(98), RotationSpec{Scope: RotationScope{All: true}, Emergency: true, OldKeyAction: keys.ActionRetire, Total: 4}})
		f.mustApply(AdvanceRotation{testID(98)})
		for range 2 {
			f.advanceClock(3 * 3600)
			f.refillStandbyKeys()
		}
		f.mustApply(newStartRotation(RotationSpec{Scope: RotationScope{All: true}, Emergency: true, KeyStoreCompromised: true, OldKeyAction: action, Total: 4}))
		if r := f.advanceDueRotations(); r.Waiting != 4 || r.NumRevokedToFreeSlot != 0 || r.OldKeysCachedUntil != f.now+exposed+keys.TTLLong {
			t.Errorf("%s: keys are exposed for %d s, want %d with Waiting 4, NumRevokedToFreeSlot 0; rotation = %+v", action, r.OldKeysCachedUntil-keys.TTLLong-f.now, exposed, r)
		}
		for i := range uint64(4) {
			k, _ := f.domain(testID(i + 1)).Ring().KeyByID(1)
			if (k.Stage == keys.Revoked) != (action == keys.ActionRevoke) || (k.RevokeDeadline != 0) != (action == keys.ActionRevokeAfterSignersSwitch) {
				t.Errorf("%s: retired key has stage %s and RevokeDeadline %d, which do not match the action", action, k.Stage, k.RevokeDeadline)
			}
		}
		f.checkInvariants()
	}
}

// A store leak also affects domains that are scheduled for deletion. They get no new key, but their
// keys are still published and would sign again if the domain were restored.
func TestKeyStoreLeakCoversDeletingDomains(t *testing.T) {
	for _, action := range []keys.OldKeyAction{keys.ActionRetire, keys.ActionRevoke, keys.ActionRevokeAfterSignersSwitch} {
		f := newFixtureWithDomains(t, 2)
		f.mustApply(DeleteDomain{ID: testID(1)})
		f.mustApply(newStartRotation(RotationSpec{Scope: RotationScope{All: true}, Emergency: true, KeyStoreCompromised: true, OldKeyAction: action, Total: 2}))
		if r := f.advanceDueRotations(); r.Skipped != 1 || r.Waiting != 1 {
			t.Errorf("%s: rotation = %+v, want Skipped 1, Waiting 1", action, r)
		}
		k, _ := f.domain(testID(1)).Ring().KeyByID(1)
		if (k.Stage == keys.Revoked) != (action == keys.ActionRevoke) || (k.RevokeDeadline != 0) != (action == keys.ActionRevokeAfterSignersSwitch) {
			t.Errorf("%s: key has stage %s and RevokeDeadline %d, which do not match the action", action, k.Stage, k.RevokeDeadline)
		}
		needed := len(f.domain(testID(1)).Ring().AlgorithmsNeedingUndeleteKey([]keys.Algorithm{keys.RSA2048}))
		if (needed == 0) != (action == keys.ActionRetire) {
			t.Errorf("%s: restoring the domain needs %d new keys, want none only if the old key is merely retired", action, needed)
		}
		f.checkInvariants()
	}
}

func TestManualRotationIsAtomicAcrossAlgorithms(t *testing.T) {
	f := newFixtureWithTwoAlgorithms(t)
	f.mustApply(StepKey{Domain: testID(1), Step: keys.Step{Kind: keys.StepConfirm, Algorithm: keys.Ed25519, KeyID: 3}})
	f.mustReject(RotateKeys{Domain: testID(1), To: RotateToNext}, apply.KindTooEarly, "key", "not published")
	if stage := f.keyStage(testID(1), 3); stage != keys.Standby {
		t.Errorf("stage of the Ed25519 key after the rejected rotation = %s, want standby", stage)
	}
	r := f.mustApply(RotateKeys{Domain: testID(1), To: RotateToNext, FromSelector: "2601-cccccc"})
	if len(r.ReplacedKeys) != 1 || r.ReplacedKeys[0].Algorithm != keys.Ed25519 || r.ReplacedKeys[0].KeyID != 2 || f.keyStage(testID(1), 3) != keys.Active {
		t.Errorf("result = %+v, want only Ed25519 key 2 replaced, by key 3", r)
	}
	if repeated := f.mustApply(RotateKeys{Domain: testID(1), To: RotateToNext, FromSelector: "2601-cccccc"}); repeated.Changed {
		t.Error("repeated RotateKeys rotated again")
	}
	f.mustApply(RotateKeys{Domain: testID(1), To: RotateToPrevious}) // RSA has no previous key
	if stage := f.keyStage(testID(1), 2); stage != keys.Active {
		t.Errorf("stage of the first Ed25519 key after the rollback = %s, want active", stage)
	}
	f.mustReject(RotateKeys{Domain: testID(1), To: RotateToPrevious}, apply.KindConflict, "domain", "cannot be rolled back")
	f.checkInvariants()
}
