package disk

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"authd/cluster/state"
)

func newApplied(t *testing.T) (*Applied, string) {
	t.Helper()
	path := filepath.Join(t.TempDir(), appliedFile)
	return reopen(t, path), path
}

func reopen(t *testing.T, path string) *Applied {
	t.Helper()
	m, err := openApplied(path, nil, func(err error) { t.Errorf("late sync: %v", err) })
	must(t, err)
	t.Cleanup(func() { m.close() })
	return m
}

// tear overwrites the second half of a slot.
func tear(t *testing.T, path string, slot int) {
	t.Helper()
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	must(t, err)
	_, err = f.WriteAt(make([]byte, slotSize/2), int64(slot)*slotSpacing+slotSize/2)
	must(t, err)
	must(t, f.Close())
}

func TestAppliedIndexSurvivesTheProcessWithoutASync(t *testing.T) {
	m, path := newApplied(t)
	for i := range uint64(10) {
		must(t, m.Advance(i+1))
	}
	if got := reopen(t, path).Get().Index; got != 10 {
		t.Errorf("index %d, want 10", got)
	}
}

func TestTornWriteNeverReachesTheLastSyncedIndex(t *testing.T) {
	m, path := newApplied(t)
	for round := range uint64(7) {
		must(t, m.Advance(round*10+1))
		must(t, m.Sync(round*10+1))
		must(t, m.Advance(round*10+2))
		must(t, m.Advance(round*10+3))
		m.mu.Lock()
		slot := m.writing
		m.mu.Unlock()
		tear(t, path, slot)
		if got := reopen(t, path).Get().Index; got != round*10+1 {
			t.Fatalf("round %d: index %d after a torn write, want the synced %d", round, got, round*10+1)
		}
	}
}

func TestAppliedIndexWrittenDuringASyncSparesBothOtherSlots(t *testing.T) {
	m, _ := newApplied(t)
	must(t, m.Advance(1))
	must(t, m.Sync(1))
	must(t, m.Advance(2))
	// What sync does before it waits for the disk.
	m.mu.Lock()
	syncing, durable := m.writing, m.durable
	m.mu.Unlock()
	must(t, m.Sync(2))
	if m.writing == syncing || m.writing == durable {
		t.Errorf("writes go to slot %d, while %d is synced and %d is the last known on disk", m.writing, syncing, durable)
	}
}

func TestDestroyedAppliedIndexSaysThatNothingIsKnown(t *testing.T) {
	m, path := newApplied(t)
	must(t, m.Advance(7))
	must(t, m.close())
	for slot := range slots {
		tear(t, path, slot)
	}
	if got := reopen(t, path).Get(); got != (Position{}) {
		t.Errorf("read %+v from a destroyed file", got)
	}
}

func TestNoChangedByteOfTheAppliedIndexStopsANode(t *testing.T) {
	m, path := newApplied(t)
	for _, index := range []uint64{6, 7} { // each in a slot of its own
		must(t, m.Advance(index))
		must(t, m.Sync(index))
	}
	must(t, m.close())
	good, err := os.ReadFile(path)
	must(t, err)
	for slot := range slots {
		for at := range slotSize {
			damaged := slices.Clone(good)
			damaged[slot*slotSpacing+at] ^= 2
			must(t, os.WriteFile(path, damaged, 0o600))
			if got := reopen(t, path).Get().Index; got != 6 && got != 7 {
				t.Errorf("byte %d of slot %d: index %d", at, slot, got)
			}
		}
	}
}

func TestAppliedIndexOfAnotherReleaseIsRefused(t *testing.T) {
	path := filepath.Join(t.TempDir(), appliedFile)
	content := make([]byte, slots*slotSpacing)
	copy(content, slotWord+"2 and a layout of its own")
	must(t, os.WriteFile(path, content, 0o600))
	if _, err := openApplied(path, nil, nil); !errors.Is(err, state.ErrOtherRelease) {
		t.Errorf("opening it: %v", err)
	}
}

func TestAppliedIndexKeepsBaseAndDebt(t *testing.T) {
	m, path := newApplied(t)
	want := Position{Index: 9, RestoreIndex: 8, CatchUpIndex: 12}
	must(t, m.Update(func(v *Position) { *v = want }))
	must(t, m.Advance(10))
	want.Index = 10
	if got := reopen(t, path).Get(); got != want {
		t.Errorf("read %+v, want %+v", got, want)
	}
}

func TestAppliedIndexThatFailedToSyncNeverSaysThatItDid(t *testing.T) {
	m, err := openApplied(filepath.Join(t.TempDir(), appliedFile), nil, func(error) {})
	must(t, err)
	must(t, m.Advance(1))
	must(t, m.file.Close()) // as a disk that is gone
	for try := range 2 {
		if err := m.Sync(1); err == nil {
			t.Fatalf("sync %d: index 1 is on disk, it says", try+1)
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
	f.Add(encodeSlot(Position{Index: 1, RestoreIndex: 2, CatchUpIndex: 3}, 4))
	f.Add(make([]byte, slotSize))
	f.Fuzz(func(t *testing.T, b []byte) {
		if len(b) < slotSize {
			return
		}
		v, sequence, ok := decodeSlot(b[:slotSize])
		if ok && string(encodeSlot(v, sequence)[:44]) != string(b[:44]) {
			t.Errorf("slot %x reads as %+v, %d", b[:slotSize], v, sequence)
		}
	})
}
