package keys

import (
	"bytes"
	"encoding/binary"
	"math/big"
	"reflect"
	"slices"
	"strings"
	"testing"
)

func TestRingEncodingRoundTrip(t *testing.T) {
	for _, mode := range []SelectorMode{UniqueSelectors, FixedSlots} {
		r := testRing(t, mode)
		encoded := r.AppendEncoded(nil)
		decoded, err := DecodeRing(string(encoded), payloadLookup(r))
		if err != nil {
			t.Fatal(err)
		}
		if !reflect.DeepEqual(r, decoded) {
			t.Errorf("%s: DecodeRing() = %+v, want %+v", mode, decoded, r)
		}
	}
}

func TestEncodedRingIsSmall(t *testing.T) {
	for mode, limit := range map[SelectorMode]int{UniqueSelectors: 88, FixedSlots: 48} {
		r := testRing(t, mode)
		length := len(r.AppendEncoded(nil))
		for _, k := range r.Keys {
			length -= len(k.SealedPrivateKey)
		}
		if length > limit {
			t.Errorf("%s: four keys take %d bytes besides the sealed keys, want at most %d", mode, length, limit)
		}
	}
}

func TestEqualRingsEncodeToEqualBytes(t *testing.T) {
	a := testRing(t, UniqueSelectors)
	b := testRing(t, UniqueSelectors)
	b.RemovedAtBySelector = map[string]int64{}
	b.RollbackTarget = map[Algorithm]uint32{}
	if !bytes.Equal(a.AppendEncoded(nil), b.AppendEncoded(nil)) {
		t.Error("nil and empty maps encode differently, want equal bytes")
	}
	a.RemovedAtBySelector = map[string]int64{"a": 1, "b": 2, "c": 3, "d": 4}
	want := a.AppendEncoded(nil)
	for range 20 {
		if !bytes.Equal(a.AppendEncoded(nil), want) {
			t.Fatal("encoding depends on map iteration order, want equal bytes")
		}
	}
}

// Snapshots contain encoded rings, so DecodeRing must reject any ring that no sequence of steps
// produces.
func TestDecodeRingRejectsImpossibleRings(t *testing.T) {
	p := DefaultPolicy()
	valid := mustApplySteps(t, ringWithConfirmedStandby(t, UniqueSelectors), testTime+10_000, Step{Kind: StepActivate, KeyID: 2})
	if _, err := DecodeRing(string(valid.AppendEncoded(nil)), payloadLookup(valid)); err != nil {
		t.Fatal(err)
	}
	for name, tt := range map[string]struct {
		change  func(*Ring)
		wantErr string
	}{
		"ID not below NextID":            {func(r *Ring) { r.NextID = 2 }, "next ID"},
		"duplicate ID":                   {func(r *Ring) { r.Keys[1].ID = 1 }, "not increasing"},
		"two active keys":                {func(r *Ring) { r.Keys[0].Stage = Active }, "two active"},
		"duplicate selector":             {func(r *Ring) { r.Keys[1].Selector = "s1" }, "same selector"},
		"active key with RevokeDeadline": {func(r *Ring) { r.Keys[1].RevokeDeadline = testTime }, "has a revocation time"},
		"active key with InUseUntil":     {func(r *Ring) { r.Keys[1].RevocationPostponedUntil = testTime + 20_000 }, "has a revocation time"},
		"pending switch during deletion": {func(r *Ring) {
			r.PendingSwitch = map[Algorithm]PendingSwitch{RSA2048: {OldKeyID: 2, OldKeyAction: ActionRetire}}
			r.DeletingSince = testTime
		}, "not active"},
		"pending switch for an inactive key": {func(r *Ring) {
			r.PendingSwitch = map[Algorithm]PendingSwitch{RSA2048: {OldKeyID: 1, OldKeyAction: ActionRetire}}
		}, "not active"},
	} {
		r := valid.clone()
		r.Keys = slices.Clone(r.Keys)
		tt.change(&r)
		if _, err := DecodeRing(string(r.AppendEncoded(nil)), payloadLookup(valid)); err == nil || !strings.Contains(err.Error(), tt.wantErr) {
			t.Errorf("%s: DecodeRing() = %v, want an error containing %q", name, err, tt.wantErr)
		}
	}
	active, err := NewRing(UniqueSelectors, 0, testTime, []Material{testMaterial(1, RSA2048, "s1")}, nil)
	if err != nil {
		t.Fatal(err)
	}
	active.RemovedAtBySelector = map[string]int64{"zzza": 1, "zzzb": 1}
	encoded := string(active.AppendEncoded(nil))
	const flagsOffset, createdAtEnd = 6, 6 + 4 + 5 // offsets for the only key; see AppendEncoded
	if encoded[flagsOffset] != flagActivatedAt {
		t.Fatalf("encoding = %x, want the key's flags at offset %d", encoded, flagsOffset)
	}
	for name, tt := range map[string]struct{ encoded, wantErr string }{
		"a removed selector twice":       {strings.Replace(encoded, "zzzb", "zzza", 1), "not in order"},
		"an unknown flag":                {encoded[:flagsOffset] + string(binary.AppendUvarint(nil, flagCompromised<<1|flagActivatedAt)) + encoded[flagsOffset+1:], "flags"},
		"explicit zero publish interval": {encoded[:flagsOffset] + string(rune(flagActivatedAt|flagPublishInterval)) + encoded[flagsOffset+1:createdAtEnd] + "\x00" + encoded[createdAtEnd:], "is 0"},
	} {
		if _, err := DecodeRing(tt.encoded, payloadLookup(active)); err == nil || !strings.Contains(err.Error(), tt.wantErr) {
			t.Errorf("%s: DecodeRing() = %v, want an error containing %q", name, err, tt.wantErr)
		}
	}
	// Publishing fails at the limits for key IDs and reserved selectors.
	last := valid.clone()
	last.NextID = 1<<32 - 1
	m := testMaterial(1<<32-1, RSA2048, "s9")
	if _, err := last.ApplyStep(Step{Kind: StepPublish, Algorithm: RSA2048}, testTime+20_000, p, &m); err == nil || !strings.Contains(err.Error(), "exhausted") {
		t.Errorf("publish with the largest ID = %v, want an error that IDs are used up", err)
	}
	full := valid.clone()
	for i := range maxReservedSelectors - len(full.Keys) {
		full.RemovedAtBySelector["f"+big.NewInt(int64(i)).String()] = 1
	}
	m = testMaterial(3, RSA2048, "s9")
	if _, err := full.ApplyStep(Step{Kind: StepPublish, Algorithm: RSA2048}, testTime+20_000, p, &m); err == nil || !strings.Contains(err.Error(), "try again in a month") {
		t.Errorf("publish with too many reserved selectors = %v, want an error that advises waiting a month", err)
	}
	delete(full.RemovedAtBySelector, "f0")
	if _, err := full.ApplyStep(Step{Kind: StepPublish, Algorithm: RSA2048}, testTime+20_000, p, &m); err != nil {
		t.Error(err)
	}
}

// A ring is encoded as version 2 if a switch is pending, and as version 1 otherwise. No other
// encoding of it is accepted.
func TestVersion2EncodingIsCanonical(t *testing.T) {
	r, err := NewRing(UniqueSelectors, 0, testTime, []Material{testMaterial(1, RSA2048, "s1"), testMaterial(2, Ed25519, "s2")}, nil)
	if err != nil {
		t.Fatal(err)
	}
	v1 := string(r.AppendEncoded(nil))
	for _, a := range []Algorithm{Ed25519, RSA2048} {
		if r, err = r.RotateEmergency(a, 0, ActionRevoke, testTime, DefaultPolicy()); err != nil {
			t.Fatal(err)
		}
	}
	v2 := string(r.AppendEncoded(nil))
	if v1[0] != ringEncodingV1 || v2[0] != ringEncodingV2 {
		t.Fatalf("versions without and with a pending switch = %d and %d, want 1 and 2", v1[0], v2[0])
	}
	decoded, err := DecodeRing(v2, payloadLookup(r))
	if err != nil || decoded.PendingSwitch[RSA2048] != (PendingSwitch{OldKeyID: 1, OldKeyAction: ActionRevoke}) || decoded.PendingSwitch[Ed25519] != (PendingSwitch{OldKeyID: 2, OldKeyAction: ActionRevoke}) {
		t.Fatalf("decoded PendingSwitch = %+v, error %v; want ActionRevoke for keys 1 and 2", decoded.PendingSwitch, err)
	}
	body := v2[1 : len(v2)-13] // without LastDeliveryBySlot and the two pending switches
	for name, tt := range map[string]struct{ encoded, wantErr string }{
		"no pending switch":             {"\x02" + body + "\x00\x00\x00", "version 1"},
		"three pending switches":        {"\x02" + body + "\x00\x00\x03", "3 items"},
		"version 2 fields in version 1": {"\x01" + v2[1:], "trailing bytes"},
		"no such action":                {"\x02" + body + "\x00\x00\x01\x01\x04\x00\x01\x00", "action 4"},
		"no such flag":                  {"\x02" + body + "\x00\x00\x01\x01\x01\x08\x01\x00", "flags"},
		"no such algorithm":             {"\x02" + body + "\x00\x00\x01\x07\x01\x00\x01\x00", "not active"},
		"another key":                   {"\x02" + body + "\x00\x00\x01\x01\x01\x00\x02\x00", "not active"},
		"out of order":                  {"\x02" + body + "\x00\x00\x02\x02\x01\x00\x02\x00\x01\x01\x00\x01\x00", "order"},
		"duplicate algorithm":           {"\x02" + body + "\x00\x00\x02\x01\x01\x00\x01\x00\x01\x01\x00\x01\x00", "order"},
		"trailing data":                 {"\x02" + body + "\x07\x00\x00\x01", "trailing bytes"},
		"slot deliveries without slots": {"\x02" + body + "\x00\x01\x02k1\x02\x00", "not in CNAME mode"},
		"truncated":                     {v2[:len(v2)-1], "unexpected end"},
	} {
		if _, err := DecodeRing(tt.encoded, payloadLookup(r)); err == nil || !strings.Contains(err.Error(), tt.wantErr) {
			t.Errorf("%s: DecodeRing() = %v, want an error containing %q", name, err, tt.wantErr)
		}
	}
}
