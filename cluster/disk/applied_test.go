package disk

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"authd/state"
)

func newTestAppliedFile(t *testing.T) (*appliedIndexFile, string) {
	t.Helper()
	path := filepath.Join(t.TempDir(), appliedIndexFileName)
	return mustOpenAppliedFile(t, path), path
}

func mustOpenAppliedFile(t *testing.T, path string) *appliedIndexFile {
	t.Helper()
	a, err := openAppliedIndexFile(path, nil, func(err error) { t.Errorf("background sync: %v", err) })
	must(t, err)
	t.Cleanup(func() { a.close() })
	return a
}

// simulateTornWrite simulates a torn write by zeroing the second half of a slot.
func simulateTornWrite(t *testing.T, path string, slot int) {
	t.Helper()
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	must(t, err)
	_, err = f.WriteAt(make([]byte, slotSize/2), int64(slot)*slotSpacing+slotSize/2)
	must(t, err)
	must(t, f.Close())
}

func TestAppliedIndexSurvivesKillWithoutSync(t *testing.T) {
	a, path := newTestAppliedFile(t)
	for i := range uint64(10) {
		must(t, a.Advance(i+1))
	}
	if got := mustOpenAppliedFile(t, path).Get().AppliedIndex; got != 10 {
		t.Errorf("index after reopening = %d, want 10", got)
	}
}

func TestTornWritePreservesSyncedIndex(t *testing.T) {
	a, path := newTestAppliedFile(t)
	for round := range uint64(7) {
		must(t, a.Advance(round*10+1))
		must(t, a.Sync(round*10+1))
		must(t, a.Advance(round*10+2))
		must(t, a.Advance(round*10+3))
		a.mu.Lock()
		slot := a.writeSlot
		a.mu.Unlock()
		simulateTornWrite(t, path, slot)
		if got := mustOpenAppliedFile(t, path).Get().AppliedIndex; got != round*10+1 {
			t.Fatalf("round %d: index %d after a torn write, want the synced %d", round, got, round*10+1)
		}
	}
}

func TestSyncRedirectsWritesToThirdSlot(t *testing.T) {
	a, _ := newTestAppliedFile(t)
	must(t, a.Advance(1))
	must(t, a.Sync(1))
	must(t, a.Advance(2))
	// Note the slot that the next Sync will flush, and the one that is durable until then.
	a.mu.Lock()
	syncing, durable := a.writeSlot, a.durableSlot
	a.mu.Unlock()
	must(t, a.Sync(2))
	if a.writeSlot == syncing || a.writeSlot == durable {
		t.Errorf("writeSlot = %d, want neither the slot being synced (%d) nor the previous durable slot (%d)",
			a.writeSlot, syncing, durable)
	}
}

func TestDestroyedAppliedIndexReadsAsZero(t *testing.T) {
	a, path := newTestAppliedFile(t)
	must(t, a.Advance(7))
	must(t, a.close())
	for slot := range numPositionSlots {
		simulateTornWrite(t, path, slot)
	}
	if got := mustOpenAppliedFile(t, path).Get(); got != (Position{}) {
		t.Errorf("Get() = %+v after destroying all slots, want the zero Position", got)
	}
}

func TestAppliedIndexToleratesAnyCorruptByte(t *testing.T) {
	a, path := newTestAppliedFile(t)
	for _, index := range []uint64{6, 7} {
		// Each index goes to a different slot.
		must(t, a.Advance(index))
		must(t, a.Sync(index))
	}
	must(t, a.close())
	good, err := os.ReadFile(path)
	must(t, err)
	for slot := range numPositionSlots {
		for offset := range slotSize {
			damaged := slices.Clone(good)
			damaged[slot*slotSpacing+offset] ^= 2
			must(t, os.WriteFile(path, damaged, 0o600))
			if got := mustOpenAppliedFile(t, path).Get().AppliedIndex; got != 6 && got != 7 {
				t.Errorf("after corrupting byte %d of slot %d: index = %d, want 6 or 7", offset, slot, got)
			}
		}
	}
}

func TestAppliedIndexRejectsOtherVersion(t *testing.T) {
	path := filepath.Join(t.TempDir(), appliedIndexFileName)
	content := make([]byte, numPositionSlots*slotSpacing)
	copy(content, slotMagicPrefix+"2 and a layout of its own")
	must(t, os.WriteFile(path, content, 0o600))
	if _, err := openAppliedIndexFile(path, nil, nil); !errors.Is(err, state.ErrIncompatibleRelease) {
		t.Errorf("openAppliedIndexFile() error = %v, want ErrIncompatibleRelease", err)
	}
}

func TestAdvancePreservesOtherPositionFields(t *testing.T) {
	a, path := newTestAppliedFile(t)
	want := Position{AppliedIndex: 9, InstalledSnapshotIndex: 8, CatchUpIndex: 12}
	must(t, a.Update(func(v *Position) { *v = want }))
	must(t, a.Advance(10))
	want.AppliedIndex = 10
	if got := mustOpenAppliedFile(t, path).Get(); got != want {
		t.Errorf("Get() = %+v, want %+v", got, want)
	}
}

func TestAppliedIndexSyncErrorIsPermanent(t *testing.T) {
	a, err := openAppliedIndexFile(filepath.Join(t.TempDir(), appliedIndexFileName), nil, func(error) {})
	must(t, err)
	must(t, a.Advance(1))
	must(t, a.file.Close()) // simulate a failed disk
	for attempt := range 2 {
		if err := a.Sync(1); err == nil {
			t.Fatalf("attempt %d: Sync(1) succeeded, want error", attempt+1)
		}
	}
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func FuzzDecodeSlot(f *testing.F) {
	f.Add(encodeSlot(Position{AppliedIndex: 1, InstalledSnapshotIndex: 2, CatchUpIndex: 3}, 4))
	f.Add(make([]byte, slotSize))
	f.Fuzz(func(t *testing.T, b []byte) {
		if len(b) < slotSize {
			return
		}
		v, sequence, ok := decodeSlot(b[:slotSize])
		if ok && string(encodeSlot(v, sequence)[:44]) != string(b[:44]) {
			t.Errorf("slot %x decodes to %+v with sequence %d, which does not encode to the same bytes",
				b[:slotSize], v, sequence)
		}
	})
}
