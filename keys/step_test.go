package keys

import (
	"bytes"
	"errors"
	"fmt"
	"strings"
	"testing"
)

// Each gate opens, or closes, at its second: not one early, not one late.
func TestGatesOpenAtTheirSecond(t *testing.T) {
	p := DefaultPolicy()
	activate, revoke, remove := Step{Kind: StepActivate, KeyID: 2}, Step{Kind: StepRevoke, KeyID: 1, Usage: &Usage{Complete: true}}, Step{Kind: StepRemove, KeyID: 1}
	const retired = someTime + 10_000
	withRetired := func(mode SelectorMode) Ring { return stepped(t, readyPair(t, mode), retired, activate) }
	floor := retired + seconds(p.SignerCacheTTL+p.MinRetireInterval)
	revoked := stepped(t, withRetired(UniqueSelectors), floor, revoke)
	for name, c := range map[string]struct {
		ring  Ring
		step  Step
		opens int64
		shuts int64 // the last second; 0: it stays open
	}{
		"a minted standby's ready time":       {ring: readyPair(t, UniqueSelectors), step: activate, opens: someTime + UniquePublishInterval},
		"a slot's ready time":                 {ring: readyPair(t, FixedSlots), step: activate, opens: someTime + TTLShort + TTLOverrunMargin},
		"the floor of a retired key":          {ring: withRetired(UniqueSelectors), step: revoke, opens: floor},
		"the floor of a retired key in slots": {ring: withRetired(FixedSlots), step: revoke, opens: floor},
		"removal":                             {ring: revoked, step: remove, opens: floor + seconds(p.RevokedPeriod)},
		"the way back":                        {ring: withRetired(UniqueSelectors), step: Step{Kind: StepActivate, KeyID: 1}, opens: retired, shuts: retired + seconds(p.RollbackPeriod)},
	} {
		if _, err := c.ring.ApplyStep(c.step, c.opens, p, nil); err != nil {
			t.Errorf("%s: shut at its second: %v", name, err)
		}
		if c.shuts == 0 {
			var early *NotReadyError
			if _, err := c.ring.ApplyStep(c.step, c.opens-1, p, nil); !errors.As(err, &early) || early.ReadyAt != c.opens {
				t.Errorf("%s: a second early: %v", name, err)
			}
			continue
		}
		if _, err := c.ring.ApplyStep(c.step, c.shuts, p, nil); err != nil {
			t.Errorf("%s: shut in its last second: %v", name, err)
		}
		if _, err := c.ring.ApplyStep(c.step, c.shuts+1, p, nil); err == nil {
			t.Errorf("%s: open a second too long", name)
		}
	}
	slots := stepped(t, withRetired(FixedSlots), floor, revoke)
	free := slots.SlotFreeAt["k1"]
	if slots = stepped(t, slots, free, remove); free != floor+TTLLong+TTLOverrunMargin {
		t.Errorf("a slot revoked at %d is free at %d", floor, free)
	}
	for at, ok := range map[int64]bool{free - 1: false, free: true} {
		if slot, err := slots.slotFor(RSA2048, "k1", at); (err == nil) != ok {
			t.Errorf("slot %d at %d of %d: %v", slot, at, free, err)
		}
	}
}

func TestStepsThatDoNotFitTheRingAreRefused(t *testing.T) {
	r := readyPair(t, UniqueSelectors)
	late := int64(someTime + 10_000)
	two := testMaterial(3, RSA2048, "s3")
	leaving := r.BeginDeletion(late, DefaultPolicy())
	for name, c := range map[string]struct {
		ring     Ring
		step     Step
		at       int64
		material *Material
		says     string
	}{
		"before 1970":                {r, Step{Kind: StepActivate, KeyID: 2}, 0, nil, "1970"},
		"material for a confirm":     {r, Step{Kind: StepConfirm, KeyID: 1}, late, &two, "material"},
		"publish without material":   {r, Step{Kind: StepPublish, Algorithm: RSA2048}, late, nil, "material"},
		"of another algorithm":       {r, Step{Kind: StepActivate, KeyID: 2, Algorithm: Ed25519}, late, nil, "not of ed25519"},
		"confirm of an active key":   {r, Step{Kind: StepConfirm, KeyID: 1}, late, nil, "not standby"},
		"confirm again":              {r, Step{Kind: StepConfirm, KeyID: 2}, late, nil, "confirmed already"},
		"a second standby":           {r, Step{Kind: StepPublish, Algorithm: RSA2048}, late, &two, "standby already"},
		"end of what is not retired": {r, Step{Kind: StepRevoke, KeyID: 1, Usage: &Usage{Complete: true}}, late * 2, nil, "not retired"},
		"removal of an active key":   {r, Step{Kind: StepRemove, KeyID: 1}, late * 2, nil, "not revoked"},
		"publish while leaving":      {leaving, Step{Kind: StepPublish, Algorithm: RSA2048}, late, &two, "leaving"},
		"activation while leaving":   {leaving, Step{Kind: StepActivate, KeyID: 1}, late, nil, "leaving"},
	} {
		if _, err := c.ring.ApplyStep(c.step, c.at, DefaultPolicy(), c.material); err == nil || !strings.Contains(err.Error(), c.says) {
			t.Errorf("%s: %v, want …%s…", name, err, c.says)
		}
	}
	if again := leaving.BeginDeletion(late+day.Nanoseconds(), DefaultPolicy()); again.DeletingSince != late {
		t.Errorf("leaving again moved the time to %d", again.DeletingSince)
	}
}

// A key that is taken out of service leaves nothing behind that points to it: a
// ring with such a thing would not decode, and images hold rings.
func TestRevokedKeyLeavesNothingThatPointsToIt(t *testing.T) {
	late := int64(someTime + 10_000)
	waiting, err := NewRing(UniqueSelectors, 0, someTime, []Material{testMaterial(1, RSA2048, "s1")}, nil)
	if err != nil {
		t.Fatal(err)
	}
	if waiting, err = waiting.RotateEmergency(RSA2048, 0, ActionRetire, late, DefaultPolicy()); err != nil || waiting.PendingSwitch[RSA2048].KeyID != 1 {
		t.Fatalf("%+v, %v", waiting.PendingSwitch, err)
	}
	gone, err := waiting.ForceRevoke(1, late)
	if err != nil {
		t.Fatal(err)
	}
	if k, _ := gone.KeyByID(1); len(gone.PendingSwitch) > 0 || k.RetiredAt != late || k.RevokedAt != late || k.Sealed != nil || k.Payload != "" {
		t.Errorf("%+v, %+v", gone.PendingSwitch, k)
	}
	rotated := stepped(t, readyPair(t, UniqueSelectors), late, Step{Kind: StepActivate, KeyID: 2})
	if rotated.RollbackTarget[RSA2048] != 1 {
		t.Fatalf("%+v", rotated.RollbackTarget)
	}
	without, err := rotated.Revoke(1, late)
	if err != nil || len(without.RollbackTarget) > 0 {
		t.Errorf("%+v, %v", without.RollbackTarget, err)
	}
	for name, r := range map[string]Ring{"with a wish": gone, "with a way back": without} {
		if _, err := DecodeRing(string(r.AppendEncoded(nil)), payloads(r)); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// The way back leads to the key that the active one replaced, and to none where
// that was revoked before.
func TestKeyThatReplacedNoneHasNoWayBack(t *testing.T) {
	late := int64(someTime + 10_000)
	r := stepped(t, readyPair(t, UniqueSelectors), late, Step{Kind: StepActivate, KeyID: 2})
	r, err := r.ForceRevoke(2, late)
	if err != nil {
		t.Fatal(err)
	}
	m := testMaterial(3, RSA2048, "s3")
	if r, err = r.ApplyStep(Step{Kind: StepPublish, Algorithm: RSA2048}, late, DefaultPolicy(), &m); err != nil {
		t.Fatal(err)
	}
	r = stepped(t, r, late, Step{Kind: StepConfirm, KeyID: 3})
	r = stepped(t, r, late+UniquePublishInterval, Step{Kind: StepActivate, KeyID: 3})
	if _, err := r.ApplyStep(Step{Kind: StepActivate, KeyID: 1}, late+UniquePublishInterval, DefaultPolicy(), nil); err == nil || len(r.RollbackTarget) > 0 {
		t.Errorf("key 3 replaced none, and key 1 signs again: %v, %v", r.RollbackTarget, err)
	}
}

// Nobody asks a domain that leaves to go on: queries do not keep its keys.
func TestQueriesDoNotKeepTheKeysOfADomainThatLeaves(t *testing.T) {
	p, late := DefaultPolicy(), int64(someTime+10_000)
	r := readyPair(t, UniqueSelectors).BeginDeletion(late, DefaultPolicy())
	end := late + seconds(p.SignerCacheTTL+p.MinRetireInterval)
	if until, err := r.RevocableAt(1, end, p, &Usage{Complete: true, LastQueryAt: end - 1}); err != nil || until != end {
		t.Errorf("revocable at %d, %v", until-end, err)
	}
}

func TestStepsLeaveTheOldRingAlone(t *testing.T) {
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
			next, err := r.ApplyStep(step, max(due, someTime), p, m)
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

// stepped takes steps that have to be allowed.
func stepped(t *testing.T, r Ring, at int64, steps ...Step) Ring {
	t.Helper()
	for _, s := range steps {
		var err error
		if r, err = r.ApplyStep(s, at, DefaultPolicy(), nil); err != nil {
			t.Fatal(err)
		}
	}
	return r
}

// readyPair is a ring whose standby (key 2) was confirmed at someTime and has to
// wait for some caches; its active key is 1.
func readyPair(t *testing.T, mode SelectorMode) Ring {
	t.Helper()
	r, err := NewRing(mode, 0, someTime, []Material{testMaterial(1, RSA2048, "")}, nil)
	if mode == UniqueSelectors {
		r, err = NewRing(mode, 0, someTime, []Material{testMaterial(1, RSA2048, "s1")}, nil)
	}
	if err != nil {
		t.Fatal(err)
	}
	m := testMaterial(2, RSA2048, "")
	if mode == UniqueSelectors {
		m.Selector = "s2"
	}
	if r, err = r.ApplyStep(Step{Kind: StepPublish, Algorithm: RSA2048}, someTime, DefaultPolicy(), &m); err != nil {
		t.Fatal(err)
	}
	return stepped(t, r, someTime, Step{Kind: StepConfirm, KeyID: 2})
}
