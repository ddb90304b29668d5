package node

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"

	"authd/keys"
)

// After a machine is lost, the recovery file is the only copy of the cluster's keys.
func TestRecoveryFileHasAllKeys(t *testing.T) {
	old, next, recovery := filepath.Join(t.TempDir(), "old"), filepath.Join(t.TempDir(), "next"), filepath.Join(t.TempDir(), "recovery.key")
	files := ClusterFiles{Dir: old, Node: map[string]string{"node-1": "192.0.2.11:7301"}, APIPort: apiPort, noAdminToken: true}
	if _, _, err := files.writeAll(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := extractRecoveryFile(recovery, next, true); err != nil {
		t.Fatalf("without a recovery file: %v", err)
	}
	if err := writeRecoveryFile(old, recovery, true); err != nil {
		t.Fatal(err)
	}
	if err := extractRecoveryFile(recovery, next, true); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"kek", "ca.pem", "ca.key"} {
		want, err := os.ReadFile(filepath.Join(old, name))
		if err != nil {
			t.Fatal(err)
		}
		if got, err := os.ReadFile(filepath.Join(next, name)); err != nil || !bytes.Equal(want, got) {
			t.Errorf("%s is another one: %v", name, err)
		}
	}
	files.Dir = next
	if _, _, err := files.writeAll(t.Context()); err != nil {
		t.Errorf("a new node with the old keys: %v", err)
	}
	first, err := ensureBackupRecipient(filepath.Join(old, "backup.key"))
	if err != nil {
		t.Fatal(err)
	}
	if recipient, err := ensureBackupRecipient(recovery); err != nil || recipient.String() != first.String() {
		t.Errorf("the recovery file does not open the backups: %v", err)
	}
	if _, err := keys.OpenKEKFile(recovery); err != nil {
		t.Errorf("the recovery file is no key-encryption key: %v", err)
	}
	text, err := os.ReadFile(recovery)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(recovery, text[:len(text)/2], 0o600); err != nil {
		t.Fatal(err)
	}
	if err := extractRecoveryFile(recovery, next, true); err == nil {
		t.Error("half a recovery file is taken")
	}
	if err := os.WriteFile(recovery, text, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := extractRecoveryFile(recovery, next, true); err != nil {
		t.Errorf("the whole file, after half of it was refused: %v", err)
	}
}
