package agent

import (
	"fmt"
	"strconv"
	"strings"
	"testing"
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
	s.apply(t, feedPage("", 1, acmeFeedItem("one")))
	s.apply(t, feedPage("1", 2))
	s.activeSelector(t, sampleFromDomain)
	return s
}

func TestFeedChangeTriggersImmediateFetch(t *testing.T) {
	s := newAgentFollowingFeed(t)
	s.cluster.setKey(sampleFromDomain, "two")
	if got := s.activeSelector(t, sampleFromDomain); got != "one" {
		t.Errorf("selector before the feed announced the change = %q, want one", got)
	}
	s.apply(t, feedPage("2", 3, acmeFeedItem("two")))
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
	s.apply(t, feedPage("2", 3, acmeFeedItem("two")))
	if got := s.activeSelector(t, subdomain); got != "two" {
		t.Errorf("selector of the subdomain = %q, want two", got)
	}
}

// A stranger's claim must neither make the agent fetch a tenant's keys, nor end their renewal.
func TestFeedItemAffectsOnlyItsTenant(t *testing.T) {
	for tenant, wantRenewed := range map[string]bool{"stranger": true, "acme": false, "": false} {
		s := newAgentFollowingFeed(t)
		q := keyQuery{"acme", sampleFromDomain}
		s.cluster.setSigningDomain("acme/"+sampleFromDomain, sampleFromDomain, "one")
		s.get(t, "/v1/tenants/acme/dkim/"+sampleFromDomain, 200)
		s.cluster.setDown(true, "one", "two")
		s.apply(t, feedPage("2", 3, api.FromDomainKeys{Tenant: tenant, From: sampleFromDomain}))
		e := s.store.replica.lookup(q)
		if got := e.set != nil && !e.isDue; got != wantRenewed {
			t.Errorf("after an item of tenant %q, renewed = %t, want %t", tenant, got, wantRenewed)
		}
	}
}

// Each read of the feed confirms the keys that it does not mention, however long ago they were
// fetched.
func TestFeedContactResetsKeyAge(t *testing.T) {
	s := newAgentFollowingFeed(t)
	s.clock.advance(5 * time.Hour)
	s.apply(t, feedPage("2", 3))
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
	s.apply(t, feedPage("2", 3, acmeFeedItem("two")))
	if _, header := s.get(t, "/v1/dkim/"+sampleFromDomain, 200); header.Get("Age") != "3600" {
		t.Errorf("Age = %s, want 3600", header.Get("Age"))
	}
}

// If the agent's cursor has expired, it may have missed changes.
func TestExpiredFeedCursorRevalidatesKeys(t *testing.T) {
	s := newAgentFollowingFeed(t)
	s.cluster.setKey(sampleFromDomain, "two")
	s.clock.advance(2 * revalidateAge)
	s.apply(t, feedPage("", 9, acmeFeedItem("two")))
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
	s.apply(t, feedPage("2", 3, acmeFeedItem("one")))
	s.cluster.setDown(true, "one", "two")
	s.clock.advance(time.Hour)
	s.apply(t, feedPage("3", 4))
	if _, header := s.get(t, path, 200); header.Get("Age") != "0" {
		t.Errorf("Age = %q, want 0", header.Get("Age"))
	}
}

// apply stores a page, and fetches what is then due.
func (a *testAgent) apply(t *testing.T, page api.SigningChanges) {
	t.Helper()
	if err := a.store.applyChanges(page); err != nil {
		t.Fatal(err)
	}
	a.store.fetchDue(t.Context())
}

func atIndex(index uint64, page api.SigningChanges) api.SigningChanges {
	page.Lease.LogIndex = index
	return page
}

func feedItem(from, selector string) api.FromDomainKeys {
	c := newFakeCluster()
	c.setKey(from, selector)
	item := acmeFeedItem(selector)
	item.From, item.SigningDomain, item.Selectors[0].Domain = from, from, from
	item.Keys, item.SigningTenant = new(c.signingDocsByDomain[from]), "acme"
	return item
}

func TestListedKeysNeedNoRequest(t *testing.T) {
	s := newTestAgent(t, newFakeCluster(), nil)
	s.apply(t, feedPage("", 1, feedItem(sampleFromDomain, "one"), feedItem("zeta.example", "one")))
	s.get(t, sampleKeysPath, 200)
	s.get(t, "/v1/tenants/acme/dkim/"+sampleFromDomain, 200)
	if len(s.cluster.requestCountByNode) > 0 {
		t.Errorf("requests = %v, want none", s.cluster.requestCountByNode)
	}
	s.get(t, "/v1/tenants/stranger/dkim/"+sampleFromDomain, 404)
	s.cluster.setDown(true, "one", "two")
	s.apply(t, feedPage("1", 2, api.FromDomainKeys{From: "zeta.example", NoKeyAction: api.NoKeyRejectMail}))
	s.get(t, "/v1/dkim/zeta.example", 503)
	partial := feedPage("", 8)
	partial.FullListComplete = false
	s.apply(t, partial)
	s.get(t, sampleKeysPath, 200)
	s.apply(t, feedPage("8", 9))
	s.get(t, sampleKeysPath, 503)
}

// The feed does not announce a change of hosts, which the milter does not need.
func TestOnlyRequestsOverHTTPRefreshHosts(t *testing.T) {
	s := newTestAgent(t, newFakeCluster(), nil)
	item := feedItem(sampleFromDomain, "one")
	s.apply(t, feedPage("", 1, item))
	item.Keys.TrackingDomain = "click.example"
	s.cluster.signingDocsByDomain[sampleFromDomain] = *item.Keys
	s.clock.advance(time.Hour)
	s.apply(t, feedPage("1", 1))
	_, _, err := s.store.get(t.Context(), keyQuery{FromDomain: sampleFromDomain})
	if s.store.fetches.Wait(); err != nil || len(s.cluster.requestCountByNode) > 0 {
		t.Errorf("get() = %v after the requests %v, want nil after none", err, s.cluster.requestCountByNode)
	}
	for range 3 {
		if body, _ := s.get(t, sampleKeysPath, 200); !strings.Contains(body, "click.example") {
			t.Errorf("reply = %s, want the new link host", body)
		}
	}
	if got := s.cluster.requestCountByNode["one"]; got != 1 {
		t.Errorf("%d requests, want 1", got)
	}
}

// A refusal has no log index, and may be older than the item that arrives while it travels.
func TestLateRefusalKeepsListedKey(t *testing.T) {
	s := newTestAgent(t, newFakeCluster(), nil)
	s.apply(t, feedPage("", 1))
	s.cluster.beforeNextReply = func() { s.apply(t, atIndex(5, feedPage("1", 2, feedItem(sampleFromDomain, "one")))) }
	s.get(t, sampleKeysPath, 404)
	s.get(t, sampleKeysPath, 200)
}

func TestItemWithoutKeysIsFetched(t *testing.T) {
	s := newTestAgent(t, newFakeCluster(), nil)
	s.store.nodes.listsKeys = true
	s.cluster.setKey(sampleFromDomain, "one")
	s.apply(t, feedPage("", 1, acmeFeedItem("one")))
	s.cluster.setDown(true, "one", "two")
	s.get(t, sampleKeysPath, 200)
}

func TestStaleListReplacesNoKey(t *testing.T) {
	s := newAgentFollowingFeed(t)
	page := feedPage("", 1, feedItem(sampleFromDomain, "leaked"))
	page.Lease.AgeSeconds = 3600
	if err := s.store.applyChanges(page); err == nil || s.activeSelector(t, sampleFromDomain) != "one" {
		t.Errorf("applyChanges(stale list) = %v, want an error, and the newer key", err)
	}
}

func TestUndecryptableKeyDelaysNoOther(t *testing.T) {
	s := newTestAgent(t, newFakeCluster(), nil)
	s.store.nodes.listsKeys = true
	var items []api.FromDomainKeys
	for i := range 20 {
		item := feedItem(fmt.Sprintf("d%d.example", i), "one")
		item.Keys = nil
		items = append(items, item)
		s.cluster.setKey(item.From, "one")
	}
	s.cluster.undecryptable = items[0].From
	s.apply(t, feedPage("", 1, items...))
	s.store.fetchDue(t.Context())
	s.cluster.setDown(true, "one", "two")
	for _, item := range items[1:] {
		s.activeSelector(t, item.From)
	}
}
