package e2e

import (
	"encoding/json"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"authd/api"
)

const releases = "../../testdata/releases"

// A running cluster of each release is upgraded to today's program, goes back, and is upgraded for good. No query
// and no change is lost.
func TestClustersOfAllReleasesAreUpgraded(t *testing.T) {
	long(t)
	commits, err := filepath.Glob(releases + "/*/commit")
	if err != nil {
		t.Fatal(err)
	}
	// The list may be empty until v1.0.0-rc.2; see testdata/releases/README.md.
	for _, file := range commits {
		release := filepath.Base(filepath.Dir(file))
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		commit := strings.TrimSpace(string(text))
		t.Run(release, func(t *testing.T) {
			u := startOld(t, release, func(path string) { buildCommit(t, path, commit) },
				"today", func(path string) { buildEdited(t, path, faster) })
			u.version(`{"pin":true}`)
			l, end := u.load(), u.write()
			u.install(u.new, 1)
			u.leadInTurn()
			u.clients(u.old, 1)
			u.clients(u.new, 2)
			link := u.link(2)
			u.install(u.new, 2, 3)
			u.leadInTurn()
			u.install(u.old, 1, 2, 3)
			u.leadInTurn()
			u.clients(u.old, 1)
			u.install(u.new, 3, 2, 1)
			u.version(`{"pin":false}`)
			u.until("the newest storage version", func() error {
				var version api.StorageVersion
				if text := u.version(""); json.Unmarshal([]byte(text), &version) != nil || version.StorageVersion < version.Next || len(version.Nodes) != scriptNodes {
					return errors.New(text)
				}
				return nil
			})
			u.leadInTurn()
			u.clients(u.new, 3)
			u.follow(link)
			end()
			u.step("%d queries, %d changes", l.end(), u.wrote)
			u.calm()
		})
	}
}

// buildCommit builds the program of a commit from the history.
func buildCommit(t *testing.T, path, commit string) {
	t.Helper()
	source := t.TempDir()
	archive := filepath.Join(source, "source.tar")
	if said, err := exec.Command("git", "-C", "../..", "archive", "--output", archive, commit).CombinedOutput(); err != nil {
		t.Fatalf("commit %s is not in the history. A shallow clone gets it with \"git fetch --unshallow\". %s", commit, said)
	}
	if out, err := exec.Command("tar", "-xf", archive, "-C", source).CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	build := exec.Command("go", "build", "-ldflags=-w", "-o", path, "./cmd/authd")
	build.Dir = source
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("building %s: %v\n%s", filepath.Base(path), err, out)
	}
}
