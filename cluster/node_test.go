package cluster

import (
	"archive/zip"
	"bytes"
	"crypto/sha256"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"authd/cluster/disk"
	"authd/state"
)

func TestThreeNodesAgreeOnEveryWrite(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.startAll()
		leader := c.settle()
		seedPlatform(t, leader)
		addDomain(t, c.follower(), "send.customer.test.")
		index := addTenant(t, leader, "beta")
		c.wantConverged(index, "acme", "beta")
		must(t, leader.ServingNodes.WaitPropagated(timeoutContext(t, testTimeout), index))
		for _, s := range wantAllHealthy(t, c.follower()) {
			if s.AppliedIndex < index || !s.Voter {
				t.Errorf("status = %+v, want a healthy voter at index %d or later", s, index)
			}
		}
	})
}

func TestNodeWithoutQuorumServesPropagatedWrites(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.startAll()
		c.settle()
		seedPlatform(t, c.leader())
		addDomain(t, c.leader(), "send.customer.test.")
		var want []string
		want = append(want, "acme")
		var index uint64
		for i := range 5 {
			id := fmt.Sprintf("t%d", i)
			index = addTenant(t, c.leader(), id)
			want = append(want, id)
		}
		must(t, c.leader().ServingNodes.WaitPropagated(timeoutContext(t, testTimeout), index))
		for _, m := range c.initialMembers {
			c.kill(m.ID)
		}
		for _, m := range c.initialMembers {
			n := c.openNode(m.ID) // Raft has not started yet
			wantTenants(t, n, want...)
			wantZoneIndexConsistent(t, n)
			if n.State().DomainCount() != 1 {
				t.Errorf("%s has %d domains, want 1", m.ID, n.State().DomainCount())
			}
			c.stop(m.ID)
		}
		// The node keeps serving when Raft runs but has no quorum.
		c.start("node-1")
		n := c.nodes["node-1"]
		if required := n.QueryCatchUpIndex(timeoutContext(t, 5*time.Second)); required != 0 {
			t.Errorf("QueryCatchUpIndex() without peers = %d, want 0", required)
		}
		wantTenants(t, n, want...)
	})
}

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

var recordFlag = flag.Bool("record", false, "record a node's files for the newest storage version")

// TestRecordedNodesStart starts from the data directory and the backup that each storage version's
// release wrote. Simulated time keeps them from aging.
func TestRecordedNodesStart(t *testing.T) {
	for version := int(state.MinStorageVersion.Number); version <= state.MaxStorageVersion; version++ {
		path := fmt.Sprintf("../testdata/history/node-%d.zip", version)
		if *recordFlag && version == state.MaxStorageVersion {
			synctest.Test(t, func(t *testing.T) { recordNode(t, path) })
		}
		t.Logf(`if %s no longer works, see "Change stored data" in CONTRIBUTING.md`, path)
		synctest.Test(t, func(t *testing.T) { checkRecordedNode(t, path, version) })
	}
}

// recordNode archives a node that has one domain in its snapshot and its backup, and another only in
// its log.
func recordNode(t *testing.T, path string) {
	sim := newSimCluster(t, 1, hourScaleTuning())
	sim.enableLeaderJobs()
	sim.startAll()
	n := sim.settle()
	mustCommit(t, n, state.SetStorageVersion{StorageVersion: state.StorageVersion{Number: state.MaxStorageVersion}})
	seedPlatform(t, n)
	sim.installCA()
	addDomain(t, n, "first.customer.test.")
	time.Sleep(time.Minute)
	must(t, n.takeSnapshot())
	must(t, os.WriteFile(filepath.Join(sim.dir, "backup"), saveBackup(t, n), 0o600))
	addDomain(t, n, "second.customer.test.")
	sim.stopAll()

	var archive bytes.Buffer
	w := zip.NewWriter(&archive)
	must(t, w.AddFS(os.DirFS(sim.dir)))
	must(t, w.Close())
	must(t, os.WriteFile(path, archive.Bytes(), 0o644))
}

func checkRecordedNode(t *testing.T, path string, version int) {
	archive, err := zip.OpenReader(path)
	must(t, err)
	defer archive.Close()
	time.Sleep(2 * time.Minute)
	sim := newSimCluster(t, 1, hourScaleTuning())
	sim.enableLeaderJobs()
	must(t, os.CopyFS(sim.dir, archive))
	sim.startAll()
	n := sim.settle()
	addTenant(t, n, "later")
	if got := int(n.State().StorageVersion().Number); got != version {
		t.Errorf("%s has storage version %d, want %d", path, got, version)
	}
	wantDomainsWithKeys(t, n, 2)

	backup, err := fs.ReadFile(archive, "backup")
	must(t, err)
	r := NewSealStrippingReader(bytes.NewReader(backup))
	st, err := state.ReadUntrustedSnapshot(r)
	must(t, err)
	must(t, r.VerifySeal(n.Keyring, st, st.Nodes().CA()))
	sim.stopAll()
	wantDomainsWithKeys(t, sim.restoreOn(n.config.ID, backup), 1)
}

// wantDomainsWithKeys checks the number of domains, and that n can decrypt their first keys.
func wantDomainsWithKeys(t *testing.T, n *Node, want int) {
	t.Helper()
	if got := n.State().DomainCount(); got != want {
		t.Errorf("DomainCount() = %d, want %d", got, want)
	}
	for d := range n.State().Domains(state.ID{}) {
		if _, err := n.Keyring.OpenKey(d, d.Rings[0].Slots[0].Key); err != nil {
			t.Errorf("OpenKey(%s) = %v", d.Name, err)
		}
	}
}
