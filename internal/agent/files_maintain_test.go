package agent

import (
	"context"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"testing"
	"time"

	"authd/api"
)

// newPopulatedWriter returns a writer that has written the keys of two domains, its clock, and the
// expected selector of each domain.
func newPopulatedWriter(t *testing.T, format string) (*fileWriter, *fakeClock, map[string]string) {
	t.Helper()
	clock := &fakeClock{now: testStartTime}
	f := newTestWriter(t, format, filepath.Join(t.TempDir(), "files"), clock)
	items := map[string]api.FromDomainKeys{"acme.example": feedItemWithSelectors("acme.example", "a1"), "zeta.example": feedItemWithSelectors("zeta.example", "z1")}
	f.fetchKeys = fakeFetchForFeedItems(items)
	if err := f.applyChanges(t.Context(), feedPage("", 1, items["acme.example"], items["zeta.example"])); err != nil {
		t.Fatal(err)
	}
	return f, clock, map[string]string{"acme.example": "a1", "zeta.example": "z1"}
}

// failingFetch is a fetch function for an unreachable cluster.
func failingFetch(context.Context, string) (api.SigningDocument, error) {
	return api.SigningDocument{}, errDown
}

func TestDamagedFilesAreRewritten(t *testing.T) {
	const key = "keys/send.acme.example/a1.pem"
	for name, damage := range map[string]func(dir string) error{
		"a deleted key":       func(dir string) error { return os.Remove(filepath.Join(dir, key)) },
		"an empty key":        func(dir string) error { return os.Truncate(filepath.Join(dir, key), 0) },
		"another key":         func(dir string) error { return os.WriteFile(filepath.Join(dir, key), []byte(testKey("x", "y")), 0o600) },
		"an unreadable key":   func(dir string) error { return os.Chmod(filepath.Join(dir, key), 0) },
		"deleted keys":        func(dir string) error { return os.RemoveAll(filepath.Join(dir, keysDir)) },
		"a deleted table":     func(dir string) error { return os.Remove(filepath.Join(dir, "SigningTable")) },
		"a damaged table":     func(dir string) error { return os.WriteFile(filepath.Join(dir, "KeyTable"), []byte("x"), 0o600) },
		"a deleted directory": os.RemoveAll,
		"a damaged state":     func(dir string) error { return os.WriteFile(filepath.Join(dir, stateFile), []byte("{"), 0o600) },
		"a table replaced by a symlink": func(dir string) error {
			return errors.Join(os.Remove(filepath.Join(dir, "KeyTable")), os.Symlink("/", filepath.Join(dir, "KeyTable")))
		},
	} {
		f, clock, want := newPopulatedWriter(t, "opendkim")
		reloadMarker := filepath.Join(t.TempDir(), "reloaded")
		f.ReloadCommand = []string{"/bin/touch", reloadMarker}
		if err := damage(f.Dir); err != nil {
			t.Fatal(err)
		}
		clock.advance(stateSaveInterval)
		if err := f.applyChanges(t.Context(), feedPage("1", 1)); err != nil {
			t.Fatalf("%s: applyChanges() = %v, want nil", name, err)
		}
		if got := selectorsInTables(t, "opendkim", f.Dir); !maps.Equal(got, want) {
			t.Errorf("%s: selectors after repair = %v, want %v", name, got, want)
		}
		if _, err := os.Stat(reloadMarker); (err == nil) == (name == "a damaged state") {
			t.Errorf("%s: Stat(reload marker) = %v, want a reload unless only the state was damaged", name, err)
		}
		restarted := newTestWriter(t, "opendkim", f.Dir, clock)
		if restarted.state.FeedCursor != "1" || len(restarted.state.TableDomains) != len(want) {
			t.Errorf("%s: state after a restart = %+v, want cursor 1 and both domains", name, restarted.state)
		}
	}
}

// While no node answers, a domain with a damaged key is removed from the tables, so that the mail
// server never tries to sign with it.
func TestDamagedKeyRemovedFromTablesWhileOffline(t *testing.T) {
	f, clock, want := newPopulatedWriter(t, "exim")
	if err := os.Remove(filepath.Join(f.Dir, f.keyFileName("send.acme.example", "a1", "f0"))); err != nil {
		t.Fatal(err)
	}
	clock.advance(fileVerifyInterval)
	fetch := f.fetchKeys
	f.fetchKeys = failingFetch
	if err := f.handleOffline(t.Context()); err != nil {
		t.Fatal(err)
	}
	if got := selectorsInTables(t, "exim", f.Dir); !maps.Equal(got, map[string]string{"zeta.example": "z1"}) {
		t.Errorf("selectors while offline = %v, want only zeta.example", got)
	}
	f = newTestWriter(t, "exim", f.Dir, clock) // simulate a restart
	f.fetchKeys = fetch
	if err := f.applyChanges(t.Context(), feedPage("1", 1)); err != nil {
		t.Fatal(err)
	}
	if got := selectorsInTables(t, "exim", f.Dir); !maps.Equal(got, want) {
		t.Errorf("selectors after the nodes returned = %v, want %v", got, want)
	}
}

func TestKeysInFilesExpire(t *testing.T) {
	for name, tt := range map[string]struct {
		cacheTTL, lease, elapsed time.Duration
		wantSigning              bool
	}{
		"before cache_ttl ends":      {time.Hour, 24 * time.Hour, 50 * time.Minute, true},
		"after cache_ttl":            {time.Hour, 24 * time.Hour, 62 * time.Minute, false},
		"after the lease":            {24 * time.Hour, time.Hour, 62 * time.Minute, false},
		"after a clock was set back": {time.Hour, 24 * time.Hour, -2 * time.Hour, false},
	} {
		f, clock, want := newPopulatedWriter(t, "opendkim")
		f.maxAge = tt.cacheTTL
		f.state.MaxAgeSeconds = int64(tt.lease / time.Second)
		f.ReloadCommand = []string{"/bin/cp", filepath.Join(f.Dir, "SigningTable"), filepath.Join(f.Dir, "copy")}
		clock.advance(tt.elapsed)
		if err := f.handleOffline(t.Context()); err != nil {
			t.Fatal(err)
		}
		if !tt.wantSigning {
			want = map[string]string{}
			if _, err := os.Stat(filepath.Join(f.Dir, "copy")); err != nil {
				t.Errorf("%s: the mail server did not reload: %v", name, err)
			}
		}
		if got := selectorsInTables(t, "opendkim", f.Dir); !maps.Equal(got, want) {
			t.Errorf("%s: selectors = %v, want %v", name, got, want)
		}
		clock.advance(unusedKeyGracePeriod + stateSaveInterval)
		if err := f.handleOffline(t.Context()); err != nil {
			t.Fatal(err)
		}
		if _, err := os.Stat(filepath.Join(f.Dir, f.keyFileName("send.acme.example", "a1", "f0"))); (err == nil) != tt.wantSigning {
			t.Errorf("%s: Stat(private key) = %v, want file to exist = %t", name, err, tt.wantSigning)
		}
	}
}

// The feed lists a new key that no node delivers. The old key must still expire, because it may be
// revoked.
func TestSupersededKeyExpiresWithoutReplacement(t *testing.T) {
	f, clock, _ := newPopulatedWriter(t, "pem")
	next := feedItemWithSelectors("acme.example", "a2")
	f.fetchKeys = failingFetch
	clock.advance(time.Minute)
	for range 2 {
		if err := f.applyChanges(t.Context(), feedPage("1", 2, next)); err != nil {
			t.Fatal(err)
		}
		if got := selectorsInTables(t, "pem", f.Dir)["acme.example"]; got != "a1" {
			t.Errorf("selector within the lease = %q, want a1", got)
		}
		clock.advance(13 * time.Hour)
	}
	if err := f.applyChanges(t.Context(), feedPage("2", 2)); err != nil {
		t.Fatal(err)
	}
	if got := selectorsInTables(t, "pem", f.Dir); !maps.Equal(got, map[string]string{"zeta.example": "z1"}) {
		t.Errorf("selectors after the lease = %v, want only zeta.example", got)
	}
	f.fetchKeys = fakeFetchForFeedItems(map[string]api.FromDomainKeys{"acme.example": next})
	if err := f.applyChanges(t.Context(), feedPage("2", 2)); err != nil {
		t.Fatal(err)
	}
	if got := selectorsInTables(t, "pem", f.Dir)["acme.example"]; got != "a2" {
		t.Errorf("selector after the new key arrived = %q, want a2", got)
	}
}

// The agent retries a missing key with every page of the feed. That must not reload the mail server
// each time, but a reload that failed must still be repeated.
func TestMissingKeyReloadsOnce(t *testing.T) {
	f, _, _ := newPopulatedWriter(t, "opendkim")
	f.ReloadCommand = []string{"/bin/true"}
	item := feedItemWithSelectors("new.example", "n1")
	fetch := fakeFetchForFeedItems(map[string]api.FromDomainKeys{item.From: item})
	for _, step := range []struct {
		name                              string
		page                              api.SigningChanges
		canFetch, reloadFails, wantReload bool
	}{
		{name: "new domain", page: feedPage("1", 2, item), reloadFails: true, wantReload: true},
		{name: "same page after a failed reload", page: feedPage("1", 2, item), wantReload: true},
		{name: "key still missing", page: feedPage("2", 2)},
		{name: "key arrives", page: feedPage("2", 2), canFetch: true, reloadFails: true, wantReload: true},
		{name: "key written before a failed reload", page: feedPage("2", 2), canFetch: true, wantReload: true},
	} {
		f.fetchKeys = failingFetch
		if step.canFetch {
			f.fetchKeys = fetch
		}
		f.outputDir.BeforeStep = func(name string) error {
			if name == "reload" && step.reloadFails {
				return errSimulatedCrash
			}
			return nil
		}
		f.lastPageCausedReload = false
		err := f.applyChanges(t.Context(), step.page)
		if (err != nil) != step.reloadFails || f.lastPageCausedReload != step.wantReload {
			t.Errorf("%s: applyChanges() = %v, reloaded = %t; want error = %t, reloaded = %t", step.name, err, f.lastPageCausedReload, step.reloadFails, step.wantReload)
		}
	}
}
