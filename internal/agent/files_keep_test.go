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

// kept is a directory with the keys of two domains, and a node that gives them.
func kept(t *testing.T, format string) (*files, *clock, map[string]string) {
	t.Helper()
	at := &clock{now: begin}
	f := openFiles(t, format, filepath.Join(t.TempDir(), "files"), at)
	all := map[string]api.FromDomainKeys{"acme.example": signed("acme.example", "a1"), "zeta.example": signed("zeta.example", "z1")}
	f.fetch = keysOf(all)
	if err := f.take(t.Context(), part("", 1, all["acme.example"], all["zeta.example"])); err != nil {
		t.Fatal(err)
	}
	return f, at, map[string]string{"acme.example": "a1", "zeta.example": "z1"}
}

// nobody gives keys.
func nobody(context.Context, string) (api.SigningDocument, error) {
	return api.SigningDocument{}, errDown
}

func TestDamagedFilesAreWrittenAgain(t *testing.T) {
	key := keyName("send.acme.example", "a1")
	for name, damage := range map[string]func(dir string) error{
		"a deleted key":    func(dir string) error { return os.Remove(filepath.Join(dir, key)) },
		"an empty key":     func(dir string) error { return os.Truncate(filepath.Join(dir, key), 0) },
		"another key":      func(dir string) error { return os.WriteFile(filepath.Join(dir, key), []byte(testKey("x", "y")), 0o600) },
		"a key for nobody": func(dir string) error { return os.Chmod(filepath.Join(dir, key), 0) },
		"deleted keys":     func(dir string) error { return os.RemoveAll(filepath.Join(dir, keysName)) },
		"a deleted table":  func(dir string) error { return os.Remove(filepath.Join(dir, "SigningTable")) },
		"a damaged table":  func(dir string) error { return os.WriteFile(filepath.Join(dir, "KeyTable"), []byte("x"), 0o600) },
		"nothing left":     os.RemoveAll,
		"a damaged state":  func(dir string) error { return os.WriteFile(filepath.Join(dir, stateName), []byte("{"), 0o600) },
		"a directory for it": func(dir string) error {
			return errors.Join(os.Remove(filepath.Join(dir, "KeyTable")), os.Symlink("/", filepath.Join(dir, "KeyTable")))
		},
	} {
		f, at, want := kept(t, "opendkim")
		reloads := filepath.Join(t.TempDir(), "reloaded")
		f.Reload = []string{"/bin/touch", reloads}
		if err := damage(f.Dir); err != nil {
			t.Fatal(err)
		}
		at.pass(tidyTime)
		if err := f.take(t.Context(), part("1", 1)); err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		if got := usable(t, "opendkim", f.Dir); !maps.Equal(got, want) {
			t.Errorf("%s: then %v signs", name, got)
		}
		if _, err := os.Stat(reloads); (err == nil) == (name == "a damaged state") {
			t.Errorf("%s: the mail server reloaded: %v", name, err)
		}
		next := openFiles(t, "opendkim", f.Dir, at)
		if next.state.Cursor != "1" || len(next.state.From) != len(want) {
			t.Errorf("%s: the next agent begins with %+v", name, next.state)
		}
	}
}

// While no node answers, a domain with a damaged key leaves the tables. So a mail server never tries to sign with it.
func TestADamagedKeyWaitsForTheNodes(t *testing.T) {
	f, at, want := kept(t, "exim")
	if err := os.Remove(filepath.Join(f.Dir, keyName("send.acme.example", "a1"))); err != nil {
		t.Fatal(err)
	}
	at.pass(compareTime)
	fetch := f.fetch
	f.fetch = nobody
	if err := f.alone(t.Context()); err != nil {
		t.Fatal(err)
	}
	if got := usable(t, "exim", f.Dir); !maps.Equal(got, map[string]string{"zeta.example": "z1"}) {
		t.Errorf("%v signs", got)
	}
	f = openFiles(t, "exim", f.Dir, at) // the agent may end meanwhile
	f.fetch = fetch
	if err := f.take(t.Context(), part("1", 1)); err != nil {
		t.Fatal(err)
	}
	if got := usable(t, "exim", f.Dir); !maps.Equal(got, want) {
		t.Errorf("with the nodes, %v signs", got)
	}
}

func TestKeysInFilesExpire(t *testing.T) {
	for name, c := range map[string]struct {
		hold, pool, passes time.Duration
		signs              bool
	}{
		"before hold ends":             {time.Hour, 0, 50 * time.Minute, true},
		"after hold":                   {time.Hour, 0, 62 * time.Minute, false},
		"after the pool's signer_hold": {24 * time.Hour, time.Hour, 62 * time.Minute, false},
		"after a clock was set back":   {time.Hour, 0, -2 * time.Hour, false},
	} {
		f, at, want := kept(t, "opendkim")
		f.hold = c.hold
		for from, s := range f.state.From {
			s.HoldSeconds = int64(c.pool / time.Second)
			f.state.From[from] = s
		}
		f.Reload = []string{"/bin/cp", filepath.Join(f.Dir, "SigningTable"), filepath.Join(f.Dir, "copy")}
		at.pass(c.passes)
		if err := f.alone(t.Context()); err != nil {
			t.Fatal(err)
		}
		if !c.signs {
			want = map[string]string{}
			if _, err := os.Stat(filepath.Join(f.Dir, "copy")); err != nil {
				t.Errorf("%s: the mail server did not reload: %v", name, err)
			}
		}
		if got := usable(t, "opendkim", f.Dir); !maps.Equal(got, want) {
			t.Errorf("%s: %v signs", name, got)
		}
		at.pass(linger + tidyTime)
		if err := f.alone(t.Context()); err != nil {
			t.Fatal(err)
		}
		if _, err := os.Stat(filepath.Join(f.Dir, keyName("send.acme.example", "a1"))); (err == nil) != c.signs {
			t.Errorf("%s: the private key on the disk: %v", name, err)
		}
	}
}

// The nodes answer, and name a new key that none of them gives. The old one may be revoked.
func TestAnOldKeyExpiresAlthoughNodesAnswer(t *testing.T) {
	f, at, _ := kept(t, "pem")
	next := signed("acme.example", "a2")
	f.fetch = nobody
	at.pass(time.Minute)
	for range 2 {
		if err := f.take(t.Context(), part("1", 2, next)); err != nil {
			t.Fatal(err)
		}
		if got := usable(t, "pem", f.Dir)["acme.example"]; got != "a1" {
			t.Errorf("selector %q before hold ends", got)
		}
		at.pass(13 * time.Hour)
	}
	if err := f.take(t.Context(), part("2", 2)); err != nil {
		t.Fatal(err)
	}
	if got := usable(t, "pem", f.Dir); !maps.Equal(got, map[string]string{"zeta.example": "z1"}) {
		t.Errorf("after hold, %v signs", got)
	}
	f.fetch = keysOf(map[string]api.FromDomainKeys{"acme.example": next})
	if err := f.take(t.Context(), part("2", 2)); err != nil {
		t.Fatal(err)
	}
	if got := usable(t, "pem", f.Dir)["acme.example"]; got != "a2" {
		t.Errorf("selector %q when a node gives the key", got)
	}
}
