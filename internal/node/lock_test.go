package node

import (
	"os"
	"path/filepath"
	"testing"
)

func TestReadPIDFileRejectsProcessGroups(t *testing.T) {
	path := filepath.Join(t.TempDir(), "pid")
	for _, text := range []string{"-1\n", "0\n", "-234\n"} {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if pid, err := ReadPIDFile(path); err == nil {
			t.Errorf("ReadPIDFile of %q = %d, want an error", text, pid)
		}
	}
}
