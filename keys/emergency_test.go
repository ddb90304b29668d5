package keys

import (
	"maps"
	"strings"
	"testing"
)

// TestEmergencyIsRefusedForWhatIsNoKeyOfTheDomain and changes nothing then.
func TestEmergencyIsRefusedForWhatIsNoKeyOfTheDomain(t *testing.T) {
	r, err := NewRing(UniqueSelectors, 0, someTime, []Material{testMaterial(1, RSA2048, "s1"), testMaterial(2, Ed25519, "s2")}, nil)
	if err != nil {
		t.Fatal(err)
	}
	for what, c := range map[string]struct {
		from uint32
		old  OldKeyAction
		at   int64
		says string
	}{
		"no such key":      {9, ActionRetire, someTime, "no such key"},
		"of the other":     {2, ActionRetire, someTime, "no such key"},
		"no such action":   {1, 0, someTime, "action 0"},
		"a time before us": {1, ActionRetire, 0, "1970"},
	} {
		if _, err := r.RotateEmergency(RSA2048, c.from, c.old, c.at, DefaultPolicy()); err == nil || !strings.Contains(err.Error(), c.says) {
			t.Errorf("%s: %v, want …%s…", what, err, c.says)
		}
	}
}

// An emergency that is asked for again does not begin its ten minutes anew, and a
// plain rotation does not take away its urgency.
func TestRepeatedWishesChangeNothing(t *testing.T) {
	late := int64(someTime + 10_000)
	r, err := readyPair(t, UniqueSelectors).RotateEmergency(RSA2048, 1, ActionRevokeWhenSwitched, late, DefaultPolicy())
	if err != nil {
		t.Fatal(err)
	}
	again, err := r.RotateEmergency(RSA2048, 1, ActionRevokeWhenSwitched, late+60, DefaultPolicy())
	if k, _ := again.KeyByID(1); err != nil || k.RevokeDeadline != late+seconds(DefaultPolicy().EmergencyTimeout) {
		t.Errorf("revoked at %d at the latest, %v", k.RevokeDeadline-late, err)
	}
	waiting, err := NewRing(UniqueSelectors, 0, someTime, []Material{testMaterial(1, RSA2048, "s1")}, nil)
	if err != nil {
		t.Fatal(err)
	}
	if waiting, err = waiting.RotateEmergency(RSA2048, 0, ActionRevoke, late, DefaultPolicy()); err != nil {
		t.Fatal(err)
	}
	renewed, err := waiting.RequestRotation(RSA2048)
	if err != nil || !maps.Equal(renewed.PendingSwitch, waiting.PendingSwitch) {
		t.Errorf("%+v became %+v, %v", waiting.PendingSwitch, renewed.PendingSwitch, err)
	}
	// Nothing signs yet: the old key stays until something does.
	bare, err := r.ForceRevoke(2, late)
	if err != nil {
		t.Fatal(err)
	}
	if kept, err := bare.RotateEmergency(RSA2048, 1, ActionRevoke, late, DefaultPolicy()); err != nil {
		t.Error(err)
	} else if k, _ := kept.KeyByID(1); k.Stage != Retired {
		t.Errorf("no key signs, and key 1 is %s", k.Stage)
	}
}

func TestRenewalIsRefusedForKeysKeptElsewhere(t *testing.T) {
	public := Material{Algorithm: RSA2048, Selector: "elsewhere", Payload: "v=DKIM1; k=rsa; p=key1", PublicOnly: true, Imported: true}
	r, err := NewRing(UniqueSelectors, 0, someTime, []Material{public}, []Material{testMaterial(2, RSA2048, "s2")})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := r.RequestRotation(RSA2048); err == nil || !strings.Contains(err.Error(), "elsewhere") {
		t.Errorf("%v", err)
	}
}

// The key that an emergency replaces retires where that was asked for, also where
// another key that signs elsewhere has the third slot.
func TestEmergencyThatRetiresSparesTheKeyItReplaces(t *testing.T) {
	late := int64(someTime + 10_000)
	r, err := readyPair(t, FixedSlots).Import(&Material{Algorithm: RSA2048, Payload: "v=DKIM1; k=rsa; p=elsewhere", PublicOnly: true, Imported: true}, late)
	if err != nil || len(r.Keys) != slotCount {
		t.Fatalf("%d keys, %v", len(r.Keys), err)
	}
	if r, err = r.RotateEmergency(RSA2048, 1, ActionRetire, late, DefaultPolicy()); err != nil {
		t.Fatal(err)
	}
	if k, _ := r.KeyByID(1); k.Stage != Retired {
		t.Errorf("it is %s", k.Stage)
	}
}

// What is said of the next key's time comes true where nothing is in the way.
func TestOutlookIsWhenTheNextKeyIsReady(t *testing.T) {
	for _, c := range []struct {
		mode   SelectorMode
		freeAt map[string]int64
		given  map[string]LastDelivery
	}{
		{UniqueSelectors, nil, nil},
		{FixedSlots, map[string]int64{"k2": someTime + 900, "k3": someTime + 700}, nil},
		{FixedSlots, map[string]int64{"k2": someTime + 900, "k3": someTime + 700}, map[string]LastDelivery{"k3": {someTime - 500, true}}},
	} {
		mode := c.mode
		r, err := NewRing(mode, 0, someTime, []Material{testMaterial(1, RSA2048, map[SelectorMode]string{UniqueSelectors: "s1"}[mode])}, nil)
		if err != nil {
			t.Fatal(err)
		}
		r.SlotFreeAt, r.LastDeliveries = c.freeAt, c.given
		said := r.EarliestSwitchAt(RSA2048, someTime, DefaultPolicy())
		_, due, ok := r.NextStep(DefaultPolicy())
		m := testMaterial(2, RSA2048, map[SelectorMode]string{UniqueSelectors: "s2"}[mode])
		if !ok {
			t.Fatalf("%s: nothing is planned", mode)
		}
		if r, err = r.ApplyStep(Step{Kind: StepPublish, Algorithm: RSA2048}, due, DefaultPolicy(), &m); err != nil {
			t.Fatal(err)
		}
		if again := r.EarliestSwitchAt(RSA2048, due, DefaultPolicy()); again != said {
			t.Errorf("%s: said %d, once it was published %d", mode, said-someTime, again-someTime)
		}
		r = stepped(t, r, due, Step{Kind: StepConfirm, KeyID: 2})
		if k, _ := r.StandbyKey(RSA2048); r.ReadyAt(k) != said {
			t.Errorf("%s: said %d, ready %d seconds on", mode, said-someTime, r.ReadyAt(k)-someTime)
		}
	}
	// Where every slot holds a key, the first to be free is the one that was revoked.
	full := stepped(t, readyPair(t, FixedSlots), someTime+10_000, Step{Kind: StepActivate, KeyID: 2})
	full, err := full.Import(&Material{Algorithm: RSA2048, Payload: "v=DKIM1; k=rsa; p=elsewhere", PublicOnly: true, Imported: true}, someTime+10_000)
	if err != nil {
		t.Fatal(err)
	}
	if full, err = full.Revoke(1, someTime+10_000); err != nil {
		t.Fatal(err)
	}
	said, free := full.EarliestSwitchAt(RSA2048, someTime+10_000, DefaultPolicy()), full.SlotFreeAt["k1"]
	full = stepped(t, full, free, Step{Kind: StepRemove, KeyID: 1})
	if again := full.EarliestSwitchAt(RSA2048, free, DefaultPolicy()); said != again || said <= free {
		t.Errorf("said %d, once the slot was free %d", said-free, again-free)
	}
}

// A key that comes back by hand is of no rotation, though one waits for its standby.
func TestKeyThatIsRolledBackWasBroughtByNoRotation(t *testing.T) {
	const at = someTime + 10_000
	before := stepped(t, readyPair(t, UniqueSelectors), at, Step{Kind: StepActivate, KeyID: 2})
	waits, err := before.RequestRotation(RSA2048)
	if err != nil || len(waits.PendingSwitch) == 0 {
		t.Fatal(err, waits.PendingSwitch)
	}
	back := stepped(t, waits.JoinBulkRotation(7, before), at, Step{Kind: StepActivate, KeyID: 1})
	if k, _ := back.KeyByID(1); k.Stage != Active || k.ActivatedByRotation != 0 {
		t.Errorf("%s, brought by %d", k.Stage, k.ActivatedByRotation)
	}
}
