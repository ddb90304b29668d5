package node

import (
	"archive/zip"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"authd/cluster"
	"authd/internal/leader"
	"authd/internal/testenv"
	"authd/keys/keystest"
	"authd/state"
)

// historyDir has a directory for each release that has recorded its data. Its README describes the
// files.
const historyDir = "../../testdata/history"

// releaseDigests has the SHA-256 of each release's recording; see [digestRecording]. Files that
// later code has written would open, and prove nothing.
var releaseDigests = map[string]string{
	"v0.17.0": "4ebbe57d0389c64492967303d49ae465ebc56daa87ec53ee4c658cfea4fc125d",
	"v0.18.0": "646e5523e474d1e1a8368ba31e2fc464fceb52b4750960464f0a59db5940c723",
	"v0.19.0": "2d387dabe8bc530d7bcec1132eb41599e0a1ebce9dad9823f8420116cc08fc03",
	"v0.20.0": "a6e71c1213af3c658422748f4a56b3e83cdce49c3f741acd23584d152f39b8e0",
}

// A manifest describes a release's recording.
type manifest struct {
	Time     time.Time `json:"time"`     // shortly after the last change
	Checksum string    `json:"checksum"` // of the state at the end of the log in log.zip
	// StorageVersion is that of the recorded data. It is 0 in recordings from before version 7.
	StorageVersion uint16 `json:"storage_version,omitzero"`
}

// TestDataOfReleasesOpens opens what each release has stored, with no release in between.
func TestDataOfReleasesOpens(t *testing.T) {
	manifests, err := filepath.Glob(historyDir + "/*/manifest.json")
	if err != nil || len(manifests) != len(releaseDigests) {
		t.Errorf("recordings = %q, %v; want one for each entry of releaseDigests", manifests, err)
	}
	for release, want := range releaseDigests {
		t.Run(release, func(t *testing.T) {
			dir := filepath.Join(historyDir, release)
			if got := digestRecording(t, dir); got != want {
				t.Errorf("digest of %s = %s, want %s; restore its files", dir, got, want)
			}
			checkRecording(t, dir)
		})
	}
}

// digestRecording returns a hash of the names and contents of the files in dir.
func digestRecording(t *testing.T, dir string) string {
	files, err := os.ReadDir(dir)
	must(t, err)
	sum := sha256.New()
	for _, f := range files {
		fmt.Fprintf(sum, "%x  %s\n", sha256.Sum256(readFile(t, filepath.Join(dir, f.Name()))), f.Name())
	}
	return fmt.Sprintf("%x", sum.Sum(nil))
}

// checkRecording opens the node's files that are recorded in dir. Package agent tests the agent's.
func checkRecording(t *testing.T, dir string) {
	if runtime.GOOS != "linux" {
		t.Skip("authd init needs Linux")
	}
	var m manifest
	must(t, json.Unmarshal(readFile(t, dir+"/manifest.json"), &m))
	exchanges := readExchanges(t, dir+"/answers.txt")
	// Simulated time keeps the recording from aging.
	runAtRecordedTime := func(name string, f func(t *testing.T)) {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				time.Sleep(time.Until(m.Time))
				f(t)
			})
		})
	}

	t.Run("authd.toml", func(t *testing.T) {
		path := dir + "/authd.toml"
		_, err := decodeConfig(path, readFile(t, path), path)
		must(t, err)
	})
	// The checksum also covers what no answer shows.
	t.Run("checksum", func(t *testing.T) {
		if got := checksumStoppedNode(t, unzipNode(t, dir+"/log.zip")); got != m.Checksum {
			t.Errorf("checksum after replaying the log = %s, want %s: a changed rule needs a version check",
				got, m.Checksum)
		}
	})
	for _, archive := range []string{"log.zip", "snapshot.zip"} {
		runAtRecordedTime(archive, func(t *testing.T) {
			nodeDir := unzipNode(t, filepath.Join(dir, archive))
			n := restartSimulatedNode(t, nodeDir)
			n.checkAnswers(m.atStorageVersion(n.node.State().StorageVersion().Number, exchanges), "")

			n.propose(state.SetStorageVersion{StorageVersion: state.StorageVersion{Number: state.MaxStorageVersion}})
			for n.node.State().IsRescheduling() {
				n.propose(state.Reschedule{})
			}
			n.stop()
			n = restartSimulatedNode(t, nodeDir)
			n.checkCarriesOn(m.atStorageVersion(state.MaxStorageVersion, exchanges), dir)
		})
	}
	runAtRecordedTime("backup", func(t *testing.T) {
		restored := slices.Clone(exchanges)
		for _, changed := range readExchanges(t, dir+"/restored.txt") {
			restored[slices.IndexFunc(restored, func(e exchange) bool { return e.question == changed.question })] = changed
		}
		n := restoreOnNewNode(t, dir+"/backup.snapshot", dir+"/recovery.key")
		n.checkCarriesOn(m.atStorageVersion(state.MaxStorageVersion, restored), dir)
	})
}

// checkCarriesOn checks that n, at the newest storage version, gives the recorded answers and signs
// mail. It must then end the recorded thefts, and leave the customers' records as they are.
func (n *simulatedNode) checkCarriesOn(exchanges []exchange, dir string) {
	n.t.Helper()
	if got := n.node.State().StorageVersion().Number; got != state.MaxStorageVersion {
		n.t.Errorf("storage version = %d, want %d", got, state.MaxStorageVersion)
	}
	n.checkAnswers(exchanges, "")
	n.checkSignatures(exchanges, dir+"/pasted.zone")
	if !testenv.Integration {
		return // the leader's jobs take seconds
	}
	for range 6 {
		n.runLeaderJobs()
		n.skip(30 * time.Minute)
	}
	n.checkAnswers(exchanges, " domain.records ")
	n.checkSignatures(exchanges, dir+"/pasted.zone")
	n.checkKeysAreGone(exchanges, " keys ", `leaked=true .*public_key="([^"]+)"`)
}

// restartSimulatedNode starts the node whose files are in dir, and waits until it leads.
func restartSimulatedNode(t *testing.T, dir string) *simulatedNode {
	n := openSimulatedNode(t, dir, keystest.NewSource(), leader.Config{})
	time.Sleep(10 * time.Second)
	return n
}

func (n *simulatedNode) stop() { must(n.t, n.node.Close(n.t.Context())) }

// propose commits a command, which must not be rejected.
func (n *simulatedNode) propose(c state.Command) {
	n.t.Helper()
	results, _, err := n.node.Propose(n.t.Context(), cluster.Actor{ID: "test"}, c)
	must(n.t, err)
	if r := results[0].Rejection; r != nil {
		n.t.Fatalf("%T was rejected: %v", c, r)
	}
}

// unzipNode extracts a node's files, and returns their directory.
func unzipNode(t *testing.T, path string) (dir string) {
	archive, err := zip.OpenReader(path)
	must(t, err)
	defer archive.Close()
	dir = t.TempDir()
	must(t, os.CopyFS(dir, archive))
	for _, f := range archive.File {
		must(t, os.Chmod(filepath.Join(dir, strings.TrimSuffix(f.Name, "/")), f.Mode().Perm()))
	}
	return dir
}

// checksumStoppedNode returns the checksum of the last state of the node whose files are in dir.
func checksumStoppedNode(t *testing.T, dir string) string {
	st, isDamaged, err := cluster.ReadStoppedNode("node-1", filepath.Join(dir, "data"), state.Empty())
	if err != nil || isDamaged {
		t.Fatalf("ReadStoppedNode(%s) = damaged %t, %v; want the whole log", dir, isDamaged, err)
	}
	return fmt.Sprintf("%x", st.Checksum())
}

func readFile(t *testing.T, path string) []byte {
	t.Helper()
	data, err := os.ReadFile(path)
	must(t, err)
	return data
}
