package agent

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/fstest"
	"time"

	"authd/api"
)

const sampleKeysPath = "/v1/dkim/" + sampleFromDomain

// A node that is cut off from its cluster keeps answering, with data that grows older.
func TestStaleNodeRenewsNoLease(t *testing.T) {
	s := newAgentFollowingFeed(t)
	f, clock, _ := newPopulatedWriter(t, "opendkim")
	for hours := int64(5); hours <= 25; hours += 5 {
		s.clock.advance(5 * time.Hour)
		clock.advance(5 * time.Hour)
		page := feedPage("2", 2)
		page.Lease.AgeSeconds = hours * 3600
		s.cluster.lease = page.Lease
		s.applyFeedPage(t, page)
		if err := f.applyChanges(t.Context(), page); err != nil {
			t.Fatal(err)
		}
		status, domains := http.StatusOK, 2
		if hours > 24 {
			status, domains = http.StatusServiceUnavailable, 0
		}
		s.get(t, sampleKeysPath, status)
		if got := selectorsInTables(t, "opendkim", f.Dir); len(got) != domains {
			t.Errorf("selectors after %d hours = %v, want %d", hours, got, domains)
		}
	}
}

func TestStaleNodeDoesNotReplaceNewerKey(t *testing.T) {
	s := newAgentFollowingFeed(t)
	s.clock.advance(2 * revalidateAge)
	s.cluster.setKey(sampleFromDomain, "leaked")
	s.cluster.lease = api.Lease{AgeSeconds: 3600, MaxAgeSeconds: 86400}
	if got := s.activeSelector(t, sampleFromDomain); got != "one" {
		t.Errorf("selector = %q, want one", got)
	}
}

func TestFeedLeavesStaleNode(t *testing.T) {
	c := newFakeCluster()
	c.lease = api.Lease{AgeSeconds: 3600, MaxAgeSeconds: 86400}
	nodes := newTestAgent(t, c, nil).store.nodes
	for range 2 {
		if _, err := nodes.NextChanges(t.Context(), "1", 0); err != nil {
			t.Fatal(err)
		}
	}
	if c.requestCountByNode["two"] != 1 {
		t.Errorf("requests = %v, want one for each node", c.requestCountByNode)
	}
}

// The feed has announced a replacement, so it must not renew the old key, however the agent got it.
func TestFeedRenewsNoReplacedKey(t *testing.T) {
	for _, source := range []string{"cache", "prefetch", "lagging node"} {
		t.Run(source, func(t *testing.T) {
			cache := openTestCache(t, filepath.Join(t.TempDir(), "cache"), filepath.Join(t.TempDir(), "key"))
			c := newFakeCluster()
			c.setKey(sampleFromDomain, "one")
			s := newTestAgent(t, c, cache)
			s.applyFeedPage(t, feedPage("", 1, acmeFeedItem("one")))
			switch source {
			case "cache":
				s.activeSelector(t, sampleFromDomain)
				c.setDown(true, "one", "two")
			case "prefetch":
				s = newPrefetchingAgent(t, c, cache, acmeFeedItem("one"))
				c.setDown(true, "one", "two")
			}
			change := feedPage("1", 2, acmeFeedItem("two"))
			change.Lease.LogIndex = 2
			s.applyFeedPage(t, change)
			s.activeSelector(t, sampleFromDomain)
			c.setDown(true, "one", "two")
			s.clock.advance(25 * time.Hour)
			s.applyFeedPage(t, feedPage("2", 2))
			s.get(t, sampleKeysPath, http.StatusServiceUnavailable)

			restarted := newTestAgent(t, c, cache)
			restarted.clock.advance(25 * time.Hour)
			restarted.get(t, sampleKeysPath, http.StatusServiceUnavailable)
		})
	}
}

// The nodes forget a mail server with its token, so only the agent can report that it is locked out.
func TestRefusedTokenIsInMetrics(t *testing.T) {
	c := newFakeCluster()
	store := newTestAgent(t, c, nil).store
	agents := map[string]*agent{"a milter": {store: store}, "key files": {writers: []*fileWriter{{nodes: store.nodes}}}}
	for i, step := range []struct {
		rejection string
		isDown    bool
		want      string
	}{
		{"", true, "0"},
		{"permission denied", false, "1"},
		{"", true, "1"},
		{"", false, "0"},
		{api.CodeTokenRevoked + ": gone", false, "1"},
		{"", false, "1"}, // a lagging node has not seen the revocation
	} {
		c.rejectToken, c.tokenRejectionText = step.rejection != "", step.rejection
		c.setDown(step.isDown, "one", "two")
		_, err := store.nodes.NextChanges(t.Context(), "1", 0)
		for name, a := range agents {
			w := httptest.NewRecorder()
			a.serveMetrics(w, httptest.NewRequest("GET", "/metrics", nil))
			if want := "\nauthd_agent_token_refused " + step.want; !strings.Contains(w.Body.String(), want) {
				t.Errorf("step %d (%v): metrics with %s = %s, want %q", i, err, name, w.Body, want)
			}
		}
	}
}

func TestRevokedTokenDropsKeys(t *testing.T) {
	cache := openTestCache(t, filepath.Join(t.TempDir(), "cache"), filepath.Join(t.TempDir(), "key"))
	c := newFakeCluster()
	c.setKey(sampleFromDomain, "one")
	c.setKey("zeta.example", "two")
	s := newPrefetchingAgent(t, c, cache, feedItem("zeta.example", "two"))
	s.activeSelector(t, sampleFromDomain)
	f, _, _ := newPopulatedWriter(t, "exim")
	c.rejectToken = true
	for _, tt := range []struct {
		reply, exim  string
		status, keys int
	}{
		{"permission denied", "a1", http.StatusOK, 2}, // as from a lagging node
		{api.CodeTokenRevoked + ": gone", api.NoKeyDeferMail, http.StatusServiceUnavailable, 0},
	} {
		c.tokenRejectionText = tt.reply
		_, err := s.store.nodes.NextChanges(t.Context(), "1", 0)
		err = errors.Join(s.store.handleFeedError(t.Context(), err), f.handleFeedError(t.Context(), err))
		if err != nil {
			t.Fatal(err)
		}
		s.get(t, sampleKeysPath, tt.status)
		cached, _ := cache.load()
		files, _ := filepath.Glob(filepath.Join(f.Dir, keysDir, "*", "*"))
		if len(cached) != tt.keys || len(files) != tt.keys {
			t.Errorf("%s: %d cached keys and %d files, want %d of each", tt.reply, len(cached), len(files), tt.keys)
		}
		if got := eximLookup(t, f, "acme.example"); got != tt.exim {
			t.Errorf("%s: Exim finds %q, want %q", tt.reply, got, tt.exim)
		}
	}
	c.rejectToken = false // a lagging node has not seen the revocation
	s.get(t, sampleKeysPath, http.StatusServiceUnavailable)
}

// However keys lose their right to sign, and however often the reload fails, the mail server must
// end up without them.
func TestKeysAreWithdrawnDespiteFailedReloads(t *testing.T) {
	item := feedItemWithSelectors("acme.example", "a1")
	stalePage := feedPage("1", 1)
	stalePage.Lease.AgeSeconds = 25 * 3600
	withdrawals := map[string]func(*fileWriter) error{
		"revoked": func(f *fileWriter) error { return f.handleFeedError(t.Context(), errTokenRevoked) },
		"offline": func(f *fileWriter) error { return f.handleFeedError(t.Context(), os.ErrDeadlineExceeded) },
		"stale":   func(f *fileWriter) error { return f.applyChanges(t.Context(), stalePage) },
	}
	for _, tt := range []struct{ withdrawal, firstReload string }{
		{"revoked", "/bin/true"}, {"revoked", "/bin/false"}, {"offline", "/bin/true"}, {"stale", "/bin/true"},
	} {
		for failures := range 3 {
			clock := &fakeClock{now: testStartTime}
			f := newTestWriter(t, "opendkim", t.TempDir(), clock)
			f.fetchKeys = fakeFetchForFeedItems(map[string]api.FromDomainKeys{item.From: item})
			f.ReloadCommand = []string{tt.firstReload}
			_ = f.applyChanges(t.Context(), feedPage("", 1, item))
			if got := selectorsInTables(t, "opendkim", f.Dir); len(got) != 1 {
				t.Fatalf("selectors at the start = %v, want one", got)
			}
			f = newTestWriter(t, "opendkim", f.Dir, clock) // the agent restarts
			clock.advance(25 * time.Hour)
			loaded := filepath.Join(t.TempDir(), "KeyTable") // as the mail server has it
			for attempt := range failures + 2 {
				f.ReloadCommand = []string{"/bin/cp", filepath.Join(f.Dir, "KeyTable"), loaded}
				if attempt < failures {
					f.ReloadCommand = []string{"/bin/false"}
				}
				_ = withdrawals[tt.withdrawal](f)
				clock.advance(fileVerifyInterval)
			}
			if table, err := os.ReadFile(loaded); err != nil || strings.Contains(string(table), "a1.pem") {
				t.Errorf("%v, %d failures: the mail server has %q, %v; want no key", tt, failures, table, err)
			}
			files, _ := filepath.Glob(filepath.Join(f.Dir, keysDir, "*", "*"))
			if tt.withdrawal == "revoked" && len(files) > 0 {
				t.Errorf("%v, %d failures: %q remain", tt, failures, files)
			}
		}
	}
}

func TestRevokedTokenLeavesOthersFilesAlone(t *testing.T) {
	dir := t.TempDir()
	theirs := fstest.MapFS{"KeyTable": {Data: []byte("theirs")}, "keys/default.private": {Data: []byte("theirs")}}
	if err := os.CopyFS(dir, theirs); err != nil {
		t.Fatal(err)
	}
	f := newTestWriter(t, "opendkim", dir, &fakeClock{now: testStartTime})
	if err := f.handleFeedError(t.Context(), errTokenRevoked); err != nil {
		t.Fatal(err)
	}
	for name := range theirs {
		if text, err := os.ReadFile(filepath.Join(dir, name)); string(text) != "theirs" {
			t.Errorf("%s = %q, %v; want it unchanged", name, text, err)
		}
	}
}

func TestNoKeyFilesWithoutTrackedToken(t *testing.T) {
	f := newTestWriter(t, "pem", t.TempDir(), &fakeClock{now: testStartTime})
	item := feedItemWithSelectors("acme.example", "a1")
	f.fetchKeys = fakeFetchForFeedItems(map[string]api.FromDomainKeys{item.From: item})
	f.acknowledge = func(context.Context, api.Acknowledgment) error { return &api.Problem{Status: http.StatusConflict} }
	err := f.applyChanges(t.Context(), feedPage("", 1, item))
	if files, _ := os.ReadDir(f.Dir); err == nil || len(files) > 0 {
		t.Errorf("applyChanges() = %v and wrote %v, want an error and no files", err, files)
	}
}

func TestAcknowledgesOnlyLoadedKeys(t *testing.T) {
	f, _, _ := newPopulatedWriter(t, "pem")
	var cursors []string
	f.acknowledge = func(_ context.Context, a api.Acknowledgment) error {
		cursors = append(cursors, a.Cursor)
		return nil
	}
	item := feedItemWithSelectors("acme.example", "a1")
	item.Selectors[0].Fingerprint = "f1" // the selector is reused
	f.fetchKeys = failingFetch
	if err := f.applyChanges(t.Context(), feedPage("1", 2, item)); err != nil || cursors != nil {
		t.Fatalf("applyChanges() without the key = %v and acknowledged %q, want nil and nothing", err, cursors)
	}
	f.fetchKeys = fakeFetchForFeedItems(map[string]api.FromDomainKeys{item.From: item})
	f.ReloadCommand = []string{"/bin/false"}
	if err := f.applyChanges(t.Context(), feedPage("2", 3)); err == nil || cursors != nil {
		t.Fatalf("applyChanges() without a reload = %v and acknowledged %q, want an error and nothing", err, cursors)
	}
	f.ReloadCommand = nil
	if err := f.applyChanges(t.Context(), feedPage("2", 3)); err != nil || !slices.Equal(cursors, []string{"3"}) {
		t.Errorf("applyChanges() = %v and acknowledged %q, want nil and 3", err, cursors)
	}
	if _, err := os.Stat(filepath.Join(f.Dir, "keys/send.acme.example/a1.f1.pem")); err != nil {
		t.Errorf("the new key has no path of its own: %v", err)
	}
}
