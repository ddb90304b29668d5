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

	"github.com/fxamacker/cbor/v2"
	"github.com/hashicorp/raft"

	"authd/cluster/disk"
	"authd/cluster/state"
)

// Levels as they stand in headers. Both have the same length.
var today, later = []byte(state.FirstStorageVersion.String()), []byte("storage version 9")

// relabel changes the storage version in the headers of all snapshots below a directory.
func relabel(t *testing.T, dir string, from, to []byte) {
	t.Helper()
	snapshots, err := filepath.Glob(filepath.Join(dir, "snapshots", "*", "state.bin"))
	must(t, err)
	if len(snapshots) == 0 {
		t.Fatalf("no snapshots in %s", dir)
	}
	for _, path := range snapshots {
		text, err := os.ReadFile(path)
		must(t, err)
		must(t, os.WriteFile(path, bytes.Replace(text, from, to, 1), 0o600))
	}
}

// contents are the sums of all files below a directory.
func contents(t *testing.T, dir string) map[string][sha256.Size]byte {
	t.Helper()
	all := make(map[string][sha256.Size]byte)
	must(t, filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return err
		}
		text, err := os.ReadFile(path)
		all[path] = sha256.Sum256(text)
		return err
	}))
	return all
}

// stopped is a node with two snapshots and a log, which does not run any more.
func stopped(t *testing.T) (c *testCluster, dir string) {
	c = newTestCluster(t, 1)
	c.tuning.trailing = 1
	c.startAll()
	for _, tenant := range []string{"one", "two"} {
		write(t, c.leader(), tenant)
		c.onlySnapshots()
	}
	write(t, c.leader(), "three")
	c.stop("node-1")
	return c, c.data("node-1")
}

// One start by the wrong program used to delete the newest snapshot and the log.
func TestAProgramThatCannotReadTheDataLeavesThemAsTheyAre(t *testing.T) {
	c, dir := stopped(t)
	storageVersionFile := filepath.Join(dir, "storage-version")
	for what, to := range map[string]func(from, to []byte){
		"the storage version file": func(_, to []byte) {
			must(t, os.WriteFile(storageVersionFile, append(to, " for authd v7.0.0\n"...), 0o600))
		},
		"snapshots": func(from, to []byte) { relabel(t, dir, from, to) },
	} {
		to(today, later)
		before := contents(t, dir)
		_, opened := Open(c.configOf("node-1"))
		_, recovered := OpenRecovery("node-1", dir, "", c.configOf("node-1").Logger)
		for how, err := range map[string]error{"start": opened, "recovery": recovered, "check": CheckDataDir(dir)} {
			if !errors.Is(err, state.ErrOtherRelease) || !strings.Contains(err.Error(), "install") {
				t.Errorf("%s of another release, %s: %v", what, how, err)
			}
			if what == "the storage version file" && !strings.Contains(err.Error(), "v7.0.0") {
				t.Errorf("%s does not name the release: %v", how, err)
			}
		}
		if !maps.Equal(before, contents(t, dir)) {
			t.Errorf("%s of another release: the directory has changed", what)
		}
		to(later, today)
	}
	must(t, os.WriteFile(storageVersionFile, append(today, '\n'), 0o600))
	c.start("node-1")
	wantTenants(t, c.leader(), "one", "three", "two")
}

func TestALogEntryOfAnotherReleaseStaysInTheLog(t *testing.T) {
	c, dir := stopped(t)
	store := c.diskOf("node-1")
	last, err := store.Log.LastIndex()
	must(t, err)
	var was raft.Log
	must(t, store.Log.GetLog(last, &was))
	must(t, store.Log.StoreLog(&raft.Log{Index: last, Term: was.Term, Type: raft.LogCommand, Data: []byte{2, 'x'}}))
	must(t, store.Applied.Update(func(v *disk.Position) { v.Index = last }))
	must(t, store.Close())
	if _, err := Open(c.configOf("node-1")); !errors.Is(err, state.ErrOtherRelease) || strings.Contains(err.Error(), "delete") {
		t.Errorf("start: %v", err)
	}
	if _, err := OpenRecovery("node-1", dir, "", c.configOf("node-1").Logger); !errors.Is(err, state.ErrOtherRelease) {
		t.Errorf("recovery: %v", err)
	}
	store = c.diskOf("node-1")
	must(t, store.Log.StoreLog(&was))
	must(t, store.Close())
	c.start("node-1")
	wantTenants(t, c.leader(), "one", "three", "two")
}

func TestKeyUsageOfAnotherReleaseIsNotReplaced(t *testing.T) {
	c, dir := stopped(t)
	path := filepath.Join(dir, "key_usage")
	body, err := cbor.Marshal(map[int]any{1: 1 << 10, 5: "another form"})
	must(t, err)
	sum := sha256.Sum256(body)
	text := append(sum[:], body...)
	must(t, os.WriteFile(path, text, 0o600))
	if _, err := Open(c.configOf("node-1")); !errors.Is(err, state.ErrOtherRelease) {
		t.Errorf("start: %v", err)
	}
	if now, err := os.ReadFile(path); err != nil || !bytes.Equal(now, text) {
		t.Errorf("the file was replaced (%v)", err)
	}
}

// A follower used to take the same snapshot again and again, and lost its own to it.
func TestAFollowerRefusesASnapshotOfAnotherReleaseByItsHeader(t *testing.T) {
	c := newTestCluster(t, 3)
	c.tuning.trailing = 1
	c.startAll()
	c.waitAll(write(t, c.leader(), "one"))
	c.onlySnapshots()
	id := c.follower().c.ID
	c.stop(id)
	writeMany(t, c.leader(), "a", 12)
	c.onlySnapshots()
	for other := range c.nodes {
		relabel(t, c.data(other), today, later)
	}
	snapshots := filepath.Join(c.data(id), "snapshots")
	before := contents(t, snapshots)
	n := c.open(id)
	must(t, n.Start())
	select {
	case <-n.Fenced():
	case <-time.After(ample):
		t.Fatal("it goes on without data")
	}
	if err := n.fence.err(); !errors.Is(err, state.ErrOtherRelease) {
		t.Errorf("it says: %v", err)
	}
	if n.disk.Snapshots.BytesReceived() != 0 {
		t.Errorf("%d bytes were stored", n.disk.Snapshots.BytesReceived())
	}
	c.stop(id)
	if !maps.Equal(before, contents(t, snapshots)) {
		t.Error("its own snapshots have changed")
	}
	if n = c.open(id); !has(n, "one") {
		t.Error("it has lost its data")
	}
}
