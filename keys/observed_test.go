package keys

import (
	"errors"
	"strings"
	"testing"
)

// ringWithTXTCopies returns a ring whose active key k1 and standby k2 the customer has pasted as
// TXT records.
func ringWithTXTCopies(t *testing.T) Ring {
	t.Helper()
	r, err := NewRing(FixedSlots, 0, testTime, []Material{testMaterial(1, RSA2048, "")}, []Material{testMaterial(2, RSA2048, "")})
	if err != nil {
		t.Fatal(err)
	}
	r.CustomerDNS.Checked = true
	r.CustomerDNS.Records[0] = [maxSlotsPerAlgorithm]ObservedRecord{{Found: true, TXTKeyID: 1}, {Found: true, TXTKeyID: 2}, {Found: true}}
	return r
}

func TestImportKeepsStandbyThatCustomerCopiedToTXT(t *testing.T) {
	m := testMaterial(3, RSA2048, "")
	r := ringWithTXTCopies(t)
	if _, err := r.Import(&m, testTime+1); err == nil || !strings.Contains(err.Error(), `has standby key "k2" as a TXT record`) {
		t.Errorf("Import over a pasted standby = %v, want an error about the TXT record", err)
	}
	r.CustomerDNS.Records[0][1] = ObservedRecord{Found: true}
	if next, err := r.Import(&m, testTime+1); err != nil || next.Keys[1].ID != 3 || next.Keys[1].Selector != "k2" {
		t.Errorf("Import over a standby with a CNAME = %v, %v; want key 3 at k2", next.Keys, err)
	}
}

// After a restore, a new key may get the ID of one that the customer pasted after the backup.
func TestBackupRestoreForgetsTXTCopyOfUnknownKey(t *testing.T) {
	backup, current := ringWithTXTCopies(t), ringWithTXTCopies(t)
	backup.Keys = backup.Keys[:1]
	backup.NextID = 2
	backup.CustomerDNS = CustomerDNS{}
	next := backup.AdjustBackupToReplace(current, testTime+1)
	if k, _ := next.ActiveKey(RSA2048); !next.IsResolvable(k) {
		t.Error("IsResolvable(key pasted before the backup) = false, want true")
	}
	key := Key{ID: 2, Slot: 2, Selector: "k2", Algorithm: RSA2048, Stage: Standby}
	if next.IsResolvable(key) || next.hasCustomerTXTCopy(&key) {
		t.Error("a new key with the pasted key's ID counts as resolvable or pasted, want neither")
	}
}

// Without [CustomerDNS.ChangedAt], it is unknown whether the standby was ready when the record
// disappeared. The ring therefore rolls back first, and then rotates to the standby.
func TestActiveRecordLostAtUnknownTimeRollsBackBeforeUsingStandby(t *testing.T) {
	r := ringWithTXTCopies(t)
	r.CustomerDNS = CustomerDNS{}
	r = mustApplySteps(t, r, testTime, Step{Kind: StepConfirm, KeyID: 2}, Step{Kind: StepActivate, KeyID: 2})
	third := testMaterial(3, RSA2048, "")
	r, err := r.ApplyStep(Step{Kind: StepPublish, Algorithm: RSA2048}, testTime, DefaultPolicy(), &third)
	if err != nil {
		t.Fatal(err)
	}
	r = mustApplySteps(t, r, testTime, Step{Kind: StepConfirm, KeyID: 3})
	r.CustomerDNS.Checked = true
	r.CustomerDNS.Records[0] = [maxSlotsPerAlgorithm]ObservedRecord{{Found: true}, {}, {Found: true}}
	late := testTime + seconds(5*day)
	for _, want := range []uint32{1, 3} {
		step, due, _ := r.NextStep(DefaultPolicy())
		if step.Kind != StepActivate || step.KeyID != want || due > late {
			t.Fatalf("NextStep() = %s of key %d, due in %d s; want the activation of key %d, due now", step.Kind, step.KeyID, due-late, want)
		}
		r = mustApplySteps(t, r, late, step)
	}
}

// A key that took over a compromised key's slot is retired before all nodes have confirmed it. The
// ring must not roll back to it, because some nodes may still serve the compromised key.
func TestNoRollbackToUnconfirmedKey(t *testing.T) {
	r := ringWithTXTCopies(t)
	setFoundSlots := func(slots ...int) {
		r.CustomerDNS.Records[0] = [maxSlotsPerAlgorithm]ObservedRecord{}
		for _, slot := range slots {
			r.CustomerDNS.Records[0][slot-1].Found = true
		}
	}
	setFoundSlots(1)
	r = mustApplySteps(t, r, testTime, Step{Kind: StepConfirm, KeyID: 2})
	r, err := r.RotateEmergency(RSA2048, 1, ActionRevoke, testTime, DefaultPolicy())
	if err != nil {
		t.Fatal(err)
	}
	m := testMaterial(3, RSA2048, "")
	if r, err = r.ApplyStep(Step{Kind: StepPublish, Algorithm: RSA2048}, testTime, DefaultPolicy(), &m); err != nil {
		t.Fatal(err)
	}
	if k, _ := r.ActiveKey(RSA2048); k.ID != 3 || k.Selector != "k1" {
		t.Fatalf("active key = %d at %q, want 3 at k1", k.ID, k.Selector)
	}
	setFoundSlots(2)
	r = mustApplySteps(t, r, testTime+1, Step{Kind: StepActivate, KeyID: 2})
	setFoundSlots(1)
	late := testTime + seconds(day)
	for _, p := range r.PlannedSteps(DefaultPolicy()) {
		if p.Kind == StepActivate {
			t.Errorf("activation of key %d is planned, want none", p.KeyID)
		}
	}
	if _, err := r.ApplyStep(Step{Kind: StepActivate, KeyID: 3}, late, DefaultPolicy(), nil); err == nil {
		t.Error("rollback to an unconfirmed key succeeded, want an error")
	}
}

// An operator rolls back while an emergency rotation is pending and the customer's delegation is
// missing. The previous key is unresolvable too, so the rollback fails.
func TestNoRollbackToUnresolvableKey(t *testing.T) {
	r := Ring{
		Mode: UniqueSelectors, NextID: 3, RollbackTarget: map[Algorithm]uint32{RSA2048: 1},
		Keys: []Key{
			{ID: 1, Algorithm: RSA2048, Selector: "a", Stage: Retired, CreatedAt: 1, ServedByAllAt: 2, ActivatedAt: 3, RetiredAt: 100},
			{ID: 2, Algorithm: RSA2048, Selector: "b", Stage: Active, CreatedAt: 1, ServedByAllAt: 2, ActivatedAt: 100},
		},
		PendingSwitch: map[Algorithm]PendingSwitch{RSA2048: {OldKeyID: 2, OldKeyAction: ActionRetire}},
		CustomerDNS:   CustomerDNS{Checked: true},
	}
	next, err := r.ApplyStep(Step{Kind: StepActivate, KeyID: 1}, 200, DefaultPolicy(), nil)
	if _, notReady := errors.AsType[*NotReadyError](err); !notReady {
		t.Errorf("rollback: error %v, ring %+v; want a NotReadyError", err, next)
	}
}

// The customer's record for k3 is found first, so k3 is published without a publish interval. But
// k2 is activated first. Caches may hold k3's earlier empty p= tag, so k3 must then wait like any
// later key.
func TestOnlyFirstActiveKeySkipsPublishInterval(t *testing.T) {
	p := DefaultPolicy()
	r, err := NewRing(FixedSlots, 0, testTime, nil, []Material{testMaterial(1, RSA2048, ""), testMaterial(2, RSA2048, "")})
	if err != nil {
		t.Fatal(err)
	}
	r = mustApplySteps(t, r, testTime, Step{Kind: StepConfirm, KeyID: 2})
	r.CustomerDNS.Checked = true
	r.CustomerDNS.Records[0] = [maxSlotsPerAlgorithm]ObservedRecord{{}, {}, {Found: true}}
	m := testMaterial(3, RSA2048, "")
	if r, err = r.ApplyStep(Step{Kind: StepPublish, Algorithm: RSA2048}, testTime+1, p, &m); err != nil {
		t.Fatal(err)
	}
	r.CustomerDNS.Records[0][1].Found = true
	late := testTime + seconds(day)
	r = r.ActivateFirstKeys(late, p)
	if k, _ := r.ActiveKey(RSA2048); k.ID != 2 {
		t.Fatalf("active key = %d, want the confirmed key 2", k.ID)
	}
	r = mustApplySteps(t, r, late, Step{Kind: StepConfirm, KeyID: 3})
	k, _ := r.KeyByID(3)
	if at := r.ActivatableAt(k); k.Selector != "k3" || at != late+TTLShort+TTLOverrunMargin {
		t.Errorf("key at %s is ready %d s after its confirmation, want k3 and %d s", k.Selector, at-late, TTLShort+TTLOverrunMargin)
	}
}
