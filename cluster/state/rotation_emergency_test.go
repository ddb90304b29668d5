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

func TestStoreLeakedForAFleetReplacesActiveKeysFirstThenStandbys(t *testing.T) {
	w := manyOf(t, 6)
	w.must(start1(RotationSpec{Scope: RotationScope{Pool: "default"}, Emergency: true, StoreCompromised: true, OldKeyAction: keys.ActionRevoke, Total: 6}))
	r := w.advance()
	if r.State != RotationRunning || r.Waiting != 6 || r.Switched != 0 {
		t.Fatalf("%+v", r)
	}
	for d := range w.m.Domains(ID{}) {
		if w.stageOf(d.ID, 1) != keys.Active || w.stageOf(d.ID, 2) != keys.Revoked || r.Outcome(d) != OutcomeWaiting {
			t.Fatalf("%s: %s and %s", d.Name.Host(), w.stageOf(d.ID, 1), w.stageOf(d.ID, 2))
		}
	}
	w.dueAll() // keys are made
	w.dueAll() // and confirmed
	if r = w.rotation(); r.Waiting != 6 {
		t.Fatalf("%+v", r)
	}
	w.later(keys.UniquePublishInterval + 1)
	w.dueAll()
	if r = w.rotation(); r.Switched != 3 { // the minted ones
		t.Fatalf("%+v", r)
	}
	w.later(2 * 3600)
	w.refill()
	w.later(3 * 3600)
	w.refill()
	if r = w.rotation(); r.State != RotationDone || r.Switched != 6 || r.Refilled != 6 {
		t.Errorf("%+v", r)
	}
	w.refuse(ControlRotation{tok(99), VerbRollback}, apply.KindConflict, "id", "leaked store")
	w.checkIndexes()
}

// edKey is material of an Ed25519 key.
func edKey(id uint32, selector string) keys.Material {
	m := material(id, selector, fmt.Sprintf("E%d", id))
	m.Algorithm, m.Payload = keys.Ed25519, fmt.Sprintf("v=DKIM1; k=ed25519; p=E%d", id)
	return m
}

// twoAlgorithms has a verified domain with an active key of each algorithm, and a standby of Ed25519 alone.
func twoAlgorithms(t *testing.T) *world {
	w := newWorld(t)
	two := spec()
	two.Policy.Algorithms = []keys.Algorithm{keys.RSA2048, keys.Ed25519}
	w.must(platform.PutPool{ID: "default", Spec: two})
	c := domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme")
	c.Active = append(c.Active, edKey(2, "2601-cccccc"))
	c.Standby = []keys.Material{edKey(3, "2601-dddddd")}
	w.must(c)
	w.prove(tok(1))
	return w
}

// TestEmergencyOfOneAlgorithmIsNoPartOfTheRotationThatTheOtherWaitsIn.
func TestEmergencyOfOneAlgorithmIsNoPartOfTheRotationThatTheOtherWaitsIn(t *testing.T) {
	w := twoAlgorithms(t)
	step := func(kind keys.StepKind, id uint32) StepKey {
		return StepKey{Domain: tok(1), Step: keys.Step{Kind: kind, Algorithm: keys.Ed25519, KeyID: id}}
	}
	w.must(step(keys.StepConfirm, 3))
	w.must(start1(RotationSpec{Scope: RotationScope{All: true}, Emergency: true, Total: 1}))
	if r := w.advance(); r.Waiting != 1 || w.stageOf(tok(1), 3) != keys.Active {
		t.Fatalf("%+v", r)
	}
	publish, m := step(keys.StepPublish, 0), edKey(4, "2601-eeeeee")
	publish.Material = &m
	w.must(publish)
	w.must(step(keys.StepConfirm, 4))
	w.later(keys.UniquePublishInterval)
	w.must(RotateKeys{Domain: tok(1), To: RotateEmergency, FromSelector: "2601-dddddd", OldKeyAction: keys.ActionRetire})
	if r := w.rotation(); r.Waiting != 1 || w.stageOf(tok(1), 4) != keys.Active {
		t.Fatalf("the other algorithm left the rotation: %+v", r)
	}
	w.must(ControlRotation{tok(99), VerbRollback})
	w.advance()
	if ring := w.domain(tok(1)).Ring(); len(ring.PendingSwitch) != 0 || w.stageOf(tok(1), 4) != keys.Active {
		t.Errorf("wishes %v, and the key of the emergency is %s", ring.PendingSwitch, w.stageOf(tok(1), 4))
	}
}

// TestEmergencyOfARetiredKeyLeavesTheDomainInItsRotation, where it waits for a standby.
func TestEmergencyOfARetiredKeyLeavesTheDomainInItsRotation(t *testing.T) {
	w := manyOf(t, 1)
	w.must(RotateKeys{Domain: tok(1), To: RotateToNext})
	w.must(start1(RotationSpec{Scope: RotationScope{All: true}, Emergency: true, Total: 1}))
	if r := w.advance(); r.Waiting != 1 {
		t.Fatalf("%+v", r)
	}
	old, _ := w.domain(tok(1)).Ring().KeyByID(1)
	w.must(RotateKeys{Domain: tok(1), To: RotateEmergency, FromSelector: old.Selector, OldKeyAction: keys.ActionRevoke})
	if r := w.rotation(); r.Waiting != 1 || w.stageOf(tok(1), 1) != keys.Revoked {
		t.Errorf("the key is %s; %+v", w.stageOf(tok(1), 1), r)
	}
	w.checkIndexes()
}

// TestEmergencyTakesADomainOverFromAPlainRotation and leaves both counts true.
func TestEmergencyTakesADomainOverFromAPlainRotation(t *testing.T) {
	w := manyOf(t, 3)
	w.must(start1(RotationSpec{Scope: RotationScope{All: true}, Total: 3}))
	w.advance()
	second := StartRotation{tok(98), RotationSpec{Scope: RotationScope{Domains: []ID{tok(1)}}, Emergency: true, OldKeyAction: keys.ActionRevoke, Total: 1}}
	w.must(second)
	w.advance()
	a := w.rotation()
	b, _ := w.m.Rotations().Get(tok(98))
	if a.Waiting != 2 || a.Dropped != 1 || b.Switched != 1 || b.State != RotationDone || w.stageOf(tok(1), 1) != keys.Revoked {
		t.Errorf("%+v\n%+v", a, b)
	}
	w.checkIndexes()
}

// What has to wait in a drill or a plain rotation does not make less of an emergency
// that waits already, and the way back of either does not withdraw it.
func TestEmergencyThatWaitsIsNotTakenOverByLess(t *testing.T) {
	for name, spec := range map[string]RotationSpec{
		"a drill":                   {Emergency: true, Drill: true},
		"a plain rotation":          {},
		"an emergency that retires": {Emergency: true},
		"a drill that says nothing": {Drill: true},
	} {
		w := newWorld(t)
		w.must(domainOf(tok(1), "one.customer.test", zone.ModeCNAME, "acme")) // nobody confirmed its standby
		w.must(RotateKeys{Domain: tok(1), To: RotateEmergency, OldKeyAction: keys.ActionRevoke})
		spec.Scope, spec.Total = RotationScope{All: true}, 1
		w.must(start1(spec))
		if r := w.advance(); r.Skipped != 1 || r.Waiting != 0 {
			t.Errorf("%s: %+v", name, r)
		}
		w.must(ControlRotation{tok(99), VerbRollback})
		w.advance()
		w.refill()
		if stage := w.stageOf(tok(1), 1); stage != keys.Revoked {
			t.Errorf("%s: the key that leaked is %s", name, stage)
		}
	}
}

// TestEmergencyOfOneDomainIsNotWithdrawnWithARotation that waited for the same standby.
func TestEmergencyOfOneDomainIsNotWithdrawnWithARotation(t *testing.T) {
	for _, old := range []keys.OldKeyAction{keys.ActionRetire, keys.ActionRevoke, keys.ActionRevokeWhenSwitched} {
		w := newWorld(t)
		w.must(domainOf(tok(1), "one.customer.test", zone.ModeCNAME, "acme"))
		w.must(start1(RotationSpec{Scope: RotationScope{All: true}, Drill: true, Total: 1}))
		if r := w.advance(); r.Waiting != 1 {
			t.Fatalf("%+v", r)
		}
		w.must(RotateKeys{Domain: tok(1), To: RotateEmergency, OldKeyAction: old})
		w.must(ControlRotation{tok(99), VerbRollback})
		if r := w.advance(); r.State != RotationDone || r.Waiting != 0 || r.Dropped != 1 {
			t.Errorf("%s: %+v", old, r)
		}
		if wish := w.domain(tok(1)).Ring().PendingSwitch[keys.RSA2048]; !wish.IsEmergency() || wish.OldKeyAction != old {
			t.Errorf("%s: what waits is %+v", old, wish)
		}
		w.checkIndexes()
	}
}

// TestDrillOfAFleetRevokesNothing in slots either, where an emergency makes room.
func TestDrillOfAFleetRevokesNothing(t *testing.T) {
	w := manyOf(t, 4) // two in slots
	w.must(start1(RotationSpec{Scope: RotationScope{All: true}, Drill: true, Total: 4}))
	w.advance()
	for range 2 {
		w.later(3 * 3600)
		w.refill()
	}
	w.must(StartRotation{tok(98), RotationSpec{Scope: RotationScope{All: true}, Drill: true, OldKeyAction: keys.ActionRetire, Total: 4}})
	w.advance()
	r, _ := w.m.Rotations().Get(tok(98))
	if r.Switched != 4 || r.RevokedForSlot != 0 {
		t.Errorf("%+v", r)
	}
	for i := range uint64(4) {
		for _, k := range w.domain(tok(i + 1)).Ring().Keys {
			if k.Stage == keys.Revoked {
				t.Errorf("domain %d: %s is revoked", i+1, k.Selector)
			}
		}
	}
}

// TestLeakedStoreTakesTheRetiredKeys: they are in the sum of what is exposed, and
// none of them was revoked for its slot.
func TestLeakedStoreTakesTheRetiredKeys(t *testing.T) {
	policy := spec().Policy
	retires := int64((policy.SignerCacheTTL + policy.RetireInterval) / time.Second)
	for old, exposed := range map[keys.OldKeyAction]int64{keys.ActionRevoke: 0, keys.ActionRevokeWhenSwitched: int64(keys.DefaultPolicy().EmergencyTimeout.Seconds()), keys.ActionRetire: retires - 6*3600} {
		w := manyOf(t, 4)
		w.must(StartRotation{tok(98), RotationSpec{Scope: RotationScope{All: true}, Emergency: true, OldKeyAction: keys.ActionRetire, Total: 4}})
		w.must(AdvanceRotation{tok(98)})
		for range 2 {
			w.later(3 * 3600)
			w.refill()
		}
		w.must(start1(RotationSpec{Scope: RotationScope{All: true}, Emergency: true, StoreCompromised: true, OldKeyAction: old, Total: 4}))
		if r := w.advance(); r.Waiting != 4 || r.RevokedForSlot != 0 || r.ExposedUntil != w.at+exposed+keys.TTLLong {
			t.Errorf("%s: %d s from now, want %d: %+v", old, r.ExposedUntil-keys.TTLLong-w.at, exposed, r)
		}
		for i := range uint64(4) {
			k, _ := w.domain(tok(i + 1)).Ring().KeyByID(1)
			if (k.Stage == keys.Revoked) != (old == keys.ActionRevoke) || (k.RevokeDeadline != 0) != (old == keys.ActionRevokeWhenSwitched) {
				t.Errorf("%s: the key of before is %s, until %d", old, k.Stage, k.RevokeDeadline)
			}
		}
		w.checkIndexes()
	}
}

// TestLeakedStoreTakesTheKeysOfDomainsThatLeave, which have no next key: they are
// published until their floor, and would sign again if the domain came back.
func TestLeakedStoreTakesTheKeysOfDomainsThatLeave(t *testing.T) {
	for _, old := range []keys.OldKeyAction{keys.ActionRetire, keys.ActionRevoke, keys.ActionRevokeWhenSwitched} {
		w := manyOf(t, 2)
		w.must(DeleteDomain{ID: tok(1)})
		w.must(start1(RotationSpec{Scope: RotationScope{All: true}, Emergency: true, StoreCompromised: true, OldKeyAction: old, Total: 2}))
		if r := w.advance(); r.Skipped != 1 || r.Waiting != 1 {
			t.Errorf("%s: %+v", old, r)
		}
		k, _ := w.domain(tok(1)).Ring().KeyByID(1)
		if (k.Stage == keys.Revoked) != (old == keys.ActionRevoke) || (k.RevokeDeadline != 0) != (old == keys.ActionRevokeWhenSwitched) {
			t.Errorf("%s: %s, until %d", old, k.Stage, k.RevokeDeadline)
		}
		needs := len(w.domain(tok(1)).Ring().AlgorithmsNeedingKey([]keys.Algorithm{keys.RSA2048}))
		if (needs == 0) != (old == keys.ActionRetire) {
			t.Errorf("%s: the domain comes back with %d new keys", old, needs)
		}
		w.checkIndexes()
	}
}

func TestRotationByHandTurnsAllAlgorithmsOrNone(t *testing.T) {
	w := twoAlgorithms(t)
	w.must(StepKey{Domain: tok(1), Step: keys.Step{Kind: keys.StepConfirm, Algorithm: keys.Ed25519, KeyID: 3}})
	w.refuse(RotateKeys{Domain: tok(1), To: RotateToNext}, apply.KindTooEarly, "key", "not published")
	if is := w.stageOf(tok(1), 3); is != keys.Standby {
		t.Errorf("RSA has no next key, and that of Ed25519 is %s", is)
	}
	r := w.must(RotateKeys{Domain: tok(1), To: RotateToNext, FromSelector: "2601-cccccc"})
	if len(r.Replaced) != 1 || r.Replaced[0].Algorithm != keys.Ed25519 || r.Replaced[0].Key != 2 || w.stageOf(tok(1), 3) != keys.Active {
		t.Errorf("%+v", r)
	}
	if again := w.must(RotateKeys{Domain: tok(1), To: RotateToNext, FromSelector: "2601-cccccc"}); again.Changed {
		t.Error("the same request rotated twice")
	}
	w.must(RotateKeys{Domain: tok(1), To: RotateToPrevious}) // RSA has nothing to go back to
	if is := w.stageOf(tok(1), 2); is != keys.Active {
		t.Errorf("after the way back, the first key is %s", is)
	}
	w.refuse(RotateKeys{Domain: tok(1), To: RotateToPrevious}, apply.KindConflict, "domain", "nothing to go back to")
	w.checkIndexes()
}
