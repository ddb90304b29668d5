package keys

import (
	"bytes"
	"errors"
	"fmt"
	"strings"
	"testing"
)

// Each step becomes allowed, or stops being allowed, at exactly the expected second.
func TestStepTimeLimitsAreExact(t *testing.T) {
	p := DefaultPolicy()
	activate, revoke, remove := Step{Kind: StepActivate, KeyID: 2}, Step{Kind: StepRevoke, KeyID: 1, Usage: &Usage{Complete: true}}, Step{Kind: StepRemove, KeyID: 1}
	const retired = testTime + 10_000
	withRetired := func(mode SelectorMode) Ring {
		return mustApplySteps(t, ringWithConfirmedStandby(t, mode), retired, activate)
	}
	revocableAt := retired + seconds(p.SignerCacheTTL+p.MinRetireInterval)
	revoked := mustApplySteps(t, withRetired(UniqueSelectors), revocableAt, revoke)
	for name, tt := range map[string]struct {
		ring         Ring
		step         Step
		allowedFrom  int64
		allowedUntil int64 // inclusive; 0 means no limit
	}{
		"a minted standby's ready time":       {ring: ringWithConfirmedStandby(t, UniqueSelectors), step: activate, allowedFrom: testTime + UniquePublishInterval},
		"a slot's ready time":                 {ring: ringWithConfirmedStandby(t, FixedSlots), step: activate, allowedFrom: testTime + TTLShort + TTLOverrunMargin},
		"the floor of a retired key":          {ring: withRetired(UniqueSelectors), step: revoke, allowedFrom: revocableAt},
		"the floor of a retired key in slots": {ring: withRetired(FixedSlots), step: revoke, allowedFrom: revocableAt},
		"removal":                             {ring: revoked, step: remove, allowedFrom: revocableAt + seconds(p.RevokedPeriod)},
		"the way back":                        {ring: withRetired(UniqueSelectors), step: Step{Kind: StepActivate, KeyID: 1}, allowedFrom: retired, allowedUntil: retired + seconds(p.RollbackPeriod)},
	} {
		if _, err := tt.ring.ApplyStep(tt.step, tt.allowedFrom, p, nil); err != nil {
			t.Errorf("%s: shut at its second: %v", name, err)
		}
		if tt.allowedUntil == 0 {
			var notReady *NotReadyError
			if _, err := tt.ring.ApplyStep(tt.step, tt.allowedFrom-1, p, nil); !errors.As(err, &notReady) || notReady.ReadyAt != tt.allowedFrom {
				t.Errorf("%s: a second early: %v", name, err)
			}
			continue
		}
		if _, err := tt.ring.ApplyStep(tt.step, tt.allowedUntil, p, nil); err != nil {
			t.Errorf("%s: shut in its last second: %v", name, err)
		}
		if _, err := tt.ring.ApplyStep(tt.step, tt.allowedUntil+1, p, nil); err == nil {
			t.Errorf("%s: open a second too long", name)
		}
	}
	slots := mustApplySteps(t, withRetired(FixedSlots), revocableAt, revoke)
	free := slots.SlotFreeAt["k1"]
	if slots = mustApplySteps(t, slots, free, remove); free != revocableAt+TTLLong+TTLOverrunMargin {
		t.Errorf("a slot revoked at %d is free at %d", revocableAt, free)
	}
	for at, ok := range map[int64]bool{free - 1: false, free: true} {
		if slot, err := slots.chooseSlot(RSA2048, "k1", at); (err == nil) != ok {
			t.Errorf("slot %d at %d of %d: %v", slot, at, free, err)
		}
	}
}

func TestApplyStepRejectsInvalidSteps(t *testing.T) {
	r := ringWithConfirmedStandby(t, UniqueSelectors)
	late := int64(testTime + 10_000)
	material := testMaterial(3, RSA2048, "s3")
	deleting := r.BeginDeletion(late, DefaultPolicy())
	for name, tt := range map[string]struct {
		ring     Ring
		step     Step
		at       int64
		material *Material
		wantErr  string
	}{
		"before 1970":                {r, Step{Kind: StepActivate, KeyID: 2}, 0, nil, "1970"},
		"material for a confirm":     {r, Step{Kind: StepConfirm, KeyID: 1}, late, &material, "material"},
		"publish without material":   {r, Step{Kind: StepPublish, Algorithm: RSA2048}, late, nil, "material"},
		"of another algorithm":       {r, Step{Kind: StepActivate, KeyID: 2, Algorithm: Ed25519}, late, nil, "not of ed25519"},
		"confirm of an active key":   {r, Step{Kind: StepConfirm, KeyID: 1}, late, nil, "not standby"},
		"confirm again":              {r, Step{Kind: StepConfirm, KeyID: 2}, late, nil, "confirmed already"},
		"a second standby":           {r, Step{Kind: StepPublish, Algorithm: RSA2048}, late, &material, "standby already"},
		"end of what is not retired": {r, Step{Kind: StepRevoke, KeyID: 1, Usage: &Usage{Complete: true}}, late * 2, nil, "not retired"},
		"removal of an active key":   {r, Step{Kind: StepRemove, KeyID: 1}, late * 2, nil, "not revoked"},
		"publish while leaving":      {deleting, Step{Kind: StepPublish, Algorithm: RSA2048}, late, &material, "leaving"},
		"activation while leaving":   {deleting, Step{Kind: StepActivate, KeyID: 1}, late, nil, "leaving"},
	} {
		if _, err := tt.ring.ApplyStep(tt.step, tt.at, DefaultPolicy(), tt.material); err == nil || !strings.Contains(err.Error(), tt.wantErr) {
			t.Errorf("%s: %v, want …%s…", name, err, tt.wantErr)
		}
	}
	if again := deleting.BeginDeletion(late+day.Nanoseconds(), DefaultPolicy()); again.DeletingSince != late {
		t.Errorf("leaving again moved the time to %d", again.DeletingSince)
	}
}

// Revoking a key must clear any pending switch or rollback target that refers to it. Otherwise the
// ring, and any snapshot that contains it, might not decode.
func TestRevokeClearsReferencesToKey(t *testing.T) {
	late := int64(testTime + 10_000)
	waiting, err := NewRing(UniqueSelectors, 0, testTime, []Material{testMaterial(1, RSA2048, "s1")}, nil)
	if err != nil {
		t.Fatal(err)
	}
	if waiting, err = waiting.RotateEmergency(RSA2048, 0, ActionRetire, late, DefaultPolicy()); err != nil || waiting.PendingSwitch[RSA2048].KeyID != 1 {
		t.Fatalf("%+v, %v", waiting.PendingSwitch, err)
	}
	forceRevoked, err := waiting.ForceRevoke(1, late)
	if err != nil {
		t.Fatal(err)
	}
	if k, _ := forceRevoked.KeyByID(1); len(forceRevoked.PendingSwitch) > 0 || k.RetiredAt != late || k.RevokedAt != late || k.Sealed != nil || k.Payload != "" {
		t.Errorf("%+v, %+v", forceRevoked.PendingSwitch, k)
	}
	rotated := mustApplySteps(t, ringWithConfirmedStandby(t, UniqueSelectors), late, Step{Kind: StepActivate, KeyID: 2})
	if rotated.RollbackTarget[RSA2048] != 1 {
		t.Fatalf("%+v", rotated.RollbackTarget)
	}
	targetRevoked, err := rotated.Revoke(1, late)
	if err != nil || len(targetRevoked.RollbackTarget) > 0 {
		t.Errorf("%+v, %v", targetRevoked.RollbackTarget, err)
	}
	for name, r := range map[string]Ring{"with a wish": forceRevoked, "with a way back": targetRevoked} {
		if _, err := DecodeRing(string(r.AppendEncoded(nil)), payloadLookup(r)); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// A rollback reactivates only the key that the active one replaced. There is none if the previous
// active key was revoked first.
func TestNoRollbackWithoutPredecessor(t *testing.T) {
	late := int64(testTime + 10_000)
	r := mustApplySteps(t, ringWithConfirmedStandby(t, UniqueSelectors), late, Step{Kind: StepActivate, KeyID: 2})
	r, err := r.ForceRevoke(2, late)
	if err != nil {
		t.Fatal(err)
	}
	m := testMaterial(3, RSA2048, "s3")
	if r, err = r.ApplyStep(Step{Kind: StepPublish, Algorithm: RSA2048}, late, DefaultPolicy(), &m); err != nil {
		t.Fatal(err)
	}
	r = mustApplySteps(t, r, late, Step{Kind: StepConfirm, KeyID: 3})
	r = mustApplySteps(t, r, late+UniquePublishInterval, Step{Kind: StepActivate, KeyID: 3})
	if _, err := r.ApplyStep(Step{Kind: StepActivate, KeyID: 1}, late+UniquePublishInterval, DefaultPolicy(), nil); err == nil || len(r.RollbackTarget) > 0 {
		t.Errorf("key 3 replaced none, and key 1 signs again: %v, %v", r.RollbackTarget, err)
	}
}

func TestQueriesDoNotPostponeRevocationDuringDeletion(t *testing.T) {
	p, late := DefaultPolicy(), int64(testTime+10_000)
	r := ringWithConfirmedStandby(t, UniqueSelectors).BeginDeletion(late, DefaultPolicy())
	end := late + seconds(p.SignerCacheTTL+p.MinRetireInterval)
	if until, err := r.RevocableAt(1, end, p, &Usage{Complete: true, LastQueryAt: end - 1}); err != nil || until != end {
		t.Errorf("revocable at %d, %v", until-end, err)
	}
}

func TestApplyStepDoesNotModifyRing(t *testing.T) {
	for _, mode := range []SelectorMode{UniqueSelectors, FixedSlots} {
		r := testRing(t, mode)
		p := DefaultPolicy()
		for range 60 {
			before := r.AppendEncoded(nil)
			step, due, ok := r.NextStep(p)
			if !ok {
				t.Fatal("nothing is planned")
			}
			var m *Material
			if step.Kind == StepPublish {
				material := testMaterial(r.NextID, step.Algorithm, "")
				if mode == UniqueSelectors {
					material.Selector = fmt.Sprintf("s%d", r.NextID)
				}
				m = &material
			}
			step.Usage = &Usage{Complete: true}
			next, err := r.ApplyStep(step, max(due, testTime), p, m)
			if err != nil {
				t.Fatal(err)
			}
			next.BeginDeletion(due+1, DefaultPolicy())
			if !bytes.Equal(r.AppendEncoded(nil), before) {
				t.Fatalf("%s changed the ring it was taken on", step.Kind)
			}
			r = next
		}
	}
}

// mustApplySteps applies steps under the default policy, and fails the test if one is rejected.
func mustApplySteps(t *testing.T, r Ring, at int64, steps ...Step) Ring {
	t.Helper()
	for _, s := range steps {
		var err error
		if r, err = r.ApplyStep(s, at, DefaultPolicy(), nil); err != nil {
			t.Fatal(err)
		}
	}
	return r
}

// ringWithConfirmedStandby returns a ring with active key 1 and standby key 2. The standby was
// confirmed at testTime, and is not ready until its publish interval has passed.
func ringWithConfirmedStandby(t *testing.T, mode SelectorMode) Ring {
	t.Helper()
	r, err := NewRing(mode, 0, testTime, []Material{testMaterial(1, RSA2048, "")}, nil)
	if mode == UniqueSelectors {
		r, err = NewRing(mode, 0, testTime, []Material{testMaterial(1, RSA2048, "s1")}, nil)
	}
	if err != nil {
		t.Fatal(err)
	}
	m := testMaterial(2, RSA2048, "")
	if mode == UniqueSelectors {
		m.Selector = "s2"
	}
	if r, err = r.ApplyStep(Step{Kind: StepPublish, Algorithm: RSA2048}, testTime, DefaultPolicy(), &m); err != nil {
		t.Fatal(err)
	}
	return mustApplySteps(t, r, testTime, Step{Kind: StepConfirm, KeyID: 2})
}
