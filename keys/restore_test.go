package keys

import "testing"

// A key that was revoked after the backup cannot be a rollback target, although the backup has it
// as retired.
func TestNoRollbackToKeyRevokedSinceBackup(t *testing.T) {
	const at = testTime + 10_000
	backup := mustApplySteps(t, ringWithConfirmedStandby(t, UniqueSelectors), at, Step{Kind: StepActivate, KeyID: 2})
	rollback := Step{Kind: StepActivate, KeyID: 1}
	mustApplySteps(t, backup.AdjustBackupToReplace(backup, at+1), at+1, rollback)
	current, err := backup.Revoke(1, at+1)
	if err != nil {
		t.Fatal(err)
	}
	for name, other := range map[string]Ring{"revoked": current, "deleted": {}} {
		if _, err := backup.AdjustBackupToReplace(other, at+2).ApplyStep(rollback, at+2, DefaultPolicy(), nil); err == nil {
			t.Errorf("rollback to a key that was %s after the backup succeeded, want an error", name)
		}
	}
}

// A slot that the current ring has used stays reserved until caches expire, although it is empty in
// the backup.
func TestBackupRestoreReservesSlotsUsedSinceBackup(t *testing.T) {
	backup, err := NewRing(FixedSlots, 0, testTime, []Material{testMaterial(1, RSA2048, "")}, nil)
	if err != nil {
		t.Fatal(err)
	}
	const at = testTime + 10_000
	current := mustApplySteps(t, ringWithConfirmedStandby(t, FixedSlots), at, Step{Kind: StepActivate, KeyID: 2})
	ring := backup.AdjustBackupToReplace(current, at)
	if freeAt := ring.SlotFreeAt["k2"]; freeAt != at+TTLLong+TTLOverrunMargin || ring.publishInterval("k2") != TTLLong+TTLOverrunMargin || ring.LastDeliveryBySlot["k2"] != (LastDelivery{At: at}) {
		t.Errorf("slot k2 is free after %d s with publish interval %d s and last delivery %+v; want TTLLong+TTLOverrunMargin for both, and an unconfirmed delivery now", freeAt-at, ring.publishInterval("k2"), ring.LastDeliveryBySlot["k2"])
	}
	if placement, err := ring.NextIDAndSelector(RSA2048, at); err != nil || placement.Selector != "k3" {
		t.Errorf("NextIDAndSelector() = %q, %v; want k3", placement.Selector, err)
	}
}

// Only the current ring knows what DNS has served since the backup, and whether nodes have
// confirmed it.
func TestBackupRestoreKeepsCurrentCacheWaits(t *testing.T) {
	const at = testTime + 10_000
	backup := ringWithConfirmedStandby(t, FixedSlots)
	backup.SlotFreeAt = map[string]int64{"k1": at + 700, "k3": at + 100}
	current := backup.clone()
	current.SlotFreeAt = map[string]int64{"k1": at + 500, "k3": at + 500}
	current.LastDeliveryBySlot = map[string]LastDelivery{"k3": {at - 100, true}}
	ring := backup.AdjustBackupToReplace(current, at)
	if ring.SlotFreeAt["k1"] != at+700 || ring.SlotFreeAt["k3"] != at+500 || ring.LastDeliveryBySlot["k3"] != (LastDelivery{at - 100, true}) {
		t.Errorf("SlotFreeAt = %v, LastDeliveryBySlot = %v; want the later time for each slot, and the current ring's delivery", ring.SlotFreeAt, ring.LastDeliveryBySlot)
	}
	if k, _ := ring.StandbyKey(RSA2048); k.ServedByAllAt != testTime {
		t.Errorf("standby confirmed in both rings: ServedByAllAt = %d, want %d", k.ServedByAllAt, testTime)
	}
	current.Keys[1].ServedByAllAt = 0
	if k, _ := backup.AdjustBackupToReplace(current, at).StandbyKey(RSA2048); k.ServedByAllAt != 0 {
		t.Errorf("standby confirmed only in the backup: ServedByAllAt = %d, want 0", k.ServedByAllAt)
	}
}

// A key that is due to be replaced must not become a standby, which would sign again later.
func TestRequireReconfirmationRevokesKeyWithPendingSwitch(t *testing.T) {
	ring, err := ringWithConfirmedStandby(t, UniqueSelectors).RotateEmergency(RSA2048, 0, ActionRetire, testTime, DefaultPolicy())
	if err != nil {
		t.Fatal(err)
	}
	ring = ring.RequireReconfirmation(testTime, testTime)
	if k, _ := ring.KeyByID(1); k.Stage != Revoked {
		t.Errorf("the compromised key is %s, want revoked", k.Stage)
	}
	if _, err := DecodeRing(string(ring.AppendEncoded(nil)), payloadLookup(ring)); err != nil {
		t.Errorf("DecodeRing() = %v, want nil", err)
	}
}
