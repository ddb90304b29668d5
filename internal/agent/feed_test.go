package agent

import (
	"testing"
	"time"

	"authd/api"
)

func acmeFeedItem(selector string) api.FromDomainKeys {
	return api.FromDomainKeys{From: acme, Domain: acme, Selectors: []api.SigningSelector{{Selector: selector, Domain: acme, Algorithm: "rsa", Checksum: api.KeyChecksum("")}}}
}

// newFollowingAgent returns an agent that has read the feed's initial listing and has served one
// key.
func newFollowingAgent(t *testing.T) *testAgent {
	t.Helper()
	s := newTestAgent(t, newFakeCluster(), nil)
	s.cluster.setKey(acme, "one")
	s.applyPage(t, feedPage("", 1, acmeFeedItem("one")))
	s.applyPage(t, feedPage("1", 2))
	s.activeSelector(t, acme)
	return s
}

func (a *testAgent) applyPage(t *testing.T, page api.SigningChanges) {
	t.Helper()
	if err := a.store.applyChanges(t.Context(), page); err != nil {
		t.Fatal(err)
	}
}

func TestFeedChangeTriggersImmediateFetch(t *testing.T) {
	s := newFollowingAgent(t)
	s.cluster.setKey(acme, "two")
	if got := s.activeSelector(t, acme); got != "one" {
		t.Errorf("selector before the feed announced the change = %q, want one", got)
	}
	s.applyPage(t, feedPage("2", 3, acmeFeedItem("two")))
	s.cluster.setDown(true, "one", "two") // the agent must already have the new key
	if got := s.activeSelector(t, acme); got != "two" {
		t.Errorf("selector after the change = %q, want two", got)
	}
}

func TestFeedChangeRefetchesSubdomains(t *testing.T) {
	s := newFollowingAgent(t)
	subdomain := "news." + acme
	s.cluster.setSigningDomain(subdomain, acme, "one")
	s.activeSelector(t, subdomain)
	s.cluster.setSigningDomain(subdomain, acme, "two")
	s.cluster.setKey(acme, "two")
	s.applyPage(t, feedPage("2", 3, acmeFeedItem("two")))
	if got := s.activeSelector(t, subdomain); got != "two" {
		t.Errorf("selector of the subdomain = %q, want two", got)
	}
}

// Each read of the feed confirms the keys that it does not mention, however long ago they were
// fetched.
func TestFeedContactResetsKeyAge(t *testing.T) {
	s := newFollowingAgent(t)
	s.clock.advance(5 * time.Hour)
	s.applyPage(t, feedPage("2", 3))
	s.cluster.setDown(true, "one", "two")
	s.clock.advance(23 * time.Hour)
	if _, header := s.get(t, "/v1/dkim/"+acme, 200); header.Get("Age") != "82800" {
		t.Errorf("Age = %s, want 82800", header.Get("Age"))
	}
	s.clock.advance(2 * time.Hour)
	s.get(t, "/v1/dkim/"+acme, 503)
}

// If the new key cannot be fetched, reading the feed must not confirm the old one.
func TestFeedContactDoesNotConfirmChangedKey(t *testing.T) {
	s := newFollowingAgent(t)
	s.cluster.setDown(true, "one", "two")
	s.clock.advance(time.Hour)
	s.applyPage(t, feedPage("2", 3, acmeFeedItem("two")))
	if _, header := s.get(t, "/v1/dkim/"+acme, 200); header.Get("Age") != "3600" {
		t.Errorf("Age = %s, want 3600", header.Get("Age"))
	}
}

// If the agent's cursor has expired, it may have missed changes.
func TestFeedRestartRevalidatesKeys(t *testing.T) {
	s := newFollowingAgent(t)
	s.cluster.setKey(acme, "two")
	s.clock.advance(2 * revalidateAge)
	s.applyPage(t, feedPage("", 9, acmeFeedItem("two")))
	if got := s.activeSelector(t, acme); got != "two" {
		t.Errorf("selector after a new listing = %q, want two", got)
	}
}
