package agent

import (
	"context"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"hash/fnv"
	"log/slog"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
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
				Selector: k.Selector, Domain: k.Domain, Algorithm: k.Algorithm, PrivateKey: api.SecretString(testKey(k.Domain, k.Selector)),
				Fingerprint: k.Fingerprint,
			})
		}
		return s, nil
	}
}

func feedItemWithSelectors(from string, selectors ...string) api.FromDomainKeys {
	s := api.FromDomainKeys{From: from, SigningDomain: "send." + from}
	for _, selector := range selectors {
		s.Selectors = append(s.Selectors, api.SigningSelector{Selector: selector, Domain: s.SigningDomain, Algorithm: "rsa", Fingerprint: "f0"})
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
	f := &fileWriter{outputConfig: o, maxAge: defaultMaxAge, outputDir: d, logger: slog.New(slog.DiscardHandler), now: clock.read}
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
			t.Fatalf("%s: %s signs with selector %s of %s, but the key file is wrong or missing: %d bytes, %v", format, from, selector, domain, len(text), err)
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
			if from, ok := strings.CutPrefix(pattern, "*@"); ok && !strings.HasPrefix(from, "*.") {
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
			if !strings.HasPrefix(word, "*.") {
				out[strings.TrimSuffix(word, ":")] = selector
			}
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
	before := map[string]api.FromDomainKeys{"acme.example": feedItemWithSelectors("acme.example", "a1"), "zeta.example": feedItemWithSelectors("zeta.example", "z1"), "old.example": feedItemWithSelectors("old.example", "o1")}
	after := map[string]api.FromDomainKeys{"acme.example": feedItemWithSelectors("acme.example", "a2"), "zeta.example": feedItemWithSelectors("zeta.example", "z1"), "new.example": feedItemWithSelectors("new.example", "n1")}
	changes := feedPage("1", 2, after["acme.example"], after["new.example"], api.FromDomainKeys{From: "old.example"})
	allowed := map[string][]string{"acme.example": {"a1", "a2"}, "zeta.example": {"z1"}, "old.example": {"o1", ""}, "new.example": {"n1", ""}}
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
			f.outputDir.BeforeStep = func(step string) error {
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
					t.Fatalf("%s, killed before step %d (%s): selector for %s = %q, want one of %q", format, last, crashStep, from, got[from], selectors)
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
				t.Fatalf("%s, killed before step %d (%s): cursor after a restart = %q, want 1", format, last, crashStep, f.state.FeedCursor)
			}
			f.fetchKeys = fakeFetchForFeedItems(after)
			if err := f.applyChanges(t.Context(), changes); err != nil {
				t.Fatal(err)
			}
			if got := selectorsInTables(t, format, dir); !maps.Equal(got, map[string]string{"acme.example": "a2", "zeta.example": "z1", "new.example": "n1"}) {
				t.Fatalf("%s, killed before step %d (%s): selectors after recovery = %v, want a2, z1 and n1", format, last, crashStep, got)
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
	initial := map[string]api.FromDomainKeys{"acme.example": feedItemWithSelectors("acme.example", "a1"), "zeta.example": feedItemWithSelectors("zeta.example", "z1")}
	f.fetchKeys = fakeFetchForFeedItems(initial)
	if err := f.applyChanges(t.Context(), feedPage("", 1, initial["acme.example"], initial["zeta.example"])); err != nil {
		t.Fatal(err)
	}
	clock.advance(time.Hour)
	next := map[string]api.FromDomainKeys{"acme.example": feedItemWithSelectors("acme.example", "a2"), "zeta.example": feedItemWithSelectors("zeta.example", "z2")}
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
		body, _ := s.get(t, "/metrics", http.StatusOK)
		return body
	}
	f.SignerName = "mx-1"
	if want := fmt.Sprintf("\nauthd_agent_files_last_sync_timestamp_seconds{signer=\"mx-1\"} %d\n", testStartTime.Unix()); !strings.Contains(metrics(), want) {
		t.Errorf("while a key is missing, the metrics do not contain %q:\n%s", want, metrics())
	}
	f.fetchKeys = fakeFetchForFeedItems(next)
	if err := f.applyChanges(t.Context(), feedPage("2", 3)); err != nil {
		t.Fatal(err)
	}
	if got := selectorsInTables(t, "opendkim", dir); got["acme.example"] != "a2" {
		t.Errorf("selectors after the key arrived = %v, want a2 for acme.example", got)
	}
	if want := fmt.Sprintf("{signer=\"mx-1\"} %d\n", testStartTime.Add(time.Hour).Unix()); !strings.Contains(metrics(), want) {
		t.Errorf("after all keys arrived, the metrics do not contain %q:\n%s", want, metrics())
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
	if text, err := os.ReadFile(copied); err != nil || !strings.Contains(string(text), "\n*@acme.example acme.example\n") {
		t.Errorf("SigningTable during the reload = %q, %v; want a line for acme.example", text, err)
	}
	f.ReloadCommand = []string{"/bin/cp", "/nonexistent", copied}
	f.fetchKeys = fakeFetchForFeedItems(map[string]api.FromDomainKeys{"acme.example": feedItemWithSelectors("acme.example", "a2")})
	if err := f.applyChanges(t.Context(), feedPage("1", 2, feedItemWithSelectors("acme.example", "a2"))); err == nil || !strings.Contains(err.Error(), "/nonexistent") {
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
		s.Selectors = []api.SigningKey{{Selector: "a1", Domain: acme.SigningDomain, Algorithm: "rsa", PrivateKey: api.SecretString(testKey("", "old")), Fingerprint: "old"}}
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
	if got := selectorsInTables(t, "pem", dir); got["acme.example"] != "a1" || fetchCount != 3 {
		t.Errorf("selectors = %v after %d fetches, want a1 after 3", got, fetchCount)
	}
}

func TestWriteKeyRejectsUnsafeNames(t *testing.T) {
	f := newTestWriter(t, "pem", t.TempDir(), &fakeClock{now: testStartTime})
	for _, k := range []api.SigningKey{{Selector: "../../x", Domain: "a.example"}, {Selector: "x", Domain: ".."}, {Selector: "a b", Domain: "a.example"}, {Selector: "", Domain: "a"}} {
		k.Algorithm = "rsa"
		k.PrivateKey = api.SecretString(testKey(k.Domain, k.Selector))
		if _, err := f.writeKey(k); err == nil || !strings.Contains(err.Error(), "not a safe file name") {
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
	}{{feedPage("", 1), true}, {feedPage("1", 2), false}, {feedPage("2", 3, api.FromDomainKeys{From: "a.test", NoKeyAction: "none yet"}), true}} {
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
