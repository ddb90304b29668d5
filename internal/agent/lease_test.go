package agent

import (
	"net/http"
	"path/filepath"
	"strings"
	"testing"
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
		s.store.applyChanges(page)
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

// The feed has announced a replacement, so it must not renew the old key, however the agent got it.
func TestFeedRenewsNoReplacedKey(t *testing.T) {
	for _, source := range []string{"cache", "prefetch", "lagging node"} {
		t.Run(source, func(t *testing.T) {
			cache := openTestCache(t, filepath.Join(t.TempDir(), "cache"), filepath.Join(t.TempDir(), "key"))
			c := newFakeCluster()
			c.setKey(sampleFromDomain, "one")
			s := newTestAgent(t, c, cache)
			s.store.applyChanges(feedPage("", 1, acmeFeedItem("one")))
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
			s.store.applyChanges(change)
			s.activeSelector(t, sampleFromDomain)
			c.setDown(true, "one", "two")
			s.clock.advance(25 * time.Hour)
			s.store.applyChanges(feedPage("2", 2))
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
	s := newPrefetchingAgent(t, c, cache, feedItem("zeta.example", "two"))
	s.activeSelector(t, sampleFromDomain)
	c.rejectToken = true
	for _, tt := range []struct {
		reply        string
		status, keys int
	}{
		{"permission denied", http.StatusOK, 2}, // as from a lagging node
		{api.CodeTokenRevoked + ": gone", http.StatusServiceUnavailable, 0},
	} {
		c.tokenRejectionText = tt.reply
		_, err := s.store.nodes.NextChanges(t.Context(), "1", 0)
		s.store.handleFeedError(err)
		s.get(t, sampleKeysPath, tt.status)
		if cached, _ := cache.load(); len(cached) != tt.keys {
			t.Errorf("%s: %d cached keys, want %d", tt.reply, len(cached), tt.keys)
		}
	}
	c.rejectToken = false // a lagging node has not seen the revocation
	s.get(t, sampleKeysPath, http.StatusServiceUnavailable)
}
