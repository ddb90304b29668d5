package agent

import (
	"context"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"hash/fnv"
	"io"
	"log/slog"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"authd/api"
)

// testKeys returns a shared set of private keys, because generating one takes a few milliseconds.
var testKeys = sync.OnceValue(func() (pems []string) {
	const minRSABits = 1024 // the smallest size that Go accepts
	for range 16 {
		key, err := rsa.GenerateKey(rand.Reader, minRSABits)
		if err != nil {
			panic(err)
		}
		der, err := x509.MarshalPKCS8PrivateKey(key)
		if err != nil {
			panic(err)
		}
		pems = append(pems, string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der})))
	}
	return pems
})

// testKey returns the PEM private key that tests use for a selector.
func testKey(domain, selector string) string {
	h := fnv.New32a()
	h.Write([]byte(selector + "._domainkey." + domain))
	return testKeys()[h.Sum32()%uint32(len(testKeys()))]
}

// fakeFetchForFeedItems returns a fetch function that delivers the keys listed in items.
func fakeFetchForFeedItems(items map[string]api.FromDomainKeys) func(context.Context, string) (api.SigningDocument, error) {
	return func(_ context.Context, from string) (s api.SigningDocument, err error) {
		for _, k := range items[from].Selectors {
			s.Selectors = append(s.Selectors, api.SigningKey{
				Selector:    k.Selector,
				Domain:      k.Domain,
				Algorithm:   k.Algorithm,
				PrivateKey:  api.SecretString(testKey(k.Domain, k.Selector)),
				Fingerprint: k.Fingerprint,
			})
		}
		return s, nil
	}
}

func feedItemWithSelectors(from string, selectors ...string) api.FromDomainKeys {
	s := api.FromDomainKeys{From: from, SigningDomain: "send." + from}
	for _, selector := range selectors {
		s.Selectors = append(s.Selectors,
			api.SigningSelector{Selector: selector, Domain: s.SigningDomain, Algorithm: "rsa", Fingerprint: "f0"})
	}
	return s
}

func newTestWriter(t *testing.T, format, dir string, clock *fakeClock) *fileWriter {
	t.Helper()
	o := outputConfig{Format: format, Dir: dir}
	d, err := o.newDir()
	if err != nil {
		t.Fatal(err)
	}
	d.SyncWrites = false // the tests simulate process crashes, not power failures
	f := &fileWriter{
		outputConfig: o,
		maxAge:       defaultMaxAge,
		nodes:        &failoverClient{},
		outputDir:    d,
		logger:       slog.New(slog.DiscardHandler),
		now:          clock.read,
	}
	f.acknowledge = func(context.Context, api.Acknowledgment) error { return nil }
	if err := f.loadState(); err != nil {
		t.Fatal(err)
	}
	return f
}

// feedPage returns a page of the change feed. If after is empty, the page is a complete initial
// listing.
func feedPage(after string, next int, items ...api.FromDomainKeys) api.SigningChanges {
	return api.SigningChanges{
		Items: items, NextCursor: fmt.Sprint(next), Lease: testLease,
		StartsFullList: after == "", FullListComplete: true,
	}
}

// selectorsInTables reads the files as the mail server would, and returns the selector for each
// From: domain. It fails the test if a table refers to a missing entry or a wrong key.
func selectorsInTables(t *testing.T, format, dir string) map[string]string {
	t.Helper()
	readTable := func(name string) map[string]string {
		text, err := os.ReadFile(filepath.Join(dir, name))
		if errors.Is(err, os.ErrNotExist) {
			return nil
		} else if err != nil {
			t.Fatal(err)
		}
		return parseTableLines(text)
	}
	checkKeyFile := func(from, domain, selector, path string) {
		if text, err := os.ReadFile(path); err != nil || string(text) != testKey(domain, selector) {
			t.Fatalf("%s: %s signs with selector %s of %s, but the key file is wrong or missing: %d bytes, %v",
				format, from, selector, domain, len(text), err)
		}
	}
	out := map[string]string{}
	switch format {
	case "opendkim":
		names := readTable("KeyTable")
		for _, line := range readTable("SigningTable") {
			pattern, name, _ := strings.Cut(line, " ")
			if name == "no-key" {
				continue
			}
			_, value, ok := strings.Cut(names[name], " ")
			if !ok {
				t.Fatalf("SigningTable refers to key %s, which is not in KeyTable", name)
			}
			s := strings.SplitN(value, ":", 3)
			checkKeyFile(name, s[0], s[1], s[2])
			if from, ok := strings.CutPrefix(pattern, "*@"); ok {
				out[from] = s[1]
			}
		}
	case "exim":
		selectors := readTable("selectors")
		for word, line := range readTable("domains") {
			domain := strings.TrimPrefix(line, word+" ")
			if domain == api.NoKeyDeferMail || domain == api.NoKeyRejectMail {
				continue
			}
			selector, ok := strings.CutPrefix(selectors[domain+":"], domain+": ")
			if !ok {
				t.Fatalf("the domains table refers to %s, which is not in the selectors table", domain)
			}
			checkKeyFile(word, domain, selector, filepath.Join(dir, "keys", domain, selector+".pem"))
			out[strings.TrimSuffix(word, ":")] = selector
		}
	case "pem":
		for _, line := range readTable("keys.txt") {
			s := strings.Fields(line)
			if len(s) == 2 {
				continue // delay or refuse
			}
			checkKeyFile(s[0], s[1], s[2], s[4])
			out[s[0]] = s[2]
		}
	}
	return out
}

var errSimulatedCrash = errors.New("killed")

// The test kills the agent before each of its steps in turn. The mail server must be able to use
// the files at each of those points, and the next agent must complete them.
func TestFilesUsableAfterCrashAtEachStep(t *testing.T) {
	before := map[string]api.FromDomainKeys{
		"acme.example": feedItemWithSelectors("acme.example", "a1"),
		"zeta.example": feedItemWithSelectors("zeta.example", "z1"),
		"old.example":  feedItemWithSelectors("old.example", "o1"),
	}
	after := map[string]api.FromDomainKeys{
		"acme.example": feedItemWithSelectors("acme.example", "a2"),
		"zeta.example": feedItemWithSelectors("zeta.example", "z1"),
		"new.example":  feedItemWithSelectors("new.example", "n1"),
	}
	changes := feedPage("1", 2, after["acme.example"], after["new.example"], api.FromDomainKeys{From: "old.example"})
	allowed := map[string][]string{
		"acme.example": {"a1", "a2"},
		"zeta.example": {"z1"},
		"old.example":  {"o1", ""},
		"new.example":  {"n1", ""},
	}
	kills := 0
	for _, format := range slices.Sorted(maps.Keys(tableFormats)) {
		for last := 0; ; last++ {
			dir := t.TempDir()
			clock := &fakeClock{now: testStartTime}
			f := newTestWriter(t, format, dir, clock)
			f.fetchKeys = fakeFetchForFeedItems(before)
			if err := f.applyChanges(t.Context(), feedPage("", 1, slices.Collect(maps.Values(before))...)); err != nil {
				t.Fatal(err)
			}
			clock.advance(time.Hour)
			steps, crashStep := 0, ""
			f.fetchKeys = fakeFetchForFeedItems(after)
			var mu sync.Mutex // keys are written concurrently
			f.outputDir.BeforeStep = func(step string) error {
				mu.Lock()
				defer mu.Unlock()
				steps++
				if steps > last {
					if crashStep == "" {
						crashStep = step
					}
					return errSimulatedCrash // all later steps fail too, as in a dead process
				}
				return nil
			}
			err := f.applyChanges(t.Context(), changes)
			got := selectorsInTables(t, format, dir)
			for from, selectors := range allowed {
				if !slices.Contains(selectors, got[from]) {
					t.Fatalf("%s, killed before step %d (%s): selector for %s = %q, want one of %q",
						format, last, crashStep, from, got[from], selectors)
				}
			}
			if err == nil {
				break
			}
			kills++
			if !errors.Is(err, errSimulatedCrash) {
				t.Fatal(err)
			}
			f = newTestWriter(t, format, dir, clock)
			if f.state.FeedCursor != "1" {
				t.Fatalf("%s, killed before step %d (%s): cursor after a restart = %q, want 1",
					format, last, crashStep, f.state.FeedCursor)
			}
			f.fetchKeys = fakeFetchForFeedItems(after)
			if err := f.applyChanges(t.Context(), changes); err != nil {
				t.Fatal(err)
			}
			if got := selectorsInTables(t, format, dir); !maps.Equal(got, map[string]string{
				"acme.example": "a2",
				"zeta.example": "z1",
				"new.example":  "n1",
			}) {
				t.Fatalf("%s, killed before step %d (%s): selectors after recovery = %v, want a2, z1 and n1",
					format, last, crashStep, got)
			}
			if leftovers, _ := filepath.Glob(filepath.Join(dir, "*", "*", tempPrefix+"*")); len(leftovers) > 0 {
				t.Fatalf("temporary files after recovery = %v, want none", leftovers)
			}
		}
	}
	t.Logf("%d kills", kills)
	if kills < 30 {
		t.Errorf("the test found %d crash points, want at least 30", kills)
	}
}

func TestUnusedKeyFilesDeletedAfterGracePeriod(t *testing.T) {
	dir := t.TempDir()
	clock := &fakeClock{now: testStartTime}
	f := newTestWriter(t, "pem", dir, clock)
	old := filepath.Join(dir, f.keyFileName("send.acme.example", "a1", "f0"))
	for i, selector := range []string{"a1", "a2"} {
		item := feedItemWithSelectors("acme.example", selector)
		f.fetchKeys = fakeFetchForFeedItems(map[string]api.FromDomainKeys{"acme.example": item})
		if err := f.applyChanges(t.Context(), feedPage(f.state.FeedCursor, i+1, item)); err != nil {
			t.Fatal(err)
		}
	}
	for _, step := range []struct {
		elapsed    time.Duration
		wantExists bool
	}{{unusedKeyGracePeriod - time.Minute, true}, {stateSaveInterval, false}} {
		clock.advance(step.elapsed)
		if err := f.applyChanges(t.Context(), feedPage("2", 3)); err != nil {
			t.Fatal(err)
		}
		if _, err := os.Stat(old); (err == nil) != step.wantExists {
			t.Errorf("old key file exists = %t, want %t", err == nil, step.wantExists)
		}
	}
	if got := selectorsInTables(t, "pem", dir); got["acme.example"] != "a2" {
		t.Errorf("selectors = %v, want a2 for acme.example", got)
	}
}

// A domain whose new key cannot be fetched keeps its old key, and must not block other domains.
func TestFetchFailureAffectsOnlyOneDomain(t *testing.T) {
	dir := t.TempDir()
	clock := &fakeClock{now: testStartTime}
	f := newTestWriter(t, "opendkim", dir, clock)
	initial := map[string]api.FromDomainKeys{
		"acme.example": feedItemWithSelectors("acme.example", "a1"),
		"zeta.example": feedItemWithSelectors("zeta.example", "z1"),
	}
	f.fetchKeys = fakeFetchForFeedItems(initial)
	err := f.applyChanges(t.Context(), feedPage("", 1, initial["acme.example"], initial["zeta.example"]))
	if err != nil {
		t.Fatal(err)
	}
	clock.advance(time.Hour)
	next := map[string]api.FromDomainKeys{
		"acme.example": feedItemWithSelectors("acme.example", "a2"),
		"zeta.example": feedItemWithSelectors("zeta.example", "z2"),
	}
	f.fetchKeys = func(ctx context.Context, from string) (api.SigningDocument, error) {
		if from == "acme.example" {
			return api.SigningDocument{}, errors.New("the node cannot open the key")
		}
		return fakeFetchForFeedItems(next)(ctx, from)
	}
	if err := f.applyChanges(t.Context(), feedPage("1", 2, next["acme.example"], next["zeta.example"])); err != nil {
		t.Fatal(err)
	}
	if got := selectorsInTables(t, "opendkim", dir); got["acme.example"] != "a1" || got["zeta.example"] != "z2" {
		t.Errorf("selectors = %v, want a1 for acme.example and z2 for zeta.example", got)
	}
	metrics := func() string {
		s := newTestAgent(t, newFakeCluster(), nil)
		s.writers = []*fileWriter{f}
		body := s.metrics()
		return body
	}
	f.SignerName = "mx-1"
	if want := fmt.Sprintf("\nauthd_agent_files_last_sync_timestamp_seconds{signer=\"mx-1\"} %d\n",
		testStartTime.Unix()); !strings.Contains(metrics(), want) {
		t.Errorf("while a key is missing, the metrics do not contain %q:\n%s", want, metrics())
	}
	f.fetchKeys = fakeFetchForFeedItems(next)
	if err := f.applyChanges(t.Context(), feedPage("2", 3)); err != nil {
		t.Fatal(err)
	}
	if got := selectorsInTables(t, "opendkim", dir); got["acme.example"] != "a2" {
		t.Errorf("selectors after the key arrived = %v, want a2 for acme.example", got)
	}
	if want := fmt.Sprintf("{signer=\"mx-1\"} %d\n",
		testStartTime.Add(time.Hour).Unix()); !strings.Contains(metrics(), want) {
		t.Errorf("after all keys arrived, the metrics do not contain %q:\n%s", want, metrics())
	}
}

// A script may start a server that outlives it. But if the script is cut off, so are its children.
func TestReloadCommandWithChild(t *testing.T) {
	for _, tt := range []struct {
		end        string // of the script
		wantErr    bool
		wantOutput string
	}{
		{"exit 0", false, "alive\n"},
		{"exit 1", true, "alive\n"},
		{"wait", true, ""},
	} {
		f := newTestWriter(t, "opendkim", t.TempDir(), &fakeClock{now: testStartTime})
		dir := t.TempDir()
		for _, name := range []string{"in", "out"} {
			if err := syscall.Mkfifo(filepath.Join(dir, name), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		// The child goes on only when the test closes its input, so a reload that waits for it hangs.
		const child = `cd "$0"; (read line; echo >&2; echo alive) <in >out & `
		f.ReloadCommand = []string{"/bin/sh", "-c", child + tt.end, dir}
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		reloaded := make(chan error)
		go func() { reloaded <- f.reloadMailServer(ctx) }()
		in, inErr := os.OpenFile(filepath.Join(dir, "in"), os.O_WRONLY, 0)
		out, outErr := os.Open(filepath.Join(dir, "out"))
		if err := errors.Join(inErr, outErr); err != nil {
			t.Fatal(err)
		}
		defer out.Close()
		if tt.end == "wait" {
			cancel()
		}
		err := <-reloaded
		in.Close()
		if output, _ := io.ReadAll(out); (err != nil) != tt.wantErr || string(output) != tt.wantOutput {
			t.Errorf("%s: reload = %v, and the child wrote %q; want an error: %t, and %q",
				tt.end, err, output, tt.wantErr, tt.wantOutput)
		}
	}
}

func TestReloadRunsAfterTablesAreWritten(t *testing.T) {
	dir := t.TempDir()
	clock := &fakeClock{now: testStartTime}
	f := newTestWriter(t, "opendkim", dir, clock)
	copied := filepath.Join(t.TempDir(), "copy")
	f.ReloadCommand = []string{"/bin/cp", filepath.Join(dir, "SigningTable"), copied}
	acme := feedItemWithSelectors("acme.example", "a1")
	f.fetchKeys = fakeFetchForFeedItems(map[string]api.FromDomainKeys{"acme.example": acme})
	if err := f.applyChanges(t.Context(), feedPage("", 1, acme)); err != nil {
		t.Fatal(err)
	}
	text, err := os.ReadFile(copied)
	if err != nil || !strings.Contains(string(text), "\n*@acme.example acme.example\n") {
		t.Errorf("SigningTable during the reload = %q, %v; want a line for acme.example", text, err)
	}
	f.ReloadCommand = []string{"/bin/cp", "/nonexistent", copied}
	f.fetchKeys = fakeFetchForFeedItems(map[string]api.FromDomainKeys{
		"acme.example": feedItemWithSelectors("acme.example", "a2"),
	})
	if err := f.applyChanges(t.Context(), feedPage("1", 2, feedItemWithSelectors("acme.example", "a2"))); err == nil ||
		!strings.Contains(err.Error(), "/nonexistent") {
		t.Errorf("applyChanges() with a failing reload = %v, want the command's error", err)
	}
	if f.state.FeedCursor != "1" {
		t.Errorf("cursor after a failed reload = %q, want 1 so that the reload is retried", f.state.FeedCursor)
	}
}

// A lagging node returns the previous key of the same selector.
func TestWriterRetriesUntilKeyMatchesFeed(t *testing.T) {
	dir := t.TempDir()
	f := newTestWriter(t, "pem", dir, &fakeClock{now: testStartTime})
	acme := feedItemWithSelectors("acme.example", "a1")
	acme.Selectors[0].Fingerprint = "new"
	fetchCount := 0
	f.fetchKeys = func(context.Context, string) (s api.SigningDocument, err error) {
		s.Selectors = []api.SigningKey{
			{
				Selector:    "a1",
				Domain:      acme.SigningDomain,
				Algorithm:   "rsa",
				PrivateKey:  api.SecretString(testKey("", "old")),
				Fingerprint: "old",
			},
		}
		fetchCount++
		if fetchCount > 2 {
			s.Selectors[0].PrivateKey = api.SecretString(testKey(acme.SigningDomain, "a1"))
			s.Selectors[0].Fingerprint = "new"
		}
		return s, nil
	}
	if err := f.applyChanges(t.Context(), feedPage("", 1, acme)); err != nil {
		t.Fatal(err)
	}
	for range 2 {
		if got := selectorsInTables(t, "pem", dir); len(got) > 0 {
			t.Errorf("selectors while the node lags = %v, want none", got)
		}
		if err := f.applyChanges(t.Context(), feedPage("1", 1)); err != nil {
			t.Fatal(err)
		}
	}
	if got := selectorsInTables(t, "pem", dir); got["acme.example"] != "a1" || fetchCount != 3 {
		t.Errorf("selectors = %v after %d fetches, want a1 after 3", got, fetchCount)
	}
}

func TestWriteKeyRejectsUnsafeNames(t *testing.T) {
	f := newTestWriter(t, "pem", t.TempDir(), &fakeClock{now: testStartTime})
	for _, k := range []api.SigningKey{
		{Selector: "../../x", Domain: "a.example"},
		{Selector: "x", Domain: ".."},
		{Selector: "a b", Domain: "a.example"},
		{Selector: "", Domain: "a"},
	} {
		k.Algorithm = "rsa"
		k.PrivateKey = api.SecretString(testKey(k.Domain, k.Selector))
		if err := f.writeKey(k); err == nil || !strings.Contains(err.Error(), "not a safe file name") {
			t.Errorf("writeKey(selector %q, domain %q) = %v, want an error about the name", k.Selector, k.Domain, err)
		}
	}
}

// Any customer can cause a change every second, and a mail server accepts no mail while it reloads.
func TestReloadsAreThrottled(t *testing.T) {
	f := newTestWriter(t, "opendkim", t.TempDir(), &fakeClock{now: testStartTime})
	f.ReloadCommand = []string{"/bin/true"}
	f.fetchKeys = func(context.Context, string) (api.SigningDocument, error) { return api.SigningDocument{}, nil }
	for _, tt := range []struct {
		changes      api.SigningChanges
		wantCooldown bool
	}{
		{feedPage("", 1), true},
		{feedPage("1", 2), false},
		{feedPage("2", 3, api.FromDomainKeys{From: "a.test", NoKeyAction: "none yet"}), true},
	} {
		ctx, stop := context.WithCancel(t.Context())
		startTime := time.Now()
		if tt.wantCooldown {
			time.AfterFunc(time.Second, stop)
		}
		if err := f.applyChangesThrottled(ctx, tt.changes); err != nil {
			t.Error(err)
		}
		if waited := time.Since(startTime) >= time.Second; tt.wantCooldown && !waited {
			t.Errorf("applyChangesThrottled(%+v) returned at once, want a cooldown after the reload", tt.changes)
		} else if !tt.wantCooldown && f.lastPageCausedReload {
			t.Errorf("applyChangesThrottled(%+v) caused a reload, want none", tt.changes)
		}
		stop()
	}
}

// newPopulatedWriter returns a writer that has written the keys of two domains, its clock, and the
// expected selector of each domain.
func newPopulatedWriter(t *testing.T, format string) (*fileWriter, *fakeClock, map[string]string) {
	t.Helper()
	clock := &fakeClock{now: testStartTime}
	f := newTestWriter(t, format, filepath.Join(t.TempDir(), "files"), clock)
	items := map[string]api.FromDomainKeys{
		"acme.example": feedItemWithSelectors("acme.example", "a1"),
		"zeta.example": feedItemWithSelectors("zeta.example", "z1"),
	}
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
		"a deleted key": func(dir string) error { return os.Remove(filepath.Join(dir, key)) },
		"an empty key":  func(dir string) error { return os.Truncate(filepath.Join(dir, key), 0) },
		"another key": func(dir string) error {
			return os.WriteFile(filepath.Join(dir, key),
				[]byte(testKey("x", "y")), 0o600)
		},
		"an unreadable key": func(dir string) error { return os.Chmod(filepath.Join(dir, key), 0) },
		"deleted keys":      func(dir string) error { return os.RemoveAll(filepath.Join(dir, keysDir)) },
		"a deleted table":   func(dir string) error { return os.Remove(filepath.Join(dir, "SigningTable")) },
		"a damaged table": func(dir string) error {
			return os.WriteFile(filepath.Join(dir, "KeyTable"),
				[]byte("x"), 0o600)
		},
		"a deleted directory": os.RemoveAll,
		"a damaged state": func(dir string) error {
			return os.WriteFile(filepath.Join(dir, stateFile),
				[]byte("{"), 0o600)
		},
		"a table replaced by a symlink": func(dir string) error {
			return errors.Join(os.Remove(filepath.Join(dir, "KeyTable")),
				os.Symlink("/", filepath.Join(dir, "KeyTable")))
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
		_, err := os.Stat(filepath.Join(f.Dir, f.keyFileName("send.acme.example", "a1", "f0")))
		if (err == nil) != tt.wantSigning {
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
			t.Errorf("%s: applyChanges() = %v, reloaded = %t; want error = %t, reloaded = %t",
				step.name, err, f.lastPageCausedReload, step.reloadFails, step.wantReload)
		}
	}
}

// A fakeClusterWithFeed is a fake cluster that also serves a change feed with fixed items.
type fakeClusterWithFeed struct {
	*fakeCluster
	items []api.FromDomainKeys
}

func (f fakeClusterWithFeed) RoundTrip(r *http.Request) (*http.Response, error) {
	if !strings.HasSuffix(r.URL.Path, "/dkim/changes") {
		return f.fakeCluster.RoundTrip(r)
	}
	w := httptest.NewRecorder()
	if r.URL.Query().Get("after") != "" {
		f.items = []api.FromDomainKeys{} // no changes after the listing
	}
	err := json.NewEncoder(w).Encode(feedPage(r.URL.Query().Get("after"), 1, f.items...))
	return w.Result(), err
}

// An export is not a signer, so it acknowledges nothing.
func TestExportOnlyFetchesEachKeyOnce(t *testing.T) {
	c := newFakeCluster()
	c.setKey("a.example", "s1")
	item := api.FromDomainKeys{
		From:          "a.example",
		SigningDomain: "a.example",
		Selectors: []api.SigningSelector{
			{Selector: "s1", Domain: "a.example", Algorithm: "rsa", Fingerprint: "f0"},
		},
	}
	nodes := fakeClusterWithFeed{c, []api.FromDomainKeys{item,
		{From: "b.example", SigningDomain: "b.example", Selectors: []api.SigningSelector{}, NoKeyAction: "defer"}}}
	dir := filepath.Join(t.TempDir(), "opendkim")
	domains, err := Export(t.Context(), api.ClientConfig{NodeAddresses: []string{"http://one"}, Transport: nodes}, dir)
	if err != nil || domains != 1 {
		t.Fatalf("Export() = %d, %v; want 1, nil", domains, err)
	}
	if n := c.requestCountByNode["one"]; n != 1 {
		t.Errorf("Export sent %d requests besides those for the feed, want 1", n)
	}
	// The export may be the last copy of the keys.
	f := newTestWriter(t, "opendkim", dir, &fakeClock{now: testStartTime})
	err = f.handleFeedError(t.Context(), errTokenRevoked)
	if keys := filesContaining(t, dir, "PEM of s1"); err != nil || len(keys) == 0 {
		t.Errorf("a revoked agent in the export's directory = %v, and leaves %q; want nil, and the keys", err, keys)
	}
}

func TestTooManyDomainsForKeyFilesCauseWarning(t *testing.T) {
	var log strings.Builder
	f := newTestWriter(t, "pem", t.TempDir(), &fakeClock{now: testStartTime})
	f.logger = slog.New(slog.NewTextHandler(&log, nil))
	state := f.state.clone()
	var items []api.FromDomainKeys
	add := func(from, domain string) {
		item := api.FromDomainKeys{From: from, SigningDomain: domain, Selectors: []api.SigningSelector{{Domain: domain}}}
		items = append(items, item)
		state.TableDomains[from] = lookupTableDomain{FromDomainKeys: item}
	}
	for i := range maxKeyFileDomains {
		name := fmt.Sprintf("c%d.example", i)
		add(name, name)
	}
	for _, step := range []struct {
		from, domain string
		want         int
	}{
		{"news.c0.example", "c0.example", 0},
		{"a.example", "a.example", 1},
		{"b.example", "b.example", 1},
	} {
		add(step.from, step.domain)
		var check strings.Builder
		err := errors.Join(
			f.updateFiles(t.Context(), &state, nil),
			printDomains(&check, &config{Outputs: []outputConfig{f.outputConfig}}, items),
			printDomains(&check, &config{}, items), // a milter has no such limit
		)
		if err != nil {
			t.Fatal(err)
		}
		for name, text := range map[string]string{"log": log.String(), "check": check.String()} {
			if got := strings.Count(text, "use the milter instead"); got != step.want {
				t.Errorf("after adding %s, the %s has %d warnings, want %d", step.from, name, got, step.want)
			}
		}
	}
}
