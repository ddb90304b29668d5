package agent

import (
	"context"
	"log/slog"
	"net/http"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"authd/api"
)

const sampleKeysPath = "/v1/dkim/" + sampleFromDomain

// A node that is cut off from its cluster keeps answering, with data that grows older.
func TestStaleNodeRenewsNoLease(t *testing.T) {
	s := newAgentFollowingFeed(t)
	for hours := int64(5); hours <= 25; hours += 5 {
		s.clock.advance(5 * time.Hour)
		page := feedPage("2", 2)
		page.Lease.AgeSeconds = hours * 3600
		s.cluster.lease = page.Lease
		s.apply(t, page)
		status := http.StatusOK
		if hours > 24 {
			status = http.StatusServiceUnavailable
		}
		s.get(t, sampleKeysPath, status)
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

// A cutOffCluster is a [fakeCluster] whose feed waits like a real one. Node one has been cut off since
// the time cutAt.
type cutOffCluster struct {
	*fakeCluster
	cutAt  time.Time
	onPoll func(r *http.Request)
}

func (c cutOffCluster) RoundTrip(r *http.Request) (*http.Response, error) {
	c.onPoll(r)
	seconds, _ := strconv.Atoi(r.FormValue("wait"))
	if !c.rejectToken {
		wait(r.Context(), time.Duration(seconds)*time.Second, nil)
	}
	c.lease = testLease
	if c.lease.AgeSeconds = int64(seconds); r.URL.Host == "one" {
		c.lease.AgeSeconds = max(int64(seconds), int64(time.Since(c.cutAt)/time.Second))
	}
	return c.fakeCluster.RoundTrip(r)
}

// followFor follows the feed of c for d, in simulated time.
func (c cutOffCluster) followFor(t *testing.T, d time.Duration) {
	config := api.ClientConfig{NodeAddresses: []string{"http://one", "http://two"}, Transport: c}
	nodes, err := newFailoverClient(config, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	nodes.listsKeys = true
	ctx, cancel := context.WithTimeout(t.Context(), d)
	defer cancel()
	newKeyStore(nodes, openTestCache(t, "", ""), defaultMaxAge).followFeed(ctx)
}

func TestFeedLeavesCutOffNodeWithin15Seconds(t *testing.T) {
	for delay := time.Minute; delay < 70*time.Second; delay += 700 * time.Millisecond {
		synctest.Test(t, func(t *testing.T) {
			var leftAt time.Time
			c := cutOffCluster{newFakeCluster(), time.Now().Add(delay), func(r *http.Request) {
				if r.URL.Host == "two" && leftAt.IsZero() {
					leftAt = time.Now()
				}
			}}
			c.followFor(t, 2*time.Minute)
			if d := leftAt.Sub(c.cutAt); d < 0 || d > 15*time.Second {
				t.Errorf("the agent left its node %s after the cut, want 0s to 15s", d)
			}
		})
	}
}

func TestAgentWithRevokedTokenPollsEachMinuteWithoutKeys(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var polls, pollsForKeys int
		c := cutOffCluster{newFakeCluster(), time.Now(), func(r *http.Request) {
			if r.URL.Host == "one" && r.FormValue("wait") != "0" {
				polls++
			}
			if r.FormValue("keys") != "" {
				pollsForKeys++
			}
		}}
		c.rejectToken, c.tokenRejectionText = true, api.CodeTokenRevoked+": gone"
		c.followFor(t, 9*time.Minute+time.Second)
		if polls != 11 || pollsForKeys != 1 {
			t.Errorf("%d polls, %d of them for keys; want the first one for keys, and 10 others", polls, pollsForKeys)
		}
	})
}

// The feed has announced a replacement, so it must not renew the old key, however the agent got it.
func TestFeedRenewsNoReplacedKey(t *testing.T) {
	for _, source := range []string{"cache", "prefetch", "lagging node"} {
		t.Run(source, func(t *testing.T) {
			cache := openTestCache(t, filepath.Join(t.TempDir(), "cache"), filepath.Join(t.TempDir(), "key"))
			c := newFakeCluster()
			c.setKey(sampleFromDomain, "one")
			s := newTestAgent(t, c, cache)
			s.apply(t, feedPage("", 1, acmeFeedItem("one")))
			switch source {
			case "cache":
				s.activeSelector(t, sampleFromDomain)
				c.setDown(true, "one", "two")
			case "prefetch":
				s.store.nodes.listsKeys = true
				s.apply(t, feedPage("1", 1, feedItem(sampleFromDomain, "one")))
				c.setDown(true, "one", "two")
			}
			change := feedPage("1", 2, acmeFeedItem("two"))
			change.Lease.LogIndex = 2
			s.apply(t, change)
			s.activeSelector(t, sampleFromDomain)
			c.setDown(true, "one", "two")
			s.clock.advance(25 * time.Hour)
			s.apply(t, feedPage("2", 2))
			s.get(t, sampleKeysPath, http.StatusServiceUnavailable)

			restarted := newTestAgent(t, c, cache)
			restarted.clock.advance(25 * time.Hour)
			restarted.get(t, sampleKeysPath, http.StatusServiceUnavailable)
		})
	}
}

func TestRefusedTokenIsInMetrics(t *testing.T) {
	c := newFakeCluster()
	s := newTestAgent(t, c, nil)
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
		_, err := s.store.nodes.NextChanges(t.Context(), "1", 0)
		if got, want := s.metrics(), "\nauthd_agent_token_refused "+step.want; !strings.Contains(got, want) {
			t.Errorf("step %d (%v): metrics = %s, want %q", i, err, got, want)
		}
	}
}

func TestRevokedTokenDropsKeys(t *testing.T) {
	cache := openTestCache(t, filepath.Join(t.TempDir(), "cache"), filepath.Join(t.TempDir(), "key"))
	c := newFakeCluster()
	c.setKey(sampleFromDomain, "one")
	c.setKey("zeta.example", "two")
	s := newTestAgent(t, c, cache)
	s.apply(t, feedPage("", 1, feedItem("zeta.example", "two")))
	s.activeSelector(t, sampleFromDomain)
	c.rejectToken = true
	for _, tt := range []struct {
		reply         string
		status, files int
	}{
		{"permission denied", http.StatusOK, 1}, // as from a lagging node
		{api.CodeTokenRevoked + ": gone", http.StatusServiceUnavailable, 0},
	} {
		c.tokenRejectionText = tt.reply
		if err := s.store.readPage(t.Context(), 0); err == nil {
			t.Errorf("%s: readPage() = nil, want an error", tt.reply)
		}
		s.get(t, sampleKeysPath, tt.status)
		if cached, _ := filepath.Glob(cache.dir + "/*"); len(cached) != tt.files {
			t.Errorf("%s: %d files, want %d", tt.reply, len(cached), tt.files)
		}
	}
	c.rejectToken = false // a lagging node has not seen the revocation
	s.get(t, sampleKeysPath, http.StatusServiceUnavailable)
}
