package keystore

import (
	"context"
	"net/http"
	"path/filepath"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"authd/api"
	"authd/internal/agent/agenttest"
)

// A node that is cut off from its cluster keeps answering, with data that grows older.
func TestStaleNodeRenewsNoLease(t *testing.T) {
	s := newAgentFollowingFeed(t)
	for hours := int64(5); hours <= 25; hours += 5 {
		s.clock.Advance(5 * time.Hour)
		page := agenttest.FeedPage("2", 2)
		page.Lease.AgeSeconds = hours * 3600
		s.cluster.Lease = page.Lease
		s.apply(t, page)
		want := served
		if hours > 24 {
			want = unavailable
		}
		s.get(t, sampleQuery, want)
	}
}

func TestStaleNodeDoesNotReplaceNewerKey(t *testing.T) {
	s := newAgentFollowingFeed(t)
	s.clock.Advance(2 * revalidateAge)
	s.cluster.SetKey(sampleFromDomain, "leaked")
	s.cluster.Lease = api.Lease{AgeSeconds: 3600, MaxAgeSeconds: 86400}
	if got := s.activeSelector(t, sampleFromDomain); got != "one" {
		t.Errorf("selector = %q, want one", got)
	}
}

// A cutOffCluster is a [agenttest.Cluster] whose feed waits like a real one. Node one has been cut off since
// the time cutAt.
type cutOffCluster struct {
	*agenttest.Cluster
	cutAt  time.Time
	onPoll func(r *http.Request)
}

func (c cutOffCluster) RoundTrip(r *http.Request) (*http.Response, error) {
	c.onPoll(r)
	seconds, _ := strconv.Atoi(r.FormValue("wait"))
	if !c.RejectToken {
		wait(r.Context(), time.Duration(seconds)*time.Second, nil)
	}
	c.Lease = agenttest.Lease
	if c.Lease.AgeSeconds = int64(seconds); r.URL.Host == "one" {
		c.Lease.AgeSeconds = max(int64(seconds), int64(time.Since(c.cutAt)/time.Second))
	}
	return c.Cluster.RoundTrip(r)
}

// followFor follows the feed of c for d, in simulated time.
func (c cutOffCluster) followFor(t *testing.T, d time.Duration) {
	config := api.ClientConfig{NodeAddresses: []string{"http://one", "http://two"}, Transport: c}
	ctx, cancel := context.WithTimeout(t.Context(), d)
	defer cancel()
	openTestStore(t, newTestClient(t, config, true), Options{}).followFeed(ctx)
}

func TestFeedLeavesCutOffNodeWithin15Seconds(t *testing.T) {
	for delay := time.Minute; delay < 70*time.Second; delay += 700 * time.Millisecond {
		synctest.Test(t, func(t *testing.T) {
			var leftAt time.Time
			c := cutOffCluster{agenttest.NewCluster(), time.Now().Add(delay), func(r *http.Request) {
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
		c := cutOffCluster{agenttest.NewCluster(), time.Now(), func(r *http.Request) {
			if r.URL.Host == "one" && r.FormValue("wait") != "0" {
				polls++
			}
			if r.FormValue("keys") != "" {
				pollsForKeys++
			}
		}}
		c.RejectToken, c.TokenRejectionText = true, api.CodeTokenRevoked+": gone"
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
			cache := onDisk(t)
			c := agenttest.NewCluster()
			c.SetKey(sampleFromDomain, "one")
			s := newTestAgent(t, c, cache)
			s.apply(t, agenttest.FeedPage("", 1, acmeFeedItem("one")))
			switch source {
			case "cache":
				s.activeSelector(t, sampleFromDomain)
				c.SetDown(true, "one", "two")
			case "prefetch":
				s.prefetch(t)
				s.apply(t, agenttest.FeedPage("1", 1, agenttest.FeedItem(sampleFromDomain, "one")))
				c.SetDown(true, "one", "two")
			}
			change := agenttest.FeedPage("1", 2, acmeFeedItem("two"))
			change.Lease.LogIndex = 2
			s.apply(t, change)
			if source == "lagging node" {
				s.get(t, sampleQuery, unavailable) // its reply is older than the feed
			} else {
				s.get(t, sampleQuery, served)
			}
			c.SetDown(true, "one", "two")
			s.clock.Advance(25 * time.Hour)
			s.apply(t, agenttest.FeedPage("2", 2))
			s.get(t, sampleQuery, unavailable)

			s.store.Close()
			restarted := newTestAgent(t, c, cache)
			restarted.clock.Advance(25 * time.Hour)
			restarted.get(t, sampleQuery, unavailable)
		})
	}
}

func TestRevokedTokenDropsKeys(t *testing.T) {
	cache := onDisk(t)
	c := agenttest.NewCluster()
	c.SetKey(sampleFromDomain, "one")
	c.SetKey("zeta.example", "two")
	s := newTestAgent(t, c, cache)
	s.apply(t, agenttest.FeedPage("", 1, agenttest.FeedItem("zeta.example", "two")))
	s.activeSelector(t, sampleFromDomain)
	c.RejectToken = true
	for _, tt := range []struct {
		reply string
		want  outcome
		files int
	}{
		{"permission denied", served, 1}, // as from a lagging node
		{api.CodeTokenRevoked + ": gone", unavailable, 0},
	} {
		c.TokenRejectionText = tt.reply
		if err := s.store.readPage(t.Context(), 0); err == nil {
			t.Errorf("%s: readPage() = nil, want an error", tt.reply)
		}
		s.get(t, sampleQuery, tt.want)
		if cached, _ := filepath.Glob(cache.Dir + "/*"); len(cached) != tt.files {
			t.Errorf("%s: %d files, want %d", tt.reply, len(cached), tt.files)
		}
	}
	c.RejectToken = false // a lagging node has not seen the revocation
	s.get(t, sampleQuery, unavailable)
}
