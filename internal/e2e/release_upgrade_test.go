package e2e

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"authd/api"
)

const releasesDir = "../../testdata/releases"

// TestUpgradeFromEachRelease upgrades a running cluster of each past release to the current source,
// rolls it back, and upgrades it for good. No query or write may be lost.
func TestUpgradeFromEachRelease(t *testing.T) {
	markLongParallel(t)
	commits, err := filepath.Glob(releasesDir + "/*/commit")
	if err != nil {
		t.Fatal(err)
	}
	if len(commits) == 0 {
		t.Fatalf("no release in %s", releasesDir)
	}
	for _, file := range commits {
		release := filepath.Base(filepath.Dir(file))
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		commit := strings.TrimSpace(string(text))
		t.Run(release, func(t *testing.T) {
			u := startUpgradeCluster(t, release, func(path string) { buildAuthdAtCommit(t, path, commit) },
				"today", func(path string) { buildWithEdits(t, path, fastUpgradeSourceEdits) })
			u.storageVersionRequest(`{"storage_version_pinned":true}`)
			l := u.startQueryLoad()
			stopWriting := u.startWriter()
			u.handOverToBinary(u.newBinary, 1)
			u.checkConsistencyUnderEachLeader()
			u.checkClientsWork(u.oldBinary, 1)
			u.checkClientsWork(u.newBinary, 2)
			link := u.createSetupLink(2)
			u.handOverToBinary(u.newBinary, 2, 3)
			u.checkConsistencyUnderEachLeader()
			u.handOverToBinary(u.oldBinary, 1, 2, 3)
			u.checkConsistencyUnderEachLeader()
			u.checkClientsWork(u.oldBinary, 1)
			u.handOverToBinary(u.newBinary, 3, 2, 1)
			u.storageVersionRequest(`{"storage_version_pinned":false}`)
			u.waitFor("the newest storage version", func() error {
				var version api.StorageVersion
				if text := u.storageVersionRequest(""); json.Unmarshal([]byte(text), &version) != nil || version.StorageVersion < version.MaxSupportedByAll || len(version.Nodes) != numDevNodes {
					return fmt.Errorf("storage version = %s, want the newest on all nodes", text)
				}
				return nil
			})
			u.checkConsistencyUnderEachLeader()
			u.checkClientsWork(u.newBinary, 3)
			u.checkSetupLinkOnAllNodes(link)
			stopWriting()
			u.logStep("%d queries, %d changes", l.stopAndCount(), u.numWrites)
			u.checkNeverFenced()
		})
	}
}

// buildAuthdAtCommit builds authd from a Git commit, and writes the binary to path.
func buildAuthdAtCommit(t *testing.T, path, commit string) {
	t.Helper()
	source := t.TempDir()
	archive := filepath.Join(source, "source.tar")
	if out, err := exec.Command("git", "-C", "../..", "archive", "--output", archive, commit).CombinedOutput(); err != nil {
		t.Fatalf("commit %s is not in the history; in a shallow clone, run \"git fetch --unshallow\"\n%s", commit, out)
	}
	if out, err := exec.Command("tar", "-xf", archive, "-C", source).CombinedOutput(); err != nil {
		t.Fatalf("extracting the source: %v\n%s", err, out)
	}
	build := exec.Command("go", "build", "-ldflags=-w", "-o", path, "./cmd/authd")
	build.Dir = source
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("building %s: %v\n%s", filepath.Base(path), err, out)
	}
}
