package node

import (
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"authd/keys"
)

func TestKEKFileMustNotBeFIFO(t *testing.T) {
	path := filepath.Join(t.TempDir(), "kek")
	if err := syscall.Mkfifo(path, 0o600); err != nil {
		t.Fatal(err)
	}
	_, openErr := keys.OpenKEKFile(path)
	_, readErr := readRegularFile(path)
	for name, err := range map[string]error{"OpenKEKFile": openErr, "readRegularFile": readErr} {
		if err == nil || !strings.Contains(err.Error(), "not a regular file") {
			t.Errorf("%s(FIFO) = %v, want an error that it is not a regular file", name, err)
		}
	}
}
