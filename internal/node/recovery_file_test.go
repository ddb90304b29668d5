package node

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"authd/cluster"
	"authd/keys"
)

// After a machine is lost, the recovery file is the only copy of the cluster's keys.
func TestRecoveryFileHasAllKeys(t *testing.T) {
	old := filepath.Join(t.TempDir(), "old")
	next := filepath.Join(t.TempDir(), "next")
	recovery := filepath.Join(t.TempDir(), "recovery.key")
	files := WriteClusterFilesCmd{OutputDir: old, Node: map[string]string{"node-1": "192.0.2.11:7301"}, APIPort: apiPort, noAdminToken: true}
	if _, _, err := files.writeAll(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := extractRecoveryFile(recovery, next, true, nil); err != nil {
		t.Fatalf("extractRecoveryFile() without a recovery file = %v, want nil", err)
	}
	if err := writeRecoveryFile(old, recovery, true); err != nil {
		t.Fatal(err)
	}
	if err := extractRecoveryFile(recovery, next, true, nil); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"kek", "authority.pem"} {
		want, err := os.ReadFile(filepath.Join(old, name))
		if err != nil {
			t.Fatal(err)
		}
		if got, err := os.ReadFile(filepath.Join(next, name)); err != nil || !bytes.Equal(want, got) {
			t.Errorf("extracted %s differs from the original (error %v)", name, err)
		}
	}
	files.OutputDir = next
	if _, _, err := files.writeAll(t.Context()); err != nil {
		t.Errorf("writeAll() with the extracted keys: %v", err)
	}
	first, err := ensureBackupRecipient(filepath.Join(old, "backup.key"))
	if err != nil {
		t.Fatal(err)
	}
	if recipient, err := ensureBackupRecipient(recovery); err != nil || recipient.String() != first.String() {
		t.Errorf("recovery file has a different backup key (error %v)", err)
	}
	if _, err := keys.OpenKEKFile(recovery); err != nil {
		t.Errorf("OpenKEKFile(recovery file): %v", err)
	}
	text, err := os.ReadFile(recovery)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(recovery, text[:len(text)/2], 0o600); err != nil {
		t.Fatal(err)
	}
	if err := extractRecoveryFile(recovery, next, true, nil); err == nil {
		t.Error("extractRecoveryFile() of a truncated file succeeded, want an error")
	}
	if err := os.WriteFile(recovery, text, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := extractRecoveryFile(recovery, next, true, nil); err != nil {
		t.Errorf("extractRecoveryFile() of the complete file after a failed attempt: %v", err)
	}
}

func TestRestoreOmitsOldKEKs(t *testing.T) {
	line := func(version string) string { return version + " " + strings.Repeat(version, 42) + "A=\n" }
	second, err := keys.ParseKEKs([]byte(line("2")))
	if err != nil {
		t.Fatal(err)
	}
	ca, err := cluster.NewCA(second, "test")
	if err != nil {
		t.Fatal(err)
	}
	recovery := writeFile(t, "recovery.key", string(cluster.EncodeCA(ca))+"AGE-SECRET-KEY-1\n"+line("1")+line("2")+line("3"))
	for _, tt := range []struct{ backup, want []uint16 }{
		{nil, []uint16{1, 2, 3}},
		{[]uint16{1, 2}, []uint16{1, 2, 3}},
		{[]uint16{2}, []uint16{2, 3}},
		{[]uint16{3}, []uint16{2, 3}},
	} {
		dir := t.TempDir()
		if err := extractRecoveryFile(recovery, dir, true, tt.backup); err != nil {
			t.Fatal(err)
		}
		keks, err := keys.OpenKEKFile(filepath.Join(dir, "kek"))
		if err != nil {
			t.Fatal(err)
		}
		if got := keks.Versions(); !slices.Equal(got, tt.want) {
			t.Errorf("versions extracted for a backup with %v = %v, want %v", tt.backup, got, tt.want)
		}
	}
}
