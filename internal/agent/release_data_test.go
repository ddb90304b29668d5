package agent

import (
	"archive/zip"
	"encoding/json"
	"net/http"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"testing"
	"time"

	"authd/api"
)

// recordedFiles returns the file with the given name from the recording of each release. The README
// in testdata/history describes them.
func recordedFiles(t *testing.T, name string) []string {
	paths, err := filepath.Glob("../../testdata/history/*/" + name)
	if len(paths) == 0 {
		t.Fatalf("no release has recorded %s (error: %v)", name, err)
	}
	return paths
}

// An upgrade keeps the operator's file, which began as a copy of the packaged one.
func TestConfigsOfReleasesLoad(t *testing.T) {
	for _, path := range recordedFiles(t, "agent.toml") {
		if _, err := loadConfig(path); err != nil {
			t.Errorf("loadConfig = %v", err)
		}
	}
}

// An agent that is upgraded while no node is reachable has only the cache of the old release.
func TestCachesOfReleasesOpen(t *testing.T) {
	for _, path := range recordedFiles(t, "agent.zip") {
		t.Run(filepath.Base(filepath.Dir(path)), func(t *testing.T) { checkRecordedCache(t, path) })
	}
}

func checkRecordedCache(t *testing.T, path string) {
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	archive, err := zip.OpenReader(path)
	check(err)
	defer archive.Close()
	dir := t.TempDir()
	check(os.CopyFS(dir, archive))
	for _, f := range archive.File {
		check(os.Chmod(filepath.Join(dir, f.Name), f.Mode().Perm()))
	}
	var recorded struct {
		Time    time.Time
		Replies map[string]api.VaultSigningReply // by the path of the request
	}
	text, err := os.ReadFile(dir + "/replies.json")
	check(err)
	check(json.Unmarshal(text, &recorded))

	c := config{CacheDir: dir + "/cache", CacheKeyFile: dir + "/cache.key"}
	a := newTestAgent(t, newUnreachableCluster(), openTestCache(t, c.CacheDir, c.CacheKeyFile))
	for _, f := range archive.File {
		if _, err := os.Stat(filepath.Join(dir, f.Name)); err != nil {
			t.Errorf("the agent has discarded a file: %v", err)
		}
	}
	if text, err := os.ReadFile(c.CacheDir + "/nodes.json"); err == nil { // v0.17.0 learned no nodes
		var saved struct{ Configured []string }
		check(json.Unmarshal(text, &saved))
		fc := &failoverClient{config: api.ClientConfig{NodeAddresses: saved.Configured}}
		check(fc.loadLearnedNodes(c.CacheDir))
		if len(fc.members) == 0 || fc.members[0].ID != "node-1" {
			t.Errorf("learned nodes = %+v, want those of %s", fc.members, text)
		}
	}

	a.clock.advance(recorded.Time.Sub(a.clock.read()) + 6*24*time.Hour)
	for request, want := range recorded.Replies {
		body, _ := a.get(t, request, http.StatusOK)
		var got api.VaultSigningReply
		check(json.Unmarshal([]byte(body), &got))
		if len(want.Data.Selectors) == 0 || !reflect.DeepEqual(got.Data.Selectors, want.Data.Selectors) {
			t.Errorf("GET %s = %+v, want %+v", request, got.Data.Selectors, want.Data.Selectors)
		}
	}
	a.clock.advance(2 * 24 * time.Hour) // the lease of seven days ends
	for request := range recorded.Replies {
		a.get(t, request, http.StatusServiceUnavailable)
	}

	// A replica was filled by a list with keys. The older caches know which keys had been requested, and
	// the agent fetches those even if the list has none, as without prefetch.
	list := feedPage("", 1)
	if a.store.replica.current().position.Load().IsComplete {
		list = feedPage("", 1, feedItem("acme-shop.example", "new"))
	}
	a.cluster.setDown(false, "one", "two")
	a.cluster.setKey("acme-shop.example", "new")
	a.apply(t, list)
	a.cluster.setDown(true, "one", "two")
	if got := a.activeSelector(t, "acme-shop.example"); got != "new" {
		t.Errorf("selector after the first list = %q, want new", got)
	}
	files, _ := filepath.Glob(c.CacheDir + "/*")
	if files = slices.DeleteFunc(files, func(f string) bool { return filepath.Ext(f) == ".json" }); len(files) != 1 {
		t.Errorf("files after the first list = %q, want only %s", files, currentFile)
	}
}
