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
	activate := Step{Kind: StepActivate, KeyID: 2}
	revoke := Step{Kind: StepRevoke, KeyID: 1, Usage: &RetiredKeyUsage{AllNodesReported: true}}
	remove := Step{Kind: StepDelete, KeyID: 1}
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
		"ready time of a unique selector":      {ring: ringWithConfirmedStandby(t, UniqueSelectors), step: activate, allowedFrom: testTime + UniqueSelectorPublishInterval},
		"ready time of a slot":                 {ring: ringWithConfirmedStandby(t, FixedSlots), step: activate, allowedFrom: testTime + TTLShort + TTLOverrunMargin},
		"earliest revocation":                  {ring: withRetired(UniqueSelectors), step: revoke, allowedFrom: revocableAt},
		"earliest revocation with fixed slots": {ring: withRetired(FixedSlots), step: revoke, allowedFrom: revocableAt},
		"removal":                              {ring: revoked, step: remove, allowedFrom: revocableAt + seconds(p.RevokedPeriod)},
		"rollback":                             {ring: withRetired(UniqueSelectors), step: Step{Kind: StepActivate, KeyID: 1}, allowedFrom: retired, allowedUntil: retired + seconds(p.RollbackPeriod)},
	} {
		if _, err := tt.ring.ApplyStep(tt.step, tt.allowedFrom, p, nil); err != nil {
			t.Errorf("%s: ApplyStep at the first allowed second = %v, want nil", name, err)
		}
		if tt.allowedUntil == 0 {
			var notReady *NotReadyError
			if _, err := tt.ring.ApplyStep(tt.step, tt.allowedFrom-1, p, nil); !errors.As(err, &notReady) || notReady.ReadyAt != tt.allowedFrom {
				t.Errorf("%s: ApplyStep one second early = %v, want a NotReadyError with the first allowed second", name, err)
			}
			continue
		}
		if _, err := tt.ring.ApplyStep(tt.step, tt.allowedUntil, p, nil); err != nil {
			t.Errorf("%s: ApplyStep at the last allowed second = %v, want nil", name, err)
		}
		if _, err := tt.ring.ApplyStep(tt.step, tt.allowedUntil+1, p, nil); err == nil {
			t.Errorf("%s: ApplyStep succeeded one second late, want an error", name)
		}
	}
	slots := mustApplySteps(t, withRetired(FixedSlots), revocableAt, revoke)
	free := slots.SlotFreeAt["k1"]
	slots = mustApplySteps(t, slots, free, remove)
	if free != revocableAt+TTLLong+TTLOverrunMargin {
		t.Errorf("slot revoked at %d is free at %d, want TTLLong+TTLOverrunMargin later", revocableAt, free)
	}
	for at, ok := range map[int64]bool{free - 1: false, free: true} {
		if slot, err := slots.chooseSlot(RSA2048, "k1", at); (err == nil) != ok {
			t.Errorf("chooseSlot at %d for a slot that is free at %d = %d, %v; want success = %t", at, free, slot, err, ok)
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
		"before 1970":                 {r, Step{Kind: StepActivate, KeyID: 2}, 0, nil, "1970"},
		"material for a confirm":      {r, Step{Kind: StepConfirm, KeyID: 1}, late, &material, "material"},
		"publish without material":    {r, Step{Kind: StepPublish, Algorithm: RSA2048}, late, nil, "material"},
		"wrong algorithm":             {r, Step{Kind: StepActivate, KeyID: 2, Algorithm: Ed25519}, late, nil, "not ed25519"},
		"confirm of an active key":    {r, Step{Kind: StepConfirm, KeyID: 1}, late, nil, "not standby"},
		"confirm again":               {r, Step{Kind: StepConfirm, KeyID: 2}, late, nil, "already confirmed"},
		"a second standby":            {r, Step{Kind: StepPublish, Algorithm: RSA2048}, late, &material, "already the standby key"},
		"revocation of an active key": {r, Step{Kind: StepRevoke, KeyID: 1, Usage: &RetiredKeyUsage{AllNodesReported: true}}, late * 2, nil, "not retired"},
		"removal of an active key":    {r, Step{Kind: StepDelete, KeyID: 1}, late * 2, nil, "not revoked"},
		"publish during deletion":     {deleting, Step{Kind: StepPublish, Algorithm: RSA2048}, late, &material, "scheduled for deletion"},
		"activation during deletion":  {deleting, Step{Kind: StepActivate, KeyID: 1}, late, nil, "scheduled for deletion"},
	} {
		if _, err := tt.ring.ApplyStep(tt.step, tt.at, DefaultPolicy(), tt.material); err == nil || !strings.Contains(err.Error(), tt.wantErr) {
			t.Errorf("%s: ApplyStep() = %v, want an error containing %q", name, err, tt.wantErr)
		}
	}
	if again := deleting.BeginDeletion(late+day.Nanoseconds(), DefaultPolicy()); again.DeletingSince != late {
		t.Errorf("DeletingSince after a second BeginDeletion = %d, want %d", again.DeletingSince, late)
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
	if waiting, err = waiting.RotateEmergency(RSA2048, 0, ActionRetire, late, DefaultPolicy()); err != nil || waiting.PendingSwitch[RSA2048].OldKeyID != 1 {
		t.Fatalf("RotateEmergency: PendingSwitch = %+v, error %v; want a pending switch for key 1", waiting.PendingSwitch, err)
	}
	forceRevoked, err := waiting.ForceRevoke(1, late)
	if err != nil {
		t.Fatal(err)
	}
	if k, _ := forceRevoked.KeyByID(1); len(forceRevoked.PendingSwitch) > 0 || k.RetiredAt != late || k.RevokedAt != late || k.SealedPrivateKey != nil || k.Payload != "" {
		t.Errorf("after ForceRevoke, PendingSwitch = %+v and key = %+v; want no pending switch, and the key revoked now without key data", forceRevoked.PendingSwitch, k)
	}
	rotated := mustApplySteps(t, ringWithConfirmedStandby(t, UniqueSelectors), late, Step{Kind: StepActivate, KeyID: 2})
	if rotated.RollbackTarget[RSA2048] != 1 {
		t.Fatalf("RollbackTarget = %+v, want key 1", rotated.RollbackTarget)
	}
	targetRevoked, err := rotated.Revoke(1, late)
	if err != nil || len(targetRevoked.RollbackTarget) > 0 {
		t.Errorf("after Revoke, RollbackTarget = %+v, error %v; want none", targetRevoked.RollbackTarget, err)
	}
	for name, r := range map[string]Ring{"had a pending switch": forceRevoked, "had a rollback target": targetRevoked} {
		if _, err := DecodeRing(string(r.AppendEncoded(nil)), payloadLookup(r)); err != nil {
			t.Errorf("%s: DecodeRing() = %v, want nil", name, err)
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
	r = mustApplySteps(t, r, late+UniqueSelectorPublishInterval, Step{Kind: StepActivate, KeyID: 3})
	if _, err := r.ApplyStep(Step{Kind: StepActivate, KeyID: 1}, late+UniqueSelectorPublishInterval, DefaultPolicy(), nil); err == nil || len(r.RollbackTarget) > 0 {
		t.Errorf("rollback to key 1: RollbackTarget = %v, error %v; want no target and an error", r.RollbackTarget, err)
	}
}

func TestDeletionWaitsOnlyForMinimumRetireInterval(t *testing.T) {
	p, late := DefaultPolicy(), int64(testTime+10_000)
	r := ringWithConfirmedStandby(t, UniqueSelectors).BeginDeletion(late, DefaultPolicy())
	end := late + seconds(p.SignerCacheTTL+p.MinRetireInterval)
	if until, err := r.RevocableAt(1, end, p, &RetiredKeyUsage{AllNodesReported: true}); err != nil || until != end || r.revocationDueAt(&r.Keys[0], p) != end {
		t.Errorf("RevocableAt() = %d s after the minimum retire interval, %v; want 0, nil", until-end, err)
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
				t.Fatal("NextStep() found no step, want one")
			}
			var m *Material
			if step.Kind == StepPublish {
				material := testMaterial(r.NextID, step.Algorithm, "")
				if mode == UniqueSelectors {
					material.Selector = fmt.Sprintf("s%d", r.NextID)
				}
				m = &material
			}
			step.Usage = &RetiredKeyUsage{AllNodesReported: true}
			next, err := r.ApplyStep(step, max(due, testTime), p, m)
			if err != nil {
				t.Fatal(err)
			}
			next.BeginDeletion(due+1, DefaultPolicy())
			if !bytes.Equal(r.AppendEncoded(nil), before) {
				t.Fatalf("ApplyStep(%s) modified the original ring, want it unchanged", step.Kind)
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
