package cluster

import (
	"archive/zip"
	"bytes"
	"flag"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"authd/state"
)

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
