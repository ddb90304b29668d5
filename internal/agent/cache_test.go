package agent

import (
	"bytes"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func openTestCache(t *testing.T, dir, key string) *diskCache {
	t.Helper()
	c, err := openDiskCache(dir, key, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// newPopulatedCacheDir returns the directory and key file of a cache that holds two domains.
func newPopulatedCacheDir(t *testing.T) (dir, key string) {
	t.Helper()
	dir = filepath.Join(t.TempDir(), "cache")
	key = filepath.Join(t.TempDir(), "key")
	s := newTestAgent(t, newFakeCluster(), openTestCache(t, dir, key))
	s.cluster.setKey(sampleFromDomain, "one")
	s.cluster.setKey("zeta.example", "two")
	s.activeSelector(t, sampleFromDomain)
	s.activeSelector(t, "zeta.example")
	return dir, key
}

// newUnreachableCluster returns a cluster in which both nodes are down.
func newUnreachableCluster() *fakeCluster {
	c := newFakeCluster()
	c.setDown(true, "one", "two")
	return c
}

func TestCachedKeysSurviveRestart(t *testing.T) {
	dir, key := newPopulatedCacheDir(t)
	s := newTestAgent(t, newUnreachableCluster(), openTestCache(t, dir, key))
	s.clock.advance(time.Hour)
	if got := s.activeSelector(t, sampleFromDomain); got != "one" {
		t.Errorf("selector after a restart = %q, want one", got)
	}
	s.clock.advance(24 * time.Hour)
	s.get(t, "/v1/dkim/"+sampleFromDomain, http.StatusServiceUnavailable)
}

func TestCacheUnreadableWithoutKey(t *testing.T) {
	dir, _ := newPopulatedCacheDir(t)
	files, err := filepath.Glob(filepath.Join(dir, "*"+cacheSuffix))
	if err != nil || len(files) != 2 {
		t.Fatalf("cache files = %v, %v; want 2 files", files, err)
	}
	for _, f := range files {
		text, err := os.ReadFile(f)
		if err != nil {
			t.Fatal(err)
		}
		for _, secret := range []string{"acme", "zeta", "PEM", "selector"} {
			if bytes.Contains(text, []byte(secret)) || strings.Contains(f, secret) {
				t.Errorf("cache file %s reveals %q", f, secret)
			}
		}
	}
	otherKey := filepath.Join(t.TempDir(), "key")
	s := newTestAgent(t, newUnreachableCluster(), openTestCache(t, dir, otherKey))
	s.get(t, "/v1/dkim/"+sampleFromDomain, http.StatusServiceUnavailable)
	if remaining, _ := filepath.Glob(filepath.Join(dir, "*"+cacheSuffix)); len(remaining) != 0 {
		t.Errorf("cache files after a key change = %v, want none", remaining)
	}
}

// An attacker who can write the cache must not be able to give one domain the keys of another.
func TestCacheRejectsSwappedFiles(t *testing.T) {
	dir, key := newPopulatedCacheDir(t)
	c := openTestCache(t, dir, key)
	acmeFile := filepath.Join(dir, c.fileName(keyQuery{FromDomain: sampleFromDomain}))
	zetaFile := filepath.Join(dir, c.fileName(keyQuery{FromDomain: "zeta.example"}))
	if err := os.Rename(acmeFile, zetaFile); err != nil {
		t.Fatal(err)
	}
	s := newTestAgent(t, newUnreachableCluster(), c)
	s.get(t, "/v1/dkim/zeta.example", http.StatusServiceUnavailable)
}

func TestDamagedCacheKeyErrorNamesFile(t *testing.T) {
	key := filepath.Join(t.TempDir(), "key")
	if err := os.WriteFile(key, []byte("abc"), 0o600); err != nil {
		t.Fatal(err)
	}
	_, err := openDiskCache(t.TempDir(), key, slog.New(slog.DiscardHandler))
	if err == nil || !strings.Contains(err.Error(), key) {
		t.Errorf("openDiskCache(damaged key) = %v, want an error that names %s", err, key)
	}
}

// A crash can leave a file of the cache incomplete.
func TestIncompleteCacheFileLosesOnlyItsKeys(t *testing.T) {
	dir, key := newPopulatedCacheDir(t)
	c := openTestCache(t, dir, key)
	if err := os.Truncate(filepath.Join(dir, c.fileName(keyQuery{FromDomain: "zeta.example"})), 0); err != nil {
		t.Fatal(err)
	}
	if sets, err := c.load(); len(sets) != 1 || err != nil {
		t.Errorf("load() = %d key sets, %v; want 1, nil", len(sets), err)
	}
}
