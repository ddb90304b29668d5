package state

import (
	"bytes"
	"errors"
	"fmt"
	"reflect"
	"strings"
	"testing"

	"authd/cluster/state/apply"
	"authd/cluster/state/audit"
)

func TestParseStorageVersion(t *testing.T) {
	for _, v := range []StorageVersion{FirstStorageVersion, {2, "v1.1.0"}, {65535, "(devel) commit 1a2b3c"}} {
		if got, err := ParseStorageVersion(v.String()); err != nil || got != v {
			t.Errorf("%q is read as %+v (%v)", v, got, err)
		}
	}
	if v, err := ParseStorageVersion("storage version 7 for authd v3.0.0, read by ten planets"); err != nil || v != (StorageVersion{7, "v3.0.0"}) {
		t.Errorf("a later release's words: %+v (%v)", v, err)
	}
	for _, text := range []string{"", "level", "level 0", "level x", "7", "level 70000"} {
		if v, err := ParseStorageVersion(text); err == nil {
			t.Errorf("%q is read as %+v", text, v)
		}
	}
	err := StorageVersion{MaxStorageVersion + 1, "v1.1.0"}.Check()
	if !errors.Is(err, ErrOtherRelease) || !strings.Contains(err.Error(), "install authd v1.1.0 or later") {
		t.Errorf("a storage version that is not known: %v", err)
	}
}

// applyStorageVersion applies c without encoding it, because DecodeBatch would reject a version
// that this release does not support.
func applyStorageVersion(st State, c SetStorageVersion) (State, *apply.Rejection) {
	st, results, _ := st.Apply(st.Index()+1, []Entry{{At: st.Time(), Command: c}})
	return st, results[0].Rejection
}

func TestStorageVersionMonotonicAndPinnable(t *testing.T) {
	next := StorageVersion{2, "v1.1.0"}
	f := newFixture(t)
	f.mustApply(SetStorageVersion{Pin: new(true)})
	pinned, r := applyStorageVersion(f.st, SetStorageVersion{StorageVersion: next})
	if r == nil || r.Kind != apply.KindConflict || pinned.StorageVersion() != FirstStorageVersion {
		t.Errorf("raised while it is pinned: %v", r)
	}
	st, _ := applyStorageVersion(f.st, SetStorageVersion{StorageVersion: next, Pin: new(false)})
	st, _ = applyStorageVersion(st, SetStorageVersion{StorageVersion: FirstStorageVersion})
	if st.StorageVersion() != next || st.StorageVersionPinned() {
		t.Errorf("level %+v, want %+v", st.StorageVersion(), next)
	}
}

// A starting node renders the answers of pools and platform zones by the rules of the current
// storage version. All nodes must therefore render them again when the version rises.
func TestRaisingStorageVersionIsDeterministic(t *testing.T) {
	before := newVariedFixture(t).st
	st, r := applyStorageVersion(before, SetStorageVersion{StorageVersion: StorageVersion{MaxStorageVersion + 1, "v1.1.0"}})
	if r != nil {
		t.Fatal(r)
	}
	if st.RecomputeChecksum(nil) != st.Checksum() || st.Checksum() == before.Checksum() {
		t.Error("the sum is not that of the machine")
	}
	if diff := buildIndex(before).Diff(buildIndex(st)); len(diff) != 0 {
		t.Errorf("no rule asks for the next storage version, and the answers change: %v", diff)
	}
	replayed, _ := applyStorageVersion(before, SetStorageVersion{StorageVersion: StorageVersion{MaxStorageVersion + 1, "v1.1.0"}})
	if !bytes.Equal(mustSnapshot(t, st), mustSnapshot(t, replayed)) {
		t.Error("the same log gives another machine")
	}
	if text := mustSnapshot(t, st); !bytes.HasPrefix(text, fmt.Appendf(nil, "authd snapshot, storage version %d for authd v1.1.0\n", MaxStorageVersion+1)) {
		t.Errorf("the snapshot begins with %q", text[:40])
	}
	if _, err := ReadSnapshot(bytes.NewReader(mustSnapshot(t, st))); !errors.Is(err, ErrOtherRelease) {
		t.Errorf("a program that doesn't know the storage version reads its snapshot: %v", err)
	}
}

func TestDecodeBatchRejectsUnsupportedStorageVersion(t *testing.T) {
	batch, err := EncodeBatch([]Entry{{At: 1, Command: SetStorageVersion{StorageVersion: StorageVersion{MaxStorageVersion + 1, "v1.1.0"}}}})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := DecodeBatch(batch); !errors.Is(err, ErrOtherRelease) || !strings.Contains(err.Error(), "v1.1.0") {
		t.Errorf("decoding it: %v", err)
	}
}

func TestOnlyNonzeroFieldsRequireStorageVersion(t *testing.T) {
	type part struct {
		Old int
		New string `since:"1"`
	}
	type command struct {
		Parts []part
		By    map[string]*part
	}
	for _, c := range []struct {
		value   any
		version uint16
	}{
		{command{}, 0},
		{command{Parts: []part{{Old: 1}}}, 0},
		{command{Parts: []part{{}, {New: "x"}}}, 1},
		{command{By: map[string]*part{"a": nil, "b": {New: "x"}}}, 1},
	} {
		if got := storageVersionOf(reflect.ValueOf(c.value)); got != c.version {
			t.Errorf("%+v needs %d, want %d", c.value, got, c.version)
		}
	}
	if !hasVersionTags(reflect.TypeFor[command](), map[reflect.Type]bool{}) || hasVersionTags(reflect.TypeFor[audit.Event](), map[reflect.Type]bool{}) {
		t.Error("types with storage versions are not told from others")
	}
}
