package agent

import (
	"context"
	"encoding/json"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"math"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"testing/fstest"
	"testing/synctest"
	"time"

	"authd/api"
)

// A floodedFeed is a node whose feed has numPages pages. Page i gives acme.example the selector si.
type floodedFeed struct {
	numPages  int
	endStatus int // if not zero, the node fails with it after the last page
}

func (f floodedFeed) RoundTrip(r *http.Request) (*http.Response, error) {
	after, _ := strconv.Atoi(r.FormValue("after"))
	page := feedPage(r.FormValue("after"), after+1, feedItemWithSelectors("acme.example", fmt.Sprint("s", after+1)))
	time.Sleep(30 * time.Millisecond)
	w := httptest.NewRecorder()
	var body any = page
	switch {
	case after < f.numPages:
	case f.endStatus == 0:
		body = feedPage(r.FormValue("after"), after)
	case f.endStatus == http.StatusGone:
		w.Header().Set("Content-Type", "application/problem+json")
		body = api.Problem{Status: f.endStatus, Code: api.CodeGone}
		fallthrough
	default:
		w.WriteHeader(f.endStatus)
	}
	err := json.NewEncoder(w).Encode(body)
	return w.Result(), err
}

// The first update must include the whole backlog, and come soon, whatever follows that backlog.
func TestWriterCatchesUpBeforeItWrites(t *testing.T) {
	const backlog = 100
	for name, feed := range map[string]floodedFeed{
		"the feed ends":       {numPages: backlog},
		"the feed never ends": {numPages: math.MaxInt},
		"the node fails":      {backlog, http.StatusServiceUnavailable},
		"the cursor expires":  {backlog, http.StatusGone},
	} {
		synctest.Test(t, func(t *testing.T) {
			f := newTestWriter(t, "opendkim", t.TempDir(), &fakeClock{now: testStartTime})
			var err error
			config := api.ClientConfig{NodeAddresses: []string{"http://one"}, Transport: feed}
			f.nodes, err = newFailoverClient(config, f.logger)
			if err != nil {
				t.Fatal(err)
			}
			allKeys := feedItemWithSelectors("acme.example")
			for i := range 10 * backlog {
				allKeys.Selectors = append(allKeys.Selectors,
					feedItemWithSelectors(allKeys.From, fmt.Sprint("s", i)).Selectors...)
			}
			f.fetchKeys = fakeFetchForFeedItems(map[string]api.FromDomainKeys{allKeys.From: allKeys})
			ctx, stop := context.WithTimeout(t.Context(), 15*time.Second)
			defer stop()
			cursor := 0
			f.acknowledge = func(_ context.Context, a api.Acknowledgment) error {
				if cursor, _ = strconv.Atoi(a.Cursor); cursor > 0 {
					stop()
				}
				return nil
			}
			f.run(ctx)
			got := selectorsInTables(t, "opendkim", f.Dir)["acme.example"]
			if cursor < backlog || got != fmt.Sprint("s", cursor) {
				t.Errorf("%s: the first update has selector %q and cursor %d, want the same page, at least %d",
					name, got, cursor, backlog)
			}
		})
	}
}

// A poolFeed is a node at which nothing changes, and each token covers only the domain TOKEN.example.
type poolFeed struct{ numListings int }

func (f *poolFeed) RoundTrip(r *http.Request) (*http.Response, error) {
	page := feedPage(r.FormValue("after"), 1)
	if page.StartsFullList {
		f.numListings++
		token := r.Header.Get("Authorization")[len("Bearer "):]
		page.Items = append(page.Items, feedItemWithSelectors(token+".example", "s1"))
	}
	w := httptest.NewRecorder()
	err := json.NewEncoder(w).Encode(page)
	return w.Result(), err
}

func TestKeyFilesFollowReplacedToken(t *testing.T) {
	output := outputConfig{Format: "pem", Dir: t.TempDir()}
	logger := slog.New(slog.DiscardHandler)
	feed := &poolFeed{}
	for _, token := range []string{"old", "old", "new", "new"} {
		config := api.ClientConfig{NodeAddresses: []string{"http://127.0.0.1"}, Token: token, Transport: feed}
		nodes, err := newFailoverClient(config, logger)
		if err != nil {
			t.Fatal(err)
		}
		f, err := newFileWriter(output, defaultMaxAge, nodes, logger)
		if err != nil {
			t.Fatal(err)
		}
		item := feedItemWithSelectors(token+".example", "s1")
		f.fetchKeys = fakeFetchForFeedItems(map[string]api.FromDomainKeys{item.From: item})
		f.acknowledge = func(context.Context, api.Acknowledgment) error { return nil }
		err = f.syncOnce(t.Context())
		got := selectorsInTables(t, "pem", f.Dir)
		if err != nil || got[item.From] != "s1" || got["old.example"] == got["new.example"] {
			t.Errorf("with the %s token, selectors = %v, %v, want only that of %s", token, got, err, item.From)
		}
	}
	if feed.numListings != 2 {
		t.Errorf("the agents read %d listings, want one for each of the two tokens", feed.numListings)
	}
}

// A large emergency expires the cursor, and goes on switching keys after the new listing.
func TestWriterDoesNotWaitForNodeThatIsAhead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, _, _ := newPopulatedWriter(t, "pem")
		acme, zeta := feedItemWithSelectors("acme.example", "a3"), feedItemWithSelectors("zeta.example", "z2")
		f.fetchKeys = fakeFetchForFeedItems(map[string]api.FromDomainKeys{acme.From: acme, zeta.From: zeta})
		start := time.Now()
		apply := func(page api.SigningChanges, want string) {
			err := f.applyChanges(t.Context(), page)
			got := selectorsInTables(t, "pem", f.Dir)
			if err != nil || got[acme.From] != want || got[zeta.From] != "z2" || time.Since(start) > 0 {
				t.Errorf("selectors = %v, %v after %s; want %s and z2 at once", got, err, time.Since(start), want)
			}
		}
		apply(feedPage("", 2, feedItemWithSelectors(acme.From, "a2"), zeta), "a1")
		apply(feedPage("2", 3, acme), "a3")
	})
}

// Names come and go, selectors are reused, reloads fail, and the agent restarts or lists everything
// again. The files must have the current keys, for one request for each key that they lacked.
func TestWriterFetchesOnlyKeysThatItLacks(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 0))
	clock := &fakeClock{now: testStartTime}
	f := newTestWriter(t, "opendkim", t.TempDir(), clock)
	items := map[string]api.FromDomainKeys{}
	var fetches atomic.Int32
	fetch := func(ctx context.Context, from string) (api.SigningDocument, error) {
		fetches.Add(1)
		s, err := fakeFetchForFeedItems(items)(ctx, from)
		s.Selectors[0].PrivateKey = api.SecretString(s.Selectors[0].Fingerprint)
		return s, err
	}
	for step := range 200 {
		item := feedItemWithSelectors(fmt.Sprintf("d%d.example", r.IntN(3)), fmt.Sprint("k", r.IntN(2)))
		key := &item.Selectors[0]
		key.Fingerprint = fmt.Sprint("f", r.IntN(2))
		page := feedPage(f.state.FeedCursor, step)
		for i := range 3 {
			name := item
			name.From = fmt.Sprintf("n%d.%s", i, item.From)
			if i > 0 && r.IntN(2) == 0 {
				name = api.FromDomainKeys{From: name.From}
			}
			items[name.From] = name
			page.Items = append(page.Items, name)
		}
		hasKey := func() bool {
			text, _ := os.ReadFile(filepath.Join(f.Dir, "keys", key.Domain, key.Selector+".pem"))
			return string(text) == key.Fingerprint
		}
		want := int32(1)
		if hasKey() {
			want = 0
		}
		if r.IntN(4) == 0 {
			page = feedPage("", step, slices.Collect(maps.Values(items))...)
		}
		if r.IntN(4) == 0 {
			f = newTestWriter(t, "opendkim", f.Dir, clock)
		}
		f.fetchKeys = fetch
		if r.IntN(10) == 0 {
			f.ReloadCommand = []string{"/bin/false"}
			_ = f.applyChanges(t.Context(), page)
			f.ReloadCommand = nil
		}
		err := f.applyChanges(t.Context(), page)
		if got := fetches.Swap(0); err != nil || got != want || !hasKey() {
			t.Fatalf("step %d: applyChanges() = %v with %d fetches, file has the key = %t; want nil, %d, true",
				step, err, got, hasKey(), want)
		}
	}
}

// operatorFiles resemble the agent's own.
var operatorFiles = []string{
	"ca.pem", "keys/default.private", "keys/own.example/mail.pem", "keys/send.acme.example/own.pem", ".new-table",
}

func writeOperatorFile(t *testing.T, dir, name string) {
	t.Helper()
	if err := os.CopyFS(dir, fstest.MapFS{name: {Data: []byte("theirs")}}); err != nil {
		t.Fatal(err)
	}
}

// filesContaining returns the files below dir that contain text.
func filesContaining(t *testing.T, dir, text string) (names []string) {
	t.Helper()
	err := filepath.WalkDir(dir, func(name string, _ fs.DirEntry, err error) error {
		if data, _ := os.ReadFile(name); strings.Contains(string(data), text) {
			names = append(names, name)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return names
}

// Wherever an agent was killed, the next one must delete all its keys in the end, and nothing else.
func TestWriterDeletesExactlyItsOwnKeys(t *testing.T) {
	item := feedItemWithSelectors("acme.example", "a2")
	for name, withdraw := range map[string]func(*fileWriter) error{
		"revoked":  func(f *fileWriter) error { return f.handleFeedError(t.Context(), errTokenRevoked) },
		"expired":  func(f *fileWriter) error { return f.handleFeedError(t.Context(), errDown) },
		"unlisted": func(f *fileWriter) error { return f.applyChanges(t.Context(), feedPage("", 3)) },
	} {
		for last, wasKilled := 0, true; wasKilled; last++ {
			f, clock, _ := newPopulatedWriter(t, "opendkim")
			for _, file := range operatorFiles {
				writeOperatorFile(t, f.Dir, file)
			}
			steps := 0
			f.outputDir.BeforeStep = func(string) error {
				if steps++; steps > last {
					return errSimulatedCrash
				}
				return nil
			}
			f.fetchKeys = fakeFetchForFeedItems(map[string]api.FromDomainKeys{item.From: item})
			wasKilled = f.applyChanges(t.Context(), feedPage("1", 2, item)) != nil
			f = newTestWriter(t, "opendkim", f.Dir, clock)
			for range 2 {
				clock.advance(25 * time.Hour)
				if err := withdraw(f); err != nil {
					t.Fatal(err)
				}
			}
			keys, theirs := filesContaining(t, f.Dir, "PRIVATE KEY"), filesContaining(t, f.Dir, "theirs")
			if len(keys) > 0 || len(theirs) != len(operatorFiles) {
				t.Fatalf("%s, killed before step %d: %q and %q remain, want only %q",
					name, last, keys, theirs, operatorFiles)
			}
			f = newTestWriter(t, "opendkim", f.Dir, clock)
			if err := f.applyChanges(t.Context(), feedPage("", 4)); err != nil {
				t.Fatalf("%s: applyChanges() of the next agent = %v, want nil", name, err)
			}
		}
	}
}

func TestWriterRefusesDirectoryInUse(t *testing.T) {
	for _, file := range append([]string{"KeyTable"}, operatorFiles...) {
		f := newTestWriter(t, "opendkim", t.TempDir(), &fakeClock{now: testStartTime})
		writeOperatorFile(t, f.Dir, file)
		err := f.applyChanges(t.Context(), feedPage("", 1))
		if err == nil || !strings.Contains(err.Error(), file) || len(filesContaining(t, f.Dir, "theirs")) != 1 {
			t.Errorf("applyChanges() beside %s = %v, want an error that names the file, which stays", file, err)
		}
		// An agent of v0.10.0 leaves only tables behind when its token is revoked.
		if err := os.WriteFile(filepath.Join(f.Dir, file), lookupTable{}.render(nil), 0o600); err != nil {
			t.Fatal(err)
		}
		if err := f.applyChanges(t.Context(), feedPage("", 1)); err != nil {
			t.Errorf("applyChanges() beside an agent's table = %v, want nil", err)
		}
	}
}

// A flood of changes can expire the cursor of each listing before its last page.
func TestKeysExpireWhileListingStartsOver(t *testing.T) {
	f, clock, want := newPopulatedWriter(t, "opendkim")
	page := feedPage("", 2, feedItemWithSelectors("acme.example", "a2"))
	page.FullListComplete = false
	for _, elapsed := range []time.Duration{time.Minute, 25 * time.Hour} {
		clock.advance(elapsed)
		err := f.applyChanges(t.Context(), page)
		if got := selectorsInTables(t, "opendkim", f.Dir); err != nil || !maps.Equal(got, want) {
			t.Errorf("selectors after %s = %v, %v; want %v", elapsed, got, err, want)
		}
		want = nil
	}
}

// The tables may have keys although no lease was ever saved.
func TestKeysOfUnfinishedFirstUpdateExpire(t *testing.T) {
	clock := &fakeClock{now: testStartTime}
	f := newTestWriter(t, "opendkim", t.TempDir(), clock)
	item := feedItemWithSelectors("acme.example", "a1")
	f.fetchKeys = fakeFetchForFeedItems(map[string]api.FromDomainKeys{item.From: item})
	f.ReloadCommand = []string{"/bin/false"}
	if err := f.applyChanges(t.Context(), feedPage("", 1, item)); err == nil {
		t.Fatal("applyChanges() = nil, want the error of the reload")
	}
	checkNextAgentWithdrawsKeys(t, f, clock, errDown)
}

// checkNextAgentWithdrawsKeys restarts f, lets the feed fail for two days, and checks that no key is
// left.
func checkNextAgentWithdrawsKeys(t *testing.T, f *fileWriter, clock *fakeClock, feedErr error) {
	t.Helper()
	f = newTestWriter(t, f.Format, f.Dir, clock)
	for range 2 {
		clock.advance(25 * time.Hour)
		if err := f.handleFeedError(t.Context(), feedErr); err != nil {
			t.Fatal(err)
		}
	}
	selectors, keys := selectorsInTables(t, f.Format, f.Dir), filesContaining(t, f.Dir, "PRIVATE KEY")
	if len(selectors) > 0 || len(keys) > 0 {
		t.Errorf("%s, after %q: the selectors %v and the keys %q remain, want none", f.Format, feedErr, selectors, keys)
	}
}

func TestKeysAreWithdrawnAfterStateWasDamaged(t *testing.T) {
	for format := range tableFormats {
		for _, feedErr := range []error{errTokenRevoked, errDown} {
			f, clock, _ := newPopulatedWriter(t, format)
			for _, file := range operatorFiles {
				writeOperatorFile(t, f.Dir, file)
			}
			if err := os.Truncate(filepath.Join(f.Dir, stateFile), 1); err != nil {
				t.Fatal(err)
			}
			checkNextAgentWithdrawsKeys(t, f, clock, feedErr)
			if theirs := filesContaining(t, f.Dir, "theirs"); len(theirs) != len(operatorFiles) {
				t.Errorf("%s, after %q: %q remain, want %q", format, feedErr, theirs, operatorFiles)
			}
		}
	}
}

func TestWriterRecoversFromDeletedState(t *testing.T) {
	for format := range tableFormats {
		for _, feedErr := range []error{nil, errTokenRevoked, errDown} {
			f, clock, _ := newPopulatedWriter(t, format)
			for _, file := range operatorFiles {
				writeOperatorFile(t, f.Dir, file)
			}
			if err := os.Remove(filepath.Join(f.Dir, stateFile)); err != nil {
				t.Fatal(err)
			}
			if feedErr == nil {
				f = newTestWriter(t, format, f.Dir, clock)
				item := feedItemWithSelectors("acme.example", "a2")
				f.fetchKeys = fakeFetchForFeedItems(map[string]api.FromDomainKeys{item.From: item})
				if err := f.applyChanges(t.Context(), feedPage("", 2, item)); err != nil {
					t.Errorf("%s: applyChanges() = %v, want nil", format, err)
				}
				feedErr = errDown
			}
			checkNextAgentWithdrawsKeys(t, f, clock, feedErr)
			if theirs := filesContaining(t, f.Dir, "theirs"); len(theirs) != len(operatorFiles) {
				t.Errorf("%s, after %q: %q remain, want %q", format, feedErr, theirs, operatorFiles)
			}
		}
	}
}

// A state can be valid JSON and still lack keys, as after someone has emptied it or put back a copy.
func TestKeysAreWithdrawnAfterStateWasReplaced(t *testing.T) {
	for format := range tableFormats {
		for _, feedErr := range []error{errTokenRevoked, errDown} {
			for _, text := range []string{`{}`, `{"sums":{"keys/old.example/o1.pem":""}}`} {
				f, clock, _ := newPopulatedWriter(t, format)
				if err := os.WriteFile(filepath.Join(f.Dir, stateFile), []byte(text), 0o600); err != nil {
					t.Fatal(err)
				}
				checkNextAgentWithdrawsKeys(t, f, clock, feedErr)
			}
		}
	}
}
