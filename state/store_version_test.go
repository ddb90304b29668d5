package state

import (
	"bytes"
	"errors"
	"fmt"
	"reflect"
	"strings"
	"testing"

	"authd/state/apply"
	"authd/state/audit"
)

func TestParseStorageVersion(t *testing.T) {
	for _, v := range []StorageVersion{MinStorageVersion, {2, "v1.1.0"}, {65535, "(devel) commit 1a2b3c"}} {
		if got, err := ParseStorageVersion(v.String()); err != nil || got != v {
			t.Errorf("ParseStorageVersion(%q) = %+v, %v; want the original version", v, got, err)
		}
	}
	if v, err := ParseStorageVersion("storage version 7 for authd v3.0.0, read by ten planets"); err != nil ||
		v != (StorageVersion{7, "v3.0.0"}) {
		t.Errorf("ParseStorageVersion with trailing text from a later release = %+v, %v; want version 7 of v3.0.0", v, err)
	}
	for _, text := range []string{"", "storage version ", "storage version 0",
		"storage version x", "7", "storage version 70000"} {
		if v, err := ParseStorageVersion(text); err == nil {
			t.Errorf("ParseStorageVersion(%q) = %+v, want an error", text, v)
		}
	}
	err := StorageVersion{MaxStorageVersion + 1, "v1.1.0"}.Check()
	if !errors.Is(err, ErrIncompatibleRelease) || !strings.Contains(err.Error(), "install authd v1.1.0 or later") {
		t.Errorf("Check() of an unsupported version = %v, want ErrIncompatibleRelease naming the release to install", err)
	}
}

// applyStorageVersion applies c without encoding it, because DecodeBatch would reject a version
// that this release does not support.
func applyStorageVersion(st State, c SetStorageVersion) (State, *apply.Rejection) {
	st, results, _ := st.Apply(st.Index()+1, []Entry{{At: st.Time(), Command: c}})
	return st, results[0].Rejection
}

func TestStorageVersionMonotonicAndPinnable(t *testing.T) {
	next := StorageVersion{MinStorageVersion.Number + 1, "v1.1.0"}
	f := newFixtureAt(t, MinStorageVersion.Number)
	unpinned, settings := f.st, f.st.Settings()
	settings.StorageVersionPinned = true
	f.mustApply(SetSettings{Settings: settings})
	pinned, r := applyStorageVersion(f.st, SetStorageVersion{StorageVersion: next})
	if r == nil || r.Kind != apply.KindConflict || pinned.StorageVersion() != MinStorageVersion {
		t.Errorf("raising a pinned storage version: rejection = %v, want a conflict and no change", r)
	}
	st, _ := applyStorageVersion(unpinned, SetStorageVersion{StorageVersion: next})
	st, _ = applyStorageVersion(st, SetStorageVersion{StorageVersion: MinStorageVersion})
	if st.StorageVersion() != next || st.Settings().StorageVersionPinned {
		t.Errorf("StorageVersion() = %+v, want %+v, unpinned", st.StorageVersion(), next)
	}
}

// A starting node renders the answers of pools and platform zones by the rules of the current
// storage version. All nodes must therefore render them again when the version rises.
func TestRaisingStorageVersionIsDeterministic(t *testing.T) {
	before := newFixtureWithEverything(t).st
	st, r := applyStorageVersion(before,
		SetStorageVersion{StorageVersion: StorageVersion{MaxStorageVersion + 1, "v1.1.0"}})
	if r != nil {
		t.Fatal(r)
	}
	if recomputeChecksum(st) != st.Checksum() || st.Checksum() == before.Checksum() {
		t.Error("Checksum() is unchanged by the new version, or differs from recomputeChecksum")
	}
	if diff := before.BuildDNSIndex().Diff(st.BuildDNSIndex()); len(diff) != 0 {
		t.Errorf("DNS answers changed, although no rule depends on the new version: %v", diff)
	}
	replayed, _ := applyStorageVersion(before,
		SetStorageVersion{StorageVersion: StorageVersion{MaxStorageVersion + 1, "v1.1.0"}})
	if !bytes.Equal(mustSnapshot(t, st), mustSnapshot(t, replayed)) {
		t.Error("applying the same command twice produced different states")
	}
	text := mustSnapshot(t, st)
	if !bytes.HasPrefix(text, fmt.Appendf(nil, "authd snapshot, storage version %d for authd v1.1.0\n",
		MaxStorageVersion+1)) {
		t.Errorf("snapshot begins with %q, want a header with the new version", text[:40])
	}
	if _, err := ReadUntrustedSnapshot(bytes.NewReader(mustSnapshot(t, st))); !errors.Is(err, ErrIncompatibleRelease) {
		t.Errorf("ReadUntrustedSnapshot of an unsupported version: error = %v, want ErrIncompatibleRelease", err)
	}
}

func TestDecodeBatchRejectsUnsupportedStorageVersion(t *testing.T) {
	batch, err := EncodeBatch([]Entry{
		{At: 1, Command: SetStorageVersion{StorageVersion: StorageVersion{MaxStorageVersion + 1, "v1.1.0"}}},
	})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := DecodeBatch(batch); !errors.Is(err, ErrIncompatibleRelease) ||
		!strings.Contains(err.Error(), "v1.1.0") {
		t.Errorf("DecodeBatch error = %v, want ErrIncompatibleRelease naming v1.1.0", err)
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
			t.Errorf("storageVersionOf(%+v) = %d, want %d", c.value, got, c.version)
		}
	}
	if !hasVersionTags(reflect.TypeFor[command](), map[reflect.Type]bool{}) ||
		hasVersionTags(reflect.TypeFor[audit.Event](), map[reflect.Type]bool{}) {
		t.Error("want hasVersionTags to be true for the test's command type and false for audit.Event")
	}
}
