package agent

import (
	"archive/zip"
	"context"
	"encoding/json"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"authd/api"
	"authd/internal/agent/agenttest"
	"authd/internal/agent/keystore"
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
		t.Run(filepath.Base(filepath.Dir(path)), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { checkRecordedCache(t, path) })
		})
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
	a := newTestAgent(t, agenttest.NewUnreachableCluster(), keystore.Options{Dir: c.CacheDir, KeyFile: c.CacheKeyFile, Source: "new release"})
	for _, f := range archive.File {
		if _, err := os.Stat(filepath.Join(dir, f.Name)); err != nil {
			t.Errorf("the agent has discarded a file: %v", err)
		}
	}

	a.clock.Advance(recorded.Time.Sub(a.clock.Now()) + 6*24*time.Hour)
	for request, want := range recorded.Replies {
		body, _ := a.get(t, request, http.StatusOK)
		var got api.VaultSigningReply
		check(json.Unmarshal([]byte(body), &got))
		if len(want.Data.Selectors) == 0 || !reflect.DeepEqual(got.Data.Selectors, want.Data.Selectors) {
			t.Errorf("GET %s = %+v, want %+v", request, got.Data.Selectors, want.Data.Selectors)
		}
	}
	a.clock.Advance(2 * 24 * time.Hour) // the lease of seven days ends
	for request := range recorded.Replies {
		a.get(t, request, http.StatusServiceUnavailable)
	}

	// A replica was filled by a list with keys. The older caches know which keys had been requested, and
	// the agent fetches those even if the list has none, as without prefetch.
	list := agenttest.FeedPage("", 1)
	if _, err := fs.Stat(archive, "cache/keys.sealed"); err == nil {
		list = agenttest.FeedPage("", 1, agenttest.FeedItem("acme-shop.example", "new"))
	}
	a.cluster.SetDown(false, "one", "two")
	a.cluster.SetKey("acme-shop.example", "new")
	a.cluster.FeedPages = map[string]api.SigningChanges{"": list, "1": agenttest.FeedPage("1", 1)}
	a.cluster.FeedDelay = time.Second
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	a.store.Run(ctx)
	a.cluster.SetDown(true, "one", "two")
	if got := a.activeSelector(t, "acme-shop.example"); got != "new" {
		t.Errorf("selector after the first list = %q, want new", got)
	}
	files, _ := filepath.Glob(c.CacheDir + "/*")
	if files = slices.DeleteFunc(files, func(f string) bool { return filepath.Ext(f) == ".json" }); len(files) != 1 {
		t.Errorf("files after the first list = %q, want only %s", files, "keys.sealed")
	}
}
