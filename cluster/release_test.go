package cluster

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"authd/cluster/disk"
	"authd/state"
)

// These are storage versions as they appear in file headers. Both have the same length.
var currentStorageVersionLabel, futureStorageVersionLabel = []byte(state.MinStorageVersion.String()), []byte("storage version 9")

// rewriteSnapshotVersions replaces the storage version in the header of every snapshot in the data
// directory dir.
func rewriteSnapshotVersions(t *testing.T, dir string, from, to []byte) {
	t.Helper()
	snapshots, err := filepath.Glob(filepath.Join(dir, "snapshots", "*", "state.bin"))
	must(t, err)
	if len(snapshots) == 0 {
		t.Fatalf("no snapshots in %s", dir)
	}
	for _, path := range snapshots {
		text, err := os.ReadFile(path)
		if err == nil {
			err = os.WriteFile(path, bytes.Replace(text, from, to, 1), 0o600)
		}
		// A running node deletes its older snapshots in the background.
		if !errors.Is(err, fs.ErrNotExist) {
			must(t, err)
		}
	}
}

// fileHashes returns the SHA-256 hash of every file below dir, by path.
func fileHashes(t *testing.T, dir string) map[string][sha256.Size]byte {
	t.Helper()
	hashes := make(map[string][sha256.Size]byte)
	must(t, filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return err
		}
		text, err := os.ReadFile(path)
		hashes[path] = sha256.Sum256(text)
		return err
	}))
	return hashes
}

// prepareStoppedNode leaves the only node stopped with two snapshots and a log, and returns its
// data directory.
func (c *simCluster) prepareStoppedNode() (dir string) {
	c.tuning.minTrailingLogs = 1
	c.startAll()
	n := c.settle()
	for _, tenant := range []string{"one", "two"} {
		addTenant(c.t, n, tenant)
		c.compactLogs()
	}
	addTenant(c.t, n, "three")
	c.stop("node-1")
	return c.dataDir("node-1")
}

// A single start of an older release once deleted the newest snapshot and the log.
func TestDataOfNewerReleaseIsLeftUntouched(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		dir := c.prepareStoppedNode()
		storageVersionFile := filepath.Join(dir, "storage-version")
		for name, relabel := range map[string]func(from, relabel []byte){
			"the storage version file": func(_, to []byte) {
				must(t, disk.WriteCheckedFile(storageVersionFile, string(to)+" for authd v7.0.0\n"))
			},
			"snapshots": func(from, to []byte) { rewriteSnapshotVersions(t, dir, from, to) },
		} {
			relabel(currentStorageVersionLabel, futureStorageVersionLabel)
			before := fileHashes(t, dir)
			_, openErr := Open(c.nodeConfig("node-1"))
			_, recoverErr := OpenRecovery("node-1", dir, "", c.nodeConfig("node-1").Logger)
			for op, err := range map[string]error{"start": openErr, "recovery": recoverErr, "check": CheckDataDir(dir)} {
				if !errors.Is(err, state.ErrIncompatibleRelease) || !strings.Contains(err.Error(), "install") {
					t.Errorf("%s of a newer release: %s = %v, want ErrIncompatibleRelease with the remedy",
						name, op, err)
				}
				if name == "the storage version file" && !strings.Contains(err.Error(), "v7.0.0") {
					t.Errorf("%s = %v, want an error that names v7.0.0", op, err)
				}
			}
			if !maps.Equal(before, fileHashes(t, dir)) {
				t.Errorf("%s of a newer release: data directory changed, want it untouched", name)
			}
			relabel(futureStorageVersionLabel, currentStorageVersionLabel)
		}
		must(t, disk.WriteCheckedFile(storageVersionFile, string(currentStorageVersionLabel)+"\n"))
		c.start("node-1")
		c.settle()
		wantTenants(t, c.leader(), "one", "three", "two")
	})
}

func TestLogEntryOfNewerReleaseIsKept(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		dir := c.prepareStoppedNode()
		store := c.openDisk("node-1")
		last, err := store.Log.LastIndex()
		must(t, err)
		var original raft.Log
		must(t, store.Log.GetLog(last, &original))
		must(t, store.Log.StoreLog(&raft.Log{
			Index: last,
			Term:  original.Term,
			Type:  raft.LogCommand,
			Data:  []byte{2, 'x'},
		}))
		must(t, store.Applied.Update(func(v *disk.Position) { v.AppliedIndex = last }))
		must(t, store.Close())
		if _, err := Open(c.nodeConfig("node-1")); !errors.Is(err, state.ErrIncompatibleRelease) ||
			strings.Contains(err.Error(), "delete") {
			t.Errorf("Open() = %v, want ErrIncompatibleRelease without advice to delete the data", err)
		}
		if _, err := OpenRecovery("node-1", dir, "",
			c.nodeConfig("node-1").Logger); !errors.Is(err, state.ErrIncompatibleRelease) {
			t.Errorf("OpenRecovery() = %v, want ErrIncompatibleRelease", err)
		}
		store = c.openDisk("node-1")
		must(t, store.Log.StoreLog(&original))
		must(t, store.Close())
		c.start("node-1")
		c.settle()
		wantTenants(t, c.leader(), "one", "three", "two")
	})
}

// A follower once downloaded the same unreadable snapshot repeatedly, and deleted its own snapshots
// to keep it.
func TestFollowerRejectsSnapshotOfNewerReleaseByHeader(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.tuning.snapshotCheckInterval = time.Hour // a later snapshot would be readable
		c.tuning.minTrailingLogs = 1
		c.startAll()
		c.settle()
		addTenant(t, c.leader(), "one")
		c.settle()
		c.compactLogs()
		id := c.follower().config.ID
		c.stop(id)
		// The leader holds one request until the follower returns, and it must not cover all entries.
		c.settle()
		addTenants(t, c.leader(), "a", maxAppendEntries+12)
		c.compactLogs()
		for other := range c.nodes {
			rewriteSnapshotVersions(t, c.dataDir(other), currentStorageVersionLabel, futureStorageVersionLabel)
		}
		snapshots := filepath.Join(c.dataDir(id), "snapshots")
		before := fileHashes(t, snapshots)
		n := c.openNode(id)
		must(t, n.Start())
		c.settle(n)
		if n.fence.err() == nil {
			t.Fatal("follower was not fenced after receiving an unreadable snapshot")
		}
		if err := n.CheckReleaseCompatible(); !errors.Is(err, state.ErrReleaseTooOld) {
			t.Errorf("CheckReleaseCompatible() = %v, want ErrReleaseTooOld", err)
		}
		if n.disk.Snapshots.BytesReceived() != 0 {
			t.Errorf("BytesReceived() = %d, want 0", n.disk.Snapshots.BytesReceived())
		}
		c.stop(id)
		if !maps.Equal(before, fileHashes(t, snapshots)) {
			t.Error("follower's own snapshots changed, want them untouched")
		}
		n = c.openNode(id)
		if !hasTenant(n, "one") {
			t.Error("follower lost its data")
		}
	})
}
