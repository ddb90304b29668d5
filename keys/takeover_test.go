package keys

import "testing"

// TestNoWayBackToAKeyThatWasRevokedSinceABackup, though the backup has it retired.
func TestNoWayBackToAKeyThatWasRevokedSinceABackup(t *testing.T) {
	const at = someTime + 10_000
	backup := stepped(t, readyPair(t, UniqueSelectors), at, Step{Kind: StepActivate, KeyID: 2})
	back := Step{Kind: StepActivate, KeyID: 1}
	stepped(t, backup.RestoreOver(backup, at+1), at+1, back)
	now, err := backup.Revoke(1, at+1)
	if err != nil {
		t.Fatal(err)
	}
	for what, other := range map[string]Ring{"revoked": now, "gone": {}} {
		if _, err := backup.RestoreOver(other, at+2).ApplyStep(back, at+2, DefaultPolicy(), nil); err == nil {
			t.Errorf("%s meanwhile, the key signs again at once", what)
		}
	}
}

// TestSlotsThatAnotherRingServedAreFilledOnceCachesLetGo, though the backup has them empty.
func TestSlotsThatAnotherRingServedAreFilledOnceCachesLetGo(t *testing.T) {
	backup, err := NewRing(FixedSlots, 0, someTime, []Material{testMaterial(1, RSA2048, "")}, nil)
	if err != nil {
		t.Fatal(err)
	}
	const at = someTime + 10_000
	now := stepped(t, readyPair(t, FixedSlots), at, Step{Kind: StepActivate, KeyID: 2})
	ring := backup.RestoreOver(now, at)
	if freed := ring.SlotFreeAt["k2"]; freed != at+TTLLong+TTLOverrunMargin || ring.gap("k2") != TTLLong+TTLOverrunMargin || ring.LastDeliveries["k2"] != (LastDelivery{At: at}) {
		t.Errorf("k2, which signed, is free %d s later, its next key waits %d s, given out %+v", freed-at, ring.gap("k2"), ring.LastDeliveries["k2"])
	}
	if place, err := ring.NextPlacement(RSA2048, at); err != nil || place.Selector != "k3" {
		t.Errorf("the next key goes to %q, %v", place.Selector, err)
	}
}

// What the names answered meanwhile is the other ring's to say, and so is when nodes
// confirmed it.
func TestBackupTakesOverWhatTheOtherRingWaitsFor(t *testing.T) {
	const at = someTime + 10_000
	backup := readyPair(t, FixedSlots)
	backup.SlotFreeAt = map[string]int64{"k1": at + 700, "k3": at + 100}
	now := backup.clone()
	now.SlotFreeAt = map[string]int64{"k1": at + 500, "k3": at + 500}
	now.LastDeliveries = map[string]LastDelivery{"k3": {at - 100, true}}
	ring := backup.RestoreOver(now, at)
	if ring.SlotFreeAt["k1"] != at+700 || ring.SlotFreeAt["k3"] != at+500 || ring.LastDeliveries["k3"] != (LastDelivery{at - 100, true}) {
		t.Errorf("freed %v, given out %v", ring.SlotFreeAt, ring.LastDeliveries)
	}
	if k, _ := ring.StandbyKey(RSA2048); k.ConfirmedAt != someTime {
		t.Error("a standby that both have, confirmed, is confirmed no more")
	}
	now.Keys[1].ConfirmedAt = 0
	if k, _ := backup.RestoreOver(now, at).StandbyKey(RSA2048); k.ConfirmedAt != 0 {
		t.Error("a standby that nodes had yet to confirm is confirmed by a backup")
	}
}
