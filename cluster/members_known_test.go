package cluster

import (
	"os"
	"path/filepath"
	"testing"
)

func TestKnownPeersRetriesFailedWrite(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "missing")
	path := filepath.Join(dir, "known")
	k, err := openKnownPeers(path)
	must(t, err)
	if err := k.setKnown("node-2", true); err == nil {
		t.Fatal("setKnown() without a directory = nil, want an error")
	}
	must(t, os.Mkdir(dir, 0o700))
	must(t, k.setKnown("node-2", true))
	reopened, err := openKnownPeers(path)
	must(t, err)
	if !reopened.contains("node-2") {
		t.Error("contains(node-2) after reopening = false, want true")
	}
}
