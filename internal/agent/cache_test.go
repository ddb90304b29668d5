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

func openTestCache(t *testing.T, dir, key string) *cache {
	t.Helper()
	c, err := openCache(dir, key, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// filled is the directory of a cache with two domains, and its key.
func filled(t *testing.T) (dir, key string) {
	t.Helper()
	dir, key = filepath.Join(t.TempDir(), "cache"), filepath.Join(t.TempDir(), "key")
	s := start(t, newCluster(), openTestCache(t, dir, key))
	s.cluster.sign(acme, "one")
	s.cluster.sign("zeta.example", "two")
	s.selector(t, acme)
	s.selector(t, "zeta.example")
	return dir, key
}

// away is a cluster of which no node answers.
func away() *cluster {
	c := newCluster()
	c.setDown(true, "one", "two")
	return c
}

func TestANewAgentHasTheKeysOfTheOneBefore(t *testing.T) {
	dir, key := filled(t)
	s := start(t, away(), openTestCache(t, dir, key))
	s.clock.pass(time.Hour)
	if got := s.selector(t, acme); got != "one" {
		t.Errorf("selector %q", got)
	}
	s.clock.pass(24 * time.Hour)
	s.get(t, "/v1/dkim/"+acme, http.StatusServiceUnavailable)
}

func TestACacheIsUselessWithoutItsKey(t *testing.T) {
	dir, _ := filled(t)
	files, err := filepath.Glob(filepath.Join(dir, "*"+cacheSuffix))
	if err != nil || len(files) != 2 {
		t.Fatal(files, err)
	}
	for _, f := range files {
		text, err := os.ReadFile(f)
		if err != nil {
			t.Fatal(err)
		}
		for _, secret := range []string{"acme", "zeta", "PEM", "selector"} {
			if bytes.Contains(text, []byte(secret)) || strings.Contains(f, secret) {
				t.Errorf("%s shows %q", f, secret)
			}
		}
	}
	other := filepath.Join(t.TempDir(), "key")
	s := start(t, away(), openTestCache(t, dir, other))
	s.get(t, "/v1/dkim/"+acme, http.StatusServiceUnavailable)
	if left, _ := filepath.Glob(filepath.Join(dir, "*"+cacheSuffix)); len(left) != 0 {
		t.Errorf("files that nobody can open any more stay: %v", left)
	}
}

// Whoever can write the cache must not give one domain the keys of another.
func TestFilesOfTheCacheCannotBeSwapped(t *testing.T) {
	dir, key := filled(t)
	c := openTestCache(t, dir, key)
	one, two := filepath.Join(dir, c.name(query{From: acme})), filepath.Join(dir, c.name(query{From: "zeta.example"}))
	if err := os.Rename(one, two); err != nil {
		t.Fatal(err)
	}
	s := start(t, away(), c)
	s.get(t, "/v1/dkim/zeta.example", http.StatusServiceUnavailable)
}

func TestADamagedCacheKeyIsNamed(t *testing.T) {
	key := filepath.Join(t.TempDir(), "key")
	if err := os.WriteFile(key, []byte("abc"), 0o600); err != nil {
		t.Fatal(err)
	}
	_, err := openCache(t.TempDir(), key, slog.New(slog.DiscardHandler))
	if err == nil || !strings.Contains(err.Error(), key) {
		t.Errorf("error %v", err)
	}
}
