package node

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"authd/cluster/state"
	"authd/cluster/state/accounts"
)

func testSnapshot(t *testing.T) []byte {
	t.Helper()
	st, results, _ := state.Empty().Apply(7, []state.Entry{
		{At: 1_700_000_000, Actor: "test", Command: state.SetSettings{Settings: state.Settings{ClusterID: "test"}}},
		{At: 1_700_000_000, Actor: "test", Command: accounts.AddTenant{ID: "acme", Name: "Acme"}},
	})
	for _, r := range results {
		if r.Rejection != nil {
			t.Fatalf("Apply() rejected a command: %v", r.Rejection)
		}
	}
	var buf bytes.Buffer
	if err := st.WriteSnapshot(&buf); err != nil {
		t.Fatal(err)
	}
	return buf.Bytes()
}

func TestDescribeSnapshot(t *testing.T) {
	path := filepath.Join(t.TempDir(), "x.snapshot")
	if err := os.WriteFile(path, testSnapshot(t), 0o600); err != nil {
		t.Fatal(err)
	}
	st, _, err := (&Backup{Path: path}).readState()
	if err != nil {
		t.Fatal(err)
	}
	out := summarizeSnapshot(st) + "\n" + describeSnapshot(st)
	for _, want := range []string{"cluster test at index 7 (2023-11-14T22:13:20Z): 0 domains, 1 tenant", "domains: 0 verified", "keys: 0", "audit log: last entry 2, hash ", "state checksum: "} {
		if !strings.Contains(out, want) {
			t.Errorf("description lacks %q:\n%s", want, out)
		}
	}
}

// A file that is truncated or corrupted at any byte, or is not a snapshot, is rejected with a
// useful error.
func TestDamagedSnapshotIsRejected(t *testing.T) {
	good := testSnapshot(t)
	dir := t.TempDir()
	read := func(content []byte) error {
		path := filepath.Join(dir, "x.snapshot")
		if err := os.WriteFile(path, content, 0o600); err != nil {
			t.Fatal(err)
		}
		_, _, err := (&Backup{Path: path}).readState()
		if err != nil && !strings.Contains(err.Error(), path) {
			t.Errorf("readState() error = %v, want it to name the file", err)
		}
		return err
	}
	if err := read(good); err != nil {
		t.Fatal(err)
	}
	for i := range good {
		if err := read(good[:i]); err == nil || !strings.Contains(err.Error(), "truncated") {
			t.Errorf("readState() truncated at %d of %d = %v, want an error about truncation", i, len(good), err)
		}
		flipped := bytes.Clone(good)
		flipped[i] ^= 0x10
		if err := read(flipped); err == nil {
			t.Errorf("readState() with a bit flipped at %d succeeded, want an error", i)
		}
	}
	if err := read([]byte("-----BEGIN CERTIFICATE-----\nMIIB")); err == nil || !strings.Contains(err.Error(), "not a snapshot") {
		t.Errorf("readState() of a PEM file = %v, want an error that it is not a snapshot", err)
	}
	if err := read(append(bytes.Clone(good), 'x')); err == nil {
		t.Error("readState() with trailing bytes succeeded, want an error")
	}
}
