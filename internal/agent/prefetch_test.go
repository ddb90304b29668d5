package agent

import (
	"fmt"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"authd/api"
)

// newPrefetchingAgent returns an agent that has read a listing of items and prefetched their keys.
// The mail server has not requested any key yet.
func newPrefetchingAgent(t *testing.T, c *fakeCluster, cache *diskCache, items ...api.FromDomainKeys) *testAgent {
	t.Helper()
	s := newTestAgent(t, c, cache)
	var err error
	if s.store.prefetcher, err = newKeyPrefetcher(s.store.nodes, cache, s.store.logger); err != nil {
		t.Fatal(err)
	}
	s.store.prefetcher.now = s.clock.read
	if len(items) > 0 {
		s.store.applyChanges(feedPage("", 1, items...))
		s.store.applyChanges(feedPage("1", 1))
		if !s.store.prefetcher.fetchBatch(t.Context()) {
			t.Fatal("fetchBatch() = false, want true")
		}
	}
	return s
}

func feedItem(from, selector string) api.FromDomainKeys {
	return api.FromDomainKeys{
		From:          from,
		SigningDomain: from,
		Selectors:     []api.SigningSelector{{Selector: selector, Domain: from, Algorithm: "rsa", Fingerprint: "f0"}},
	}
}

func TestPrefetchedKeysServedWhileNodesDown(t *testing.T) {
	c := newFakeCluster()
	c.setKey(sampleFromDomain, "one")
	c.setKey("zeta.example", "two")
	s := newPrefetchingAgent(t, c, nil, feedItem(sampleFromDomain, "one"), feedItem("zeta.example", "two"),
		api.FromDomainKeys{From: "suspended." + sampleFromDomain, NoKeyAction: api.NoKeyRejectMail})
	s.cluster.setDown(true, "one", "two")
	for from, want := range map[string]string{
		sampleFromDomain: "one",
		"zeta.example":   "two",
	} {
		if got := s.activeSelector(t, from); got != want {
			t.Errorf("selector for %s = %q, want %q", from, got, want)
		}
	}
	for _, from := range []string{"suspended." + sampleFromDomain,
		"unlisted." + sampleFromDomain, "unknown.example"} {
		s.get(t, "/v1/dkim/"+from, http.StatusServiceUnavailable)
	}
	s.clock.advance(25 * time.Hour)
	s.get(t, "/v1/dkim/"+sampleFromDomain, http.StatusServiceUnavailable)
}

func TestPrefetchedKeysFollowChangeFeed(t *testing.T) {
	c := newFakeCluster()
	c.setKey(sampleFromDomain, "one")
	c.setKey("zeta.example", "two")
	s := newPrefetchingAgent(t, c, nil, feedItem(sampleFromDomain, "one"), feedItem("zeta.example", "two"))
	c.setKey(sampleFromDomain, "next")
	s.store.applyChanges(feedPage("1", 2, feedItem(sampleFromDomain, "next"), api.FromDomainKeys{From: "zeta.example"}))
	if !s.store.prefetcher.fetchBatch(t.Context()) {
		t.Fatal("fetchBatch() after a rotation = false, want true")
	}
	c.setDown(true, "one", "two")
	if got := s.activeSelector(t, sampleFromDomain); got != "next" {
		t.Errorf("selector after a rotation = %q, want next", got)
	}
	s.get(t, "/v1/dkim/zeta.example", http.StatusServiceUnavailable)
	s.store.applyChanges(feedPage("", 9, feedItem("other.example", "x"))) // a new listing, in which acme no longer appears
	s.get(t, "/v1/dkim/"+sampleFromDomain, http.StatusServiceUnavailable)
}

// A stolen key may be replaced under the same selector.
func TestPrefetchedKeyReplacedUnderSameSelector(t *testing.T) {
	c := newFakeCluster()
	c.setKey(sampleFromDomain, "one")
	s := newPrefetchingAgent(t, c, nil, feedItem(sampleFromDomain, "one"))
	c.mu.Lock()
	next := c.signingDocsByDomain[sampleFromDomain].Selectors[0]
	next.PrivateKey, next.Fingerprint = "the next key", "next"
	c.signingDocsByDomain[sampleFromDomain] = api.SigningDocument{
		Selectors:  []api.SigningKey{next},
		Selector:   "one",
		PrivateKey: next.PrivateKey,
		Domain:     sampleFromDomain,
	}
	c.mu.Unlock()
	item := feedItem(sampleFromDomain, "one")
	item.Selectors[0].Fingerprint = "next"
	s.store.applyChanges(feedPage("1", 2, item))
	if !s.store.prefetcher.fetchBatch(t.Context()) {
		t.Fatal("fetchBatch() after a key replacement = false, want true")
	}
	c.setDown(true, "one", "two")
	if body, _ := s.get(t, "/v1/dkim/"+sampleFromDomain, http.StatusOK); !strings.Contains(body, "the next key") {
		t.Errorf("reply = %s, want the replacement key", body)
	}
}

func TestPrefetchedKeysSurviveRestart(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "cache")
	key := filepath.Join(t.TempDir(), "key")
	c := newFakeCluster()
	c.setKey(sampleFromDomain, "one")
	newPrefetchingAgent(t, c, openTestCache(t, dir, key), feedItem(sampleFromDomain, "one"))
	s := newPrefetchingAgent(t, newUnreachableCluster(), openTestCache(t, dir, key))
	if got := s.activeSelector(t, sampleFromDomain); got != "one" {
		t.Errorf("selector after a restart = %q, want one", got)
	}
}

// An attacker who verifies thousands of subdomains of one domain, in many accounts, must not
// displace the keys of other customers.
func TestOneDomainCannotExhaustPrefetchCapacity(t *testing.T) {
	s := newPrefetchingAgent(t, newFakeCluster(), nil)
	var items []api.FromDomainKeys
	for i := range maxKeySets {
		item := feedItem(fmt.Sprintf("a%d.free.example", i), "one")
		item.RegisteredDomain = "free.example"
		items = append(items, item)
	}
	prefetcher := s.store.prefetcher
	prefetcher.applyChanges(feedPage("", 1, append(items, feedItem(sampleFromDomain, "one"))...))
	if prefetcher.pendingFingerprints[keyQuery{FromDomain: sampleFromDomain}] == "" ||
		len(prefetcher.pendingFingerprints) > maxKeySets/2+1 {
		t.Errorf("%d pending queries, and the customer's fingerprint is %q; want at most half the capacity, including the customer", len(prefetcher.pendingFingerprints), prefetcher.pendingFingerprints[keyQuery{FromDomain: sampleFromDomain}])
	}
	prefetcher.applyChanges(feedPage("1", 2, items[0]))
	if prefetcher.pendingFingerprints[keyQuery{FromDomain: items[0].From}] == "" {
		t.Error("a pending query was dropped when its feed item was repeated, want it to stay pending")
	}
}
