package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"authd/api"
)

// These tests cover the faults. TestMailIsAlwaysSigned in test/integration/mail runs the program
// with real nodes and OpenDKIM.

const lease = 10 * time.Minute

// A world has two fake nodes, the program, and a mail server that copies the table when it reloads.
type world struct {
	*testing.T
	dir, mailServerDir string
	stop               func() error

	mu        sync.Mutex // guards the fields below
	events    []api.FromDomainKeys
	withheld  string // a From domain whose key the nodes cannot deliver
	isDown    bool
	isRevoked bool
	cutOffAt  map[string]time.Time // by node; such a node knows only the first event
}

func newWorld(t *testing.T) *world {
	w := &world{T: t, dir: t.TempDir(), mailServerDir: t.TempDir(), cutOffAt: map[string]time.Time{}}
	if err := os.Chmod(w.dir, 0o700); err != nil {
		t.Fatal(err)
	}
	w.setKey("a.example", "a1")
	w.start()
	t.Cleanup(func() { w.stop() })
	w.check("the start", "a.example a1")
	return w
}

func (w *world) start() {
	config := api.ClientConfig{NodeAddresses: []string{"https://one.test", "https://two.test"}, Transport: w}
	config.RetryTimeout = time.Second
	reload := fmt.Sprintf("cd %q && test ! -e broken && cp %q table", w.mailServerDir, filepath.Join(w.dir, tableFile))
	program, err := newWriter(config, w.dir, openDKIMLine, reload)
	if err != nil {
		w.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- program.run(ctx) }()
	w.stop = sync.OnceValue(func() error {
		cancel()
		return <-done
	})
}

func (w *world) change(fn func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	fn()
}

func (w *world) setKey(from, selector string) {
	key := api.SigningSelector{Selector: selector, Domain: from, Algorithm: "rsa", Fingerprint: selector}
	w.add(api.FromDomainKeys{From: from, SigningDomain: from, Selectors: []api.SigningSelector{key}})
}

func (w *world) add(item api.FromDomainKeys) { w.change(func() { w.events = append(w.events, item) }) }

func (w *world) RoundTrip(r *http.Request) (*http.Response, error) {
	name := path.Base(r.URL.Path)
	if name == "changes" {
		time.Sleep(feedWaitSeconds * time.Second)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	events, age := w.events, time.Duration(0)
	if at, ok := w.cutOffAt[r.URL.Host]; ok {
		events, age = events[:1], time.Since(at)
	}
	status, body := http.StatusOK, any(nil)
	switch {
	case w.isDown:
		return nil, errors.New("connection refused")
	case w.isRevoked:
		status, body = http.StatusUnauthorized, api.Problem{Code: api.CodeTokenRevoked, Detail: "revoked"}
	case name == w.withheld:
		status, body = http.StatusServiceUnavailable, api.VaultErrors{Errors: []string{"cannot decrypt"}}
	case name == "changes":
		after, _ := strconv.Atoi(r.FormValue("after"))
		body = api.SigningChanges{
			Items:            events[min(after, len(events)):],
			NextCursor:       strconv.Itoa(len(events)),
			StartsFullList:   after == 0,
			FullListComplete: true,
			Lease:            api.Lease{AgeSeconds: int64(age.Seconds()), MaxAgeSeconds: int64(lease.Seconds())},
		}
	default:
		var keys []map[string]string
		for _, item := range events {
			for _, k := range item.Selectors {
				keys = append(keys, map[string]string{"fingerprint": k.Fingerprint, "key": "PEM of " + k.Fingerprint})
			}
		}
		body = map[string]any{"data": map[string]any{"selectors": keys}}
	}
	reply := httptest.NewRecorder()
	reply.WriteHeader(status)
	err := json.NewEncoder(reply).Encode(body)
	return reply.Result(), err
}

// check lets some minutes pass. The mail server must then be able to sign with exactly the wanted
// From domains and selectors, and the directory must have no other key.
func (w *world) check(step string, want ...string) {
	w.Helper()
	synctest.Sleep(3 * time.Minute)
	table, err := os.ReadFile(filepath.Join(w.mailServerDir, "table"))
	if err != nil {
		w.Fatal(err)
	}
	keyByFile := map[string]string{}
	entries, _ := os.ReadDir(w.dir)
	for _, e := range entries {
		file := filepath.Join(w.dir, e.Name())
		if text, _ := os.ReadFile(file); strings.HasPrefix(string(text), "PEM") {
			keyByFile[file] = string(text)
		}
		if info, err := e.Info(); err != nil || info.Mode() != 0o600 {
			w.Errorf("after %s, %s = %v, %v; want mode 0600", step, e.Name(), info, err)
		}
	}
	var got []string
	for line := range strings.Lines(string(table)) {
		from, rest, _ := strings.Cut(strings.TrimSpace(line), " ")
		if fields := strings.Split(rest, ":"); keyByFile[fields[2]] == "PEM of "+fields[1] {
			got = append(got, from+" "+fields[1])
		}
	}
	if !slices.Equal(got, want) || len(keyByFile) != len(want) {
		w.Errorf("after %s, the mail server signs with %q and has the keys %q, want %q",
			step, got, slices.Collect(maps.Values(keyByFile)), want)
	}
}

func (w *world) breakReload() (repair func()) {
	file := filepath.Join(w.mailServerDir, "broken")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		w.Fatal(err)
	}
	return func() { os.Remove(file) }
}

func TestBadDomainDelaysNoOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		w.change(func() { w.withheld = "0.example" })
		w.setKey("0.example", "late")
		w.setKey("b.example\nvictim.example", "b1")
		w.setKey("c.example", "x/../../c1")
		w.setKey("d.example", "d1:/etc/shadow")
		w.add(api.FromDomainKeys{From: "e.example", SigningDomain: "e.example", Selectors: []api.SigningSelector{
			{Selector: "e1", Domain: "e.example", Algorithm: "ed25519", Fingerprint: "e1"},
			{Selector: "p1", Domain: "platform.example", Algorithm: "rsa", Fingerprint: "p1"},
		}})
		w.setKey("a.example", "a2")
		w.check("a rotation", "a.example a2")
		w.change(func() { w.withheld = "" })
		w.check("a repair", "0.example late", "a.example a2")
	})
}

func TestFailedReloadIsRepeated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		repair := w.breakReload()
		w.setKey("a.example", "a2")
		time.Sleep(time.Minute)
		if _, err := os.Stat(filepath.Join(w.dir, keyPrefix+"a1.pem")); err != nil {
			t.Errorf("the key that the mail server still uses is gone: %v", err)
		}
		repair()
		w.check("a repair", "a.example a2")
	})
}

func TestKeysLastExactlyAsLongAsTheirLease(t *testing.T) {
	for name, setFault := range map[string]func(*world){
		"down":    func(w *world) { w.isDown = true },
		"cut off": func(w *world) { w.cutOffAt["one.test"], w.cutOffAt["two.test"] = time.Now(), time.Now() },
	} {
		synctest.Test(t, func(t *testing.T) {
			w := newWorld(t)
			w.change(func() { setFault(w) })
			time.Sleep(lease - 5*time.Minute)
			w.stop()
			w.start()
			w.check("a restart with all nodes "+name, "a.example a1")
			w.check("the lease with all nodes " + name)
			w.change(func() { w.isDown, w.cutOffAt = false, nil })
			w.check("the nodes' return", "a.example a1")
		})
	}
}

func TestStaleNodeIsLeft(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		w.change(func() { w.cutOffAt["one.test"] = time.Now() })
		w.setKey("a.example", "a2")
		w.check("an emergency", "a.example a2")
	})
}

func TestRevokedTokenDeletesOnlyOwnKeys(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		theirs := filepath.Join(w.dir, "old.pem")
		if err := os.WriteFile(theirs, []byte("the operator's key"), 0o600); err != nil {
			t.Fatal(err)
		}
		w.breakReload()
		w.change(func() { w.isRevoked = true })
		w.check("a revocation")
		if err := w.stop(); !api.HasCode(err, api.CodeTokenRevoked) {
			t.Errorf("run() = %v, want %s", err, api.CodeTokenRevoked)
		}
		if _, err := os.Stat(theirs); err != nil {
			t.Errorf("the operator's own key is gone: %v", err)
		}
	})
}
