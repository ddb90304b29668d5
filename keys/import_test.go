package keys

import (
	"errors"
	"strings"
	"testing"
)

func TestImportRejectsConflictsAndExcessKeys(t *testing.T) {
	late := int64(testTime + 10_000)
	imported := testMaterial(3, RSA2048, "s9")
	imported.Imported = true
	publicOnly := func(selector string) *Material {
		return &Material{Algorithm: RSA2048, Selector: selector, Payload: "v=DKIM1; k=rsa; p=public" + selector, PublicOnly: true, Imported: true}
	}
	r := ringWithConfirmedStandby(t, UniqueSelectors)
	if _, err := r.BeginDeletion(late, DefaultPolicy()).Import(&imported, late); err == nil || !strings.Contains(err.Error(), "scheduled for deletion") {
		t.Errorf("Import during deletion = %v, want an error that the domain is scheduled for deletion", err)
	}
	duplicate := testMaterial(3, RSA2048, "s9")
	duplicate.Payload = r.Keys[0].Payload
	var dupErr *DuplicateKeyError
	if _, err := r.Import(&duplicate, late); !errors.As(err, &dupErr) || dupErr.Selector != "s1" {
		t.Errorf("Import of a duplicate key = %v, want a DuplicateKeyError for s1", err)
	}
	pending, err := r.RotateEmergency(RSA2048, 1, ActionRetire, testTime, DefaultPolicy()) // the standby is not ready
	if err != nil || len(pending.PendingSwitch) != 1 {
		t.Fatalf("RotateEmergency: PendingSwitch = %+v, error %v; want one pending switch", pending.PendingSwitch, err)
	}
	if _, err := pending.Import(&imported, testTime); err == nil || !strings.Contains(err.Error(), "emergency") {
		t.Errorf("Import during an emergency rotation = %v, want an error about the emergency", err)
	}
	for mode, limit := range map[SelectorMode]int{UniqueSelectors: maxPublicOnlyKeys, FixedSlots: 1} {
		full, err := NewRing(mode, 0, testTime, []Material{testMaterial(1, RSA2048, map[SelectorMode]string{UniqueSelectors: "s1"}[mode])}, nil)
		if err != nil {
			t.Fatal(err)
		}
		for i := range limit + 1 {
			m := publicOnly("")
			m.Payload += string(rune('a' + i))
			if mode == UniqueSelectors {
				m.Selector = "p" + string(rune('a'+i))
			}
			next, err := full.Import(m, late)
			if (err == nil) != (i < limit) {
				t.Fatalf("%s: Import of public-only key %d = %v, want success for exactly %d keys", mode, i+1, err, limit)
			}
			if err == nil {
				full = next
			}
		}
	}
}

func TestPublicOnlyKeyIsNeverReplacedOnSchedule(t *testing.T) {
	publicOnly := Material{Algorithm: RSA2048, Selector: "elsewhere", Payload: "v=DKIM1; k=rsa; p=key1", PublicOnly: true, Imported: true}
	r, err := NewRing(UniqueSelectors, 0, testTime, []Material{publicOnly}, []Material{testMaterial(2, RSA2048, "s2")})
	if err != nil {
		t.Fatal(err)
	}
	p := DefaultPolicy()
	r, err = r.ApplyStep(Step{Kind: StepConfirm, Algorithm: RSA2048, KeyID: 2}, testTime, p, nil)
	if err != nil {
		t.Fatal(err)
	}
	if step, due, ok := r.NextStep(p); ok {
		t.Errorf("NextStep() = %s at %d, want no step", step.Kind, due)
	}
	r, err = r.ApplyStep(Step{Kind: StepActivate, Algorithm: RSA2048, KeyID: 2}, testTime, p, nil)
	if err != nil {
		t.Fatalf("manual activation = %v, want nil", err)
	}
	if k, _ := r.KeyByID(1); k.Stage != Retired || !k.PublicOnly || !k.Imported {
		t.Errorf("key 1 = %+v, want retired, public-only and imported", k)
	}
}
