package cluster

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hashicorp/raft"

	"authd/keys"
	"authd/keys/keystest"
	"authd/state"
)

// filesContaining returns the relative paths of the files below dir that contain data.
func filesContaining(t *testing.T, dir string, data []byte) (names []string) {
	t.Helper()
	must(t, filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || !d.Type().IsRegular() {
			return err
		}
		text, err := os.ReadFile(path)
		if errors.Is(err, fs.ErrNotExist) {
			return nil // the file was being replaced
		}
		if err == nil && bytes.Contains(text, data) {
			name, _ := filepath.Rel(dir, path)
			names = append(names, name)
		}
		return err
	}))
	return names
}

// The sealed private key of a deleted domain disappears from the state, from new snapshots, from
// the log after compaction, and from the disk when old snapshots are dropped. It may remain in free
// pages of the log file, but a KEK rotation makes those unreadable.
func TestDeletedPrivateKeyIsDestroyed(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		path := filepath.Join(c.dir, "kek")
		must(t, keystest.WriteKEKFile(path))
		var err error
		c.keks, err = keys.OpenKEKFile(path)
		must(t, err)
		c.enableLeaderJobs()
		c.startAll()
		n := c.settle()
		seedPlatform(t, n)
		id := c.addCNAMEDomain(n, "gone.test")
		kept := c.addCNAMEDomain(n, "kept.test")
		d, _ := n.State().Domain(id)
		k := d.SigningKeys()[0].Key
		if len(k.SealedPrivateKey) < 100 {
			t.Fatalf("sealed key has %d bytes, want at least 100", len(k.SealedPrivateKey))
		}
		ciphertext := bytes.Clone(k.SealedPrivateKey[14:]) // skip the KEK version and the nonce
		binding := k.Binding(id.String())
		sealed := bytes.Clone(k.SealedPrivateKey)
		compactions := 0
		compact := func() {
			t.Helper()
			compactions++
			config := n.raft().ReloadableConfig()
			config.TrailingLogs = 1
			must(t, n.raft().ReloadConfig(config))
			must(t, n.raft().Snapshot().Error())
			addTenant(t, n, fmt.Sprintf("after-%d", compactions))
		}
		wantStoredIn := func(name string) {
			t.Helper()
			found := strings.Join(filesContaining(t, c.dataDir("node-1"), ciphertext), " ")
			if !strings.Contains(found, name) {
				t.Fatalf("active key's ciphertext is in %q, want it in %s for the test to prove anything", found, name)
			}
		}
		wantStoredIn("raft.db")
		compact()
		wantStoredIn("snapshots")

		propose := func(command state.Command) {
			t.Helper()
			results, _, err := n.Propose(timeoutContext(t, testTimeout), Actor{ID: "test", Reason: "test"}, command)
			must(t, err)
			if results[0].Rejection != nil {
				t.Fatalf("command %T was rejected: %v", command, results[0].Rejection)
			}
		}
		propose(state.DeleteDomain{ID: id, Immediate: true})
		var snapshot bytes.Buffer
		must(t, n.State().WriteSnapshot(&snapshot))
		if bytes.Contains(snapshot.Bytes(), ciphertext) {
			t.Error("snapshot contains the ciphertext of a deleted key")
		}
		for range 2 {
			// Two snapshots are retained.
			compact()
		}
		first, err := n.disk.Log.FirstIndex()
		must(t, err)
		last, err := n.disk.Log.LastIndex()
		must(t, err)
		for i := first; i <= last; i++ {
			var l raft.Log
			must(t, n.disk.Log.GetLog(i, &l))
			if bytes.Contains(l.Data, ciphertext) {
				t.Errorf("log entry %d contains the ciphertext of a deleted key", i)
			}
		}
		for _, name := range filesContaining(t, c.dataDir("node-1"), ciphertext) {
			if name != "raft.db" {
				t.Errorf("%s contains the ciphertext of a deleted key", name)
				continue
			}
			t.Log("a free page of raft.db still contains the ciphertext")
		}

		// After a KEK rotation and the deletion of the old KEK, the ciphertext cannot be decrypted.
		version, err := keys.AddKEKVersion(path)
		must(t, err)
		propose(state.SetKEK{Version: version})
		wantResealed(t, c.settle(), version)
		if _, err := c.keks.Open(binding, sealed); err != nil {
			t.Fatalf("Open while the old KEK exists = %v, want nil", err)
		}
		text, err := os.ReadFile(path)
		must(t, err)
		lines := strings.SplitAfter(strings.TrimSpace(string(text)), "\n")
		must(t, os.WriteFile(path, []byte(lines[len(lines)-1]), 0o600))
		c.keks.Versions() // reloads the file
		if _, err := c.keks.Open(binding, sealed); err == nil {
			t.Error("Open without the old KEK succeeded, want an error")
		}
		c.activePrivateKey(n, kept)
	})
}
