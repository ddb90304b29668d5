package agent

import (
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"authd/api"
)

func acmeFeedItem(selector string) api.FromDomainKeys {
	return api.FromDomainKeys{
		From:          sampleFromDomain,
		SigningDomain: sampleFromDomain,
		Selectors: []api.SigningSelector{
			{Selector: selector, Domain: sampleFromDomain, Algorithm: "rsa", Fingerprint: "f0"},
		},
	}
}

// feedPage returns a page of the change feed. If after is empty, the page is a complete initial
// listing.
func feedPage(after string, next int, items ...api.FromDomainKeys) api.SigningChanges {
	return api.SigningChanges{
		Items: items, NextCursor: strconv.Itoa(next), Lease: testLease,
		StartsFullList: after == "", FullListComplete: true,
	}
}

// newAgentFollowingFeed returns an agent that has read the feed's initial listing and has served
// one key.
func newAgentFollowingFeed(t *testing.T) *testAgent {
	t.Helper()
	s := newTestAgent(t, newFakeCluster(), nil)
	s.cluster.setKey(sampleFromDomain, "one")
	s.store.applyChanges(feedPage("", 1, acmeFeedItem("one")))
	s.store.applyChanges(feedPage("1", 2))
	s.activeSelector(t, sampleFromDomain)
	return s
}

func TestFeedChangeTriggersImmediateFetch(t *testing.T) {
	s := newAgentFollowingFeed(t)
	s.cluster.setKey(sampleFromDomain, "two")
	if got := s.activeSelector(t, sampleFromDomain); got != "one" {
		t.Errorf("selector before the feed announced the change = %q, want one", got)
	}
	s.store.applyChanges(feedPage("2", 3, acmeFeedItem("two")))
	s.cluster.setDown(true, "one", "two") // the agent must already have the new key
	if got := s.activeSelector(t, sampleFromDomain); got != "two" {
		t.Errorf("selector after the change = %q, want two", got)
	}
}

func TestFeedChangeRefetchesSubdomains(t *testing.T) {
	s := newAgentFollowingFeed(t)
	subdomain := "news." + sampleFromDomain
	s.cluster.setSigningDomain(subdomain, sampleFromDomain, "one")
	s.activeSelector(t, subdomain)
	s.cluster.setSigningDomain(subdomain, sampleFromDomain, "two")
	s.cluster.setKey(sampleFromDomain, "two")
	s.store.applyChanges(feedPage("2", 3, acmeFeedItem("two")))
	if got := s.activeSelector(t, subdomain); got != "two" {
		t.Errorf("selector of the subdomain = %q, want two", got)
	}
}

// A stranger's claim must neither make the agent fetch a tenant's keys, nor end their renewal.
func TestFeedItemAffectsOnlyItsTenant(t *testing.T) {
	for tenant, wantRenewed := range map[string]bool{"stranger": true, "acme": false, "": false} {
		s := newAgentFollowingFeed(t)
		q := keyQuery{"acme", sampleFromDomain}
		set := *s.store.sets[keyQuery{FromDomain: sampleFromDomain}]
		set.keyQuery = q
		s.store.sets[q] = &set
		s.cluster.setDown(true, "one", "two")
		s.store.applyChanges(feedPage("2", 3, api.FromDomainKeys{Tenant: tenant, From: sampleFromDomain}))
		if got := s.store.sets[q].renewedByFeed; got != wantRenewed {
			t.Errorf("after an item of tenant %q, renewedByFeed = %t, want %t", tenant, got, wantRenewed)
		}
	}
}

// Each read of the feed confirms the keys that it does not mention, however long ago they were
// fetched.
func TestFeedContactResetsKeyAge(t *testing.T) {
	s := newAgentFollowingFeed(t)
	s.clock.advance(5 * time.Hour)
	s.store.applyChanges(feedPage("2", 3))
	s.cluster.setDown(true, "one", "two")
	s.clock.advance(23 * time.Hour)
	if _, header := s.get(t, "/v1/dkim/"+sampleFromDomain, 200); header.Get("Age") != "82800" {
		t.Errorf("Age = %s, want 82800", header.Get("Age"))
	}
	s.clock.advance(2 * time.Hour)
	s.get(t, "/v1/dkim/"+sampleFromDomain, 503)
}

// If the new key cannot be fetched, reading the feed must not confirm the old one.
func TestFeedContactDoesNotConfirmChangedKey(t *testing.T) {
	s := newAgentFollowingFeed(t)
	s.cluster.setDown(true, "one", "two")
	s.clock.advance(time.Hour)
	s.store.applyChanges(feedPage("2", 3, acmeFeedItem("two")))
	if _, header := s.get(t, "/v1/dkim/"+sampleFromDomain, 200); header.Get("Age") != "3600" {
		t.Errorf("Age = %s, want 3600", header.Get("Age"))
	}
}

// If the agent's cursor has expired, it may have missed changes.
func TestExpiredFeedCursorRevalidatesKeys(t *testing.T) {
	s := newAgentFollowingFeed(t)
	s.cluster.setKey(sampleFromDomain, "two")
	s.clock.advance(2 * revalidateAge)
	s.store.applyChanges(feedPage("", 9, acmeFeedItem("two")))
	if got := s.activeSelector(t, sampleFromDomain); got != "two" {
		t.Errorf("selector after a new listing = %q, want two", got)
	}
}

// If two tenants have one name, its item lists the keys of only one. The other's are not stale.
func TestFeedConfirmsKeysOfTenantThatSharesName(t *testing.T) {
	s := newAgentFollowingFeed(t)
	path := "/v1/tenants/zeta/dkim/" + sampleFromDomain
	s.cluster.setSigningDomain("zeta/"+sampleFromDomain, sampleFromDomain, "zeta")
	s.get(t, path, 200)
	s.store.applyChanges(feedPage("2", 3, acmeFeedItem("one")))
	s.cluster.setDown(true, "one", "two")
	s.clock.advance(time.Hour)
	s.store.applyChanges(feedPage("3", 4))
	if _, header := s.get(t, path, 200); header.Get("Age") != "0" {
		t.Errorf("Age = %q, want 0", header.Get("Age"))
	}
}

// In an emergency, keys change again before the agent has fetched those that the feed lists.
func TestStoreWaitsOnlyForLaggingNode(t *testing.T) {
	for nodeIndex, wantWait := range map[uint64]bool{4: true, 6: false} {
		synctest.Test(t, func(t *testing.T) {
			s := newAgentFollowingFeed(t)
			s.cluster.setKey(sampleFromDomain, "other")
			s.cluster.lease = api.Lease{MaxAgeSeconds: 86400, LogIndex: nodeIndex}
			page := feedPage("2", 3, acmeFeedItem("two"))
			page.Lease.LogIndex = 5
			start := time.Now()
			s.store.applyChanges(page)
			if waited := time.Since(start); (waited > 0) != wantWait {
				t.Errorf("page at index 5, node at %d: waited %s, want a wait: %t", nodeIndex, waited, wantWait)
			}
		})
	}
}
