package keystore

import (
	"fmt"
	"testing"
	"time"

	"authd/api"
	"authd/internal/agent/agenttest"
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

// newAgentFollowingFeed returns an agent that has read the feed's initial listing and has served
// one key.
func newAgentFollowingFeed(t *testing.T) *testAgent {
	t.Helper()
	s := newTestAgent(t, agenttest.NewCluster(), Options{})
	s.cluster.SetKey(sampleFromDomain, "one")
	s.apply(t, agenttest.FeedPage("", 1, acmeFeedItem("one")))
	s.apply(t, agenttest.FeedPage("1", 2))
	s.activeSelector(t, sampleFromDomain)
	return s
}

func TestFeedChangeTriggersImmediateFetch(t *testing.T) {
	s := newAgentFollowingFeed(t)
	s.cluster.SetKey(sampleFromDomain, "two")
	if got := s.activeSelector(t, sampleFromDomain); got != "one" {
		t.Errorf("selector before the feed announced the change = %q, want one", got)
	}
	s.apply(t, agenttest.FeedPage("2", 3, acmeFeedItem("two")))
	s.cluster.SetDown(true, "one", "two") // the agent must already have the new key
	if got := s.activeSelector(t, sampleFromDomain); got != "two" {
		t.Errorf("selector after the change = %q, want two", got)
	}
}

func TestFeedChangeRefetchesSubdomains(t *testing.T) {
	s := newAgentFollowingFeed(t)
	subdomain := "news." + sampleFromDomain
	s.cluster.SetSigningDomain(subdomain, sampleFromDomain, "one")
	s.activeSelector(t, subdomain)
	s.cluster.SetSigningDomain(subdomain, sampleFromDomain, "two")
	s.cluster.SetKey(sampleFromDomain, "two")
	s.apply(t, agenttest.FeedPage("2", 3, acmeFeedItem("two")))
	if got := s.activeSelector(t, subdomain); got != "two" {
		t.Errorf("selector of the subdomain = %q, want two", got)
	}
}

// A stranger's pending domain must neither make the agent fetch a tenant's keys, nor end their
// renewal.
func TestFeedItemAffectsOnlyItsTenant(t *testing.T) {
	for tenant, wantRenewed := range map[string]bool{"stranger": true, "acme": false, "": false} {
		s := newAgentFollowingFeed(t)
		q := Query{"acme", sampleFromDomain}
		s.cluster.SetSigningDomain("acme/"+sampleFromDomain, sampleFromDomain, "one")
		s.get(t, Query{"acme", sampleFromDomain}, served)
		s.cluster.SetDown(true, "one", "two")
		s.apply(t, agenttest.FeedPage("2", 3, api.FromDomainKeys{Tenant: tenant, From: sampleFromDomain}))
		e := s.store.replica.lookup(q)
		if got := e.set != nil && !e.needsRefetch; got != wantRenewed {
			t.Errorf("after an item of tenant %q, renewed = %t, want %t", tenant, got, wantRenewed)
		}
	}
}

// Each read of the feed confirms the keys that it does not mention, however long ago they were
// fetched.
func TestFeedContactResetsKeyAge(t *testing.T) {
	s := newAgentFollowingFeed(t)
	s.clock.Advance(5 * time.Hour)
	s.apply(t, agenttest.FeedPage("2", 3))
	s.cluster.SetDown(true, "one", "two")
	s.clock.Advance(23 * time.Hour)
	if _, age := s.get(t, sampleQuery, served); age != 23*time.Hour {
		t.Errorf("age = %s, want 23h", age)
	}
	s.clock.Advance(2 * time.Hour)
	s.get(t, sampleQuery, unavailable)
}

// If the new key cannot be fetched, reading the feed must not confirm the old one.
func TestFeedContactDoesNotConfirmChangedKey(t *testing.T) {
	s := newAgentFollowingFeed(t)
	s.cluster.SetDown(true, "one", "two")
	s.clock.Advance(time.Hour)
	s.apply(t, agenttest.FeedPage("2", 3, acmeFeedItem("two")))
	if _, age := s.get(t, sampleQuery, served); age != time.Hour {
		t.Errorf("age = %s, want 1h", age)
	}
}

// If the agent's cursor has expired, it may have missed changes.
func TestExpiredFeedCursorRevalidatesKeys(t *testing.T) {
	s := newAgentFollowingFeed(t)
	s.cluster.SetKey(sampleFromDomain, "two")
	s.clock.Advance(2 * revalidateAge)
	s.apply(t, agenttest.FeedPage("", 9, acmeFeedItem("two")))
	if got := s.activeSelector(t, sampleFromDomain); got != "two" {
		t.Errorf("selector after a new listing = %q, want two", got)
	}
}

// If two tenants have one name, its item lists the keys of only one. The other's are not stale.
func TestFeedConfirmsKeysOfTenantThatSharesName(t *testing.T) {
	s := newAgentFollowingFeed(t)
	q := Query{"zeta", sampleFromDomain}
	s.cluster.SetSigningDomain("zeta/"+sampleFromDomain, sampleFromDomain, "zeta")
	s.get(t, q, served)
	s.apply(t, agenttest.FeedPage("2", 3, acmeFeedItem("one")))
	s.cluster.SetDown(true, "one", "two")
	s.clock.Advance(time.Hour)
	s.apply(t, agenttest.FeedPage("3", 4))
	if _, age := s.get(t, q, served); age != 0 {
		t.Errorf("age = %s, want 0h", age)
	}
}

// apply stores a page, and fetches what is then due.
func (a *testAgent) apply(t *testing.T, page api.SigningChanges) {
	t.Helper()
	if err := a.store.applyChanges(page); err != nil {
		t.Fatal(err)
	}
	a.store.refetchMarked(t.Context())
}

func atIndex(index uint64, page api.SigningChanges) api.SigningChanges {
	page.Lease.LogIndex = index
	return page
}

func TestListedKeysNeedNoRequest(t *testing.T) {
	s := newTestAgent(t, agenttest.NewCluster(), Options{})
	s.apply(t, agenttest.FeedPage("", 1, agenttest.FeedItem(sampleFromDomain, "one"), agenttest.FeedItem("zeta.example", "one")))
	s.get(t, sampleQuery, served)
	s.get(t, Query{"acme", sampleFromDomain}, served)
	if len(s.cluster.RequestCountByNode) > 0 {
		t.Errorf("requests = %v, want none", s.cluster.RequestCountByNode)
	}
	s.get(t, Query{"stranger", sampleFromDomain}, notFound)
	s.cluster.SetDown(true, "one", "two")
	s.apply(t, agenttest.FeedPage("1", 2, api.FromDomainKeys{From: "zeta.example", NoKeyAction: api.NoKeyRejectMail}))
	s.get(t, Query{FromDomain: "zeta.example"}, unavailable)
	partial := agenttest.FeedPage("", 8)
	partial.FullListComplete = false
	s.apply(t, partial)
	s.get(t, sampleQuery, served)
	s.apply(t, agenttest.FeedPage("8", 9))
	s.get(t, sampleQuery, unavailable)
}

// The feed does not announce a change of hosts, which the milter does not need.
func TestOnlyRequestsOverHTTPRefreshHosts(t *testing.T) {
	s := newTestAgent(t, agenttest.NewCluster(), Options{})
	item := agenttest.FeedItem(sampleFromDomain, "one")
	s.apply(t, agenttest.FeedPage("", 1, item))
	item.Keys.TrackingDomain = "click.example"
	s.cluster.SigningDocsByDomain[sampleFromDomain] = *item.Keys
	s.clock.Advance(time.Hour)
	s.apply(t, agenttest.FeedPage("1", 1))
	_, _, err := s.store.Get(t.Context(), Query{FromDomain: sampleFromDomain})
	if s.store.fetches.Wait(); err != nil || len(s.cluster.RequestCountByNode) > 0 {
		t.Errorf("get() = %v after the requests %v, want nil after none", err, s.cluster.RequestCountByNode)
	}
	for range 3 {
		if set, _ := s.get(t, sampleQuery, served); set.Doc.TrackingDomain != "click.example" {
			t.Errorf("link host = %q, want the new one", set.Doc.TrackingDomain)
		}
	}
	if got := s.cluster.RequestCountByNode["one"]; got != 1 {
		t.Errorf("%d requests, want 1", got)
	}
}

// A refusal has no log index, and may be older than the item that arrives while it travels.
func TestLateRefusalKeepsListedKey(t *testing.T) {
	s := newTestAgent(t, agenttest.NewCluster(), Options{})
	s.apply(t, agenttest.FeedPage("", 1))
	s.cluster.BeforeNextReply = func() {
		s.apply(t, atIndex(5, agenttest.FeedPage("1", 2, agenttest.FeedItem(sampleFromDomain, "one"))))
	}
	s.get(t, sampleQuery, notFound)
	s.get(t, sampleQuery, served)
}

func TestItemWithoutKeysIsFetched(t *testing.T) {
	s := newTestAgent(t, agenttest.NewCluster(), Options{})
	s.prefetch(t)
	s.cluster.SetKey(sampleFromDomain, "one")
	s.apply(t, agenttest.FeedPage("", 1, acmeFeedItem("one")))
	s.cluster.SetDown(true, "one", "two")
	s.get(t, sampleQuery, served)
}

func TestStaleListReplacesNoKey(t *testing.T) {
	s := newAgentFollowingFeed(t)
	page := agenttest.FeedPage("", 1, agenttest.FeedItem(sampleFromDomain, "leaked"))
	page.Lease.AgeSeconds = 3600
	if err := s.store.applyChanges(page); err == nil || s.activeSelector(t, sampleFromDomain) != "one" {
		t.Errorf("applyChanges(stale list) = %v, want an error, and the newer key", err)
	}
}

// However the agent has learned that a key is gone, no older answer of any kind brings it back.
func TestOlderAnswerRevivesNoKey(t *testing.T) {
	const before, after = 5, 9 // log indexes
	stolen := agenttest.FeedItem(sampleFromDomain, "stolen")
	drops := map[string]func(*testAgent){
		"feed": func(s *testAgent) {
			s.apply(t, atIndex(after, agenttest.FeedPage("1", 2, api.FromDomainKeys{From: sampleFromDomain})))
		},
		"full list": func(s *testAgent) { s.apply(t, atIndex(after, agenttest.FeedPage("", 2))) },
		"refusal":   func(s *testAgent) { s.get(t, sampleQuery, notFound) },
	}
	pages := map[string][]api.SigningChanges{
		"none":      nil,
		"change":    {agenttest.FeedPage("2", 3, stolen)},
		"full list": {agenttest.FeedPage("", 3, stolen)},
	}
	for dropName, drop := range drops {
		for pageName, pages := range pages {
			for _, age := range []int64{2, 3600} {
				if dropName == "refusal" && (age == 2 || pageName == "full list") {
					continue // a refusal has no log index, and only its own generation knows of it
				}
				opts := onDisk(t)
				s := newTestAgent(t, agenttest.NewCluster(), opts)
				s.apply(t, atIndex(before, agenttest.FeedPage("", 1, stolen)))
				s.clock.Advance(2 * revalidateAge)
				drop(s)
				s.store.Close()

				s = newTestAgent(t, agenttest.NewCluster(), opts)
				s.clock.Advance(2 * revalidateAge)
				s.cluster.SetKey(sampleFromDomain, "stolen")
				s.cluster.Lease = api.Lease{AgeSeconds: age, MaxAgeSeconds: 86400, LogIndex: before}
				for _, page := range pages {
					page.Lease = s.cluster.Lease
					_ = s.store.applyChanges(page) // it may reject the page
					s.store.refetchMarked(t.Context())
				}
				if _, _, err := s.store.Get(t.Context(), sampleQuery); err == nil {
					t.Errorf("dropped by: %s; later page: %s; age %d s: the key is served again", dropName, pageName, age)
				}
				s.store.Flush()
			}
		}
	}
}

func TestRestoredClusterReplacesNewerKeys(t *testing.T) {
	s := newTestAgent(t, agenttest.NewCluster(), Options{})
	s.apply(t, atIndex(900, agenttest.FeedPage("", 1, agenttest.FeedItem(sampleFromDomain, "lost"))))
	s.apply(t, atIndex(5, agenttest.FeedPage("", 1, agenttest.FeedItem(sampleFromDomain, "restored"))))
	s.cluster.Lease = api.Lease{MaxAgeSeconds: 86400, LogIndex: 6}
	s.cluster.SetKey("new.example", "one")
	if old, added := s.activeSelector(t, sampleFromDomain), s.activeSelector(t, "new.example"); old != "restored" || added != "one" {
		t.Errorf("selectors = %q and %q, want restored and one", old, added)
	}
}

func TestUndecryptableKeyDelaysNoOther(t *testing.T) {
	s := newTestAgent(t, agenttest.NewCluster(), Options{})
	s.prefetch(t)
	var items []api.FromDomainKeys
	for i := range 20 {
		item := agenttest.FeedItem(fmt.Sprintf("d%d.example", i), "one")
		item.Keys = nil
		items = append(items, item)
		s.cluster.SetKey(item.From, "one")
	}
	s.cluster.Undecryptable = items[0].From
	s.apply(t, agenttest.FeedPage("", 1, items...))
	s.store.refetchMarked(t.Context())
	s.cluster.SetDown(true, "one", "two")
	for _, item := range items[1:] {
		s.activeSelector(t, item.From)
	}
}
