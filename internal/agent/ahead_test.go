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

// aheadOf is an agent that has heard a list and fetched its keys. Nobody has asked it for any.
func aheadOf(t *testing.T, c *cluster, k *cache, items ...api.FromDomainKeys) *started {
	t.Helper()
	s := start(t, c, k)
	var err error
	if s.documents.ahead, err = newAhead(s.documents.nodes, k, s.documents.logger); err != nil {
		t.Fatal(err)
	}
	s.documents.ahead.now = s.clock.get
	if len(items) > 0 {
		s.hear(t, part("", 1, items...))
		s.hear(t, part("1", 1))
		if !s.documents.ahead.fetch(t.Context()) {
			t.Fatal("not all keys came")
		}
	}
	return s
}

func named(from, selector string) api.FromDomainKeys {
	return api.FromDomainKeys{From: from, Domain: from, Selectors: []api.SigningSelector{{Selector: selector, Domain: from, Algorithm: "rsa", Checksum: api.KeyChecksum("")}}}
}

func TestAFirstMailIsSignedWhileNodesAreAway(t *testing.T) {
	c := newCluster()
	c.sign(acme, "one")
	c.sign("zeta.example", "two")
	s := aheadOf(t, c, nil, named(acme, "one"), named("zeta.example", "two"), api.FromDomainKeys{From: "suspended." + acme, NoKey: api.NoKeyReject})
	s.cluster.setDown(true, "one", "two")
	for from, want := range map[string]string{acme: "one", "news." + acme: "one", "zeta.example": "two"} {
		if got := s.selector(t, from); got != want {
			t.Errorf("%s: selector %q", from, got)
		}
	}
	for _, from := range []string{"suspended." + acme, "any.suspended." + acme, "unknown.example"} {
		s.get(t, "/v1/dkim/"+from, http.StatusServiceUnavailable)
	}
	s.clock.pass(25 * time.Hour)
	s.get(t, "/v1/dkim/"+acme, http.StatusServiceUnavailable)
}

// authd must not wait in an emergency for a mail server that never signed with the key.
func TestAuthdHearsThatKeysAheadAreNotInUse(t *testing.T) {
	c := newCluster()
	c.sign(acme, "one")
	aheadOf(t, c, nil, named(acme, "one"))
	if len(c.used) != 1 || len(c.used[0].Items) != 1 || c.used[0].Items[0].Domain != acme || len(c.used[0].Items[0].Selectors) != 0 {
		t.Errorf("authd hears %+v", c.used)
	}
}

func TestKeysAheadFollowChanges(t *testing.T) {
	c := newCluster()
	c.sign(acme, "one")
	c.sign("zeta.example", "two")
	s := aheadOf(t, c, nil, named(acme, "one"), named("zeta.example", "two"))
	c.sign(acme, "next")
	s.hear(t, part("1", 2, named(acme, "next"), api.FromDomainKeys{From: "zeta.example"}))
	if !s.documents.ahead.fetch(t.Context()) {
		t.Fatal("the next key did not come")
	}
	c.setDown(true, "one", "two")
	if got := s.selector(t, acme); got != "next" {
		t.Errorf("selector %q after a rotation", got)
	}
	s.get(t, "/v1/dkim/zeta.example", http.StatusServiceUnavailable)
	s.hear(t, part("", 9, named("other.example", "x"))) // the agent was away, and acme left meanwhile
	s.get(t, "/v1/dkim/"+acme, http.StatusServiceUnavailable)
}

// A stolen key may be replaced at its own selector.
func TestAKeyAheadIsReplacedAtItsOwnSelector(t *testing.T) {
	c := newCluster()
	c.sign(acme, "one")
	s := aheadOf(t, c, nil, named(acme, "one"))
	c.mu.Lock()
	next := c.signing[acme].Selectors[0]
	next.Key, next.PublicKey = "the next key", "next"
	c.signing[acme] = api.SigningDocument{Selectors: []api.SigningKey{next}, Selector: "one", Key: next.Key, Domain: acme, CacheSeconds: 86400}
	c.mu.Unlock()
	item := named(acme, "one")
	item.Selectors[0].Checksum = api.KeyChecksum("next")
	s.hear(t, part("1", 2, item))
	if !s.documents.ahead.fetch(t.Context()) {
		t.Fatal("the next key did not come")
	}
	c.setDown(true, "one", "two")
	if body, _ := s.get(t, "/v1/dkim/"+acme, http.StatusOK); !strings.Contains(body, "the next key") {
		t.Errorf("the mail server gets the stolen key: %s", body)
	}
}

func TestANewAgentHasTheKeysAhead(t *testing.T) {
	dir, key := filepath.Join(t.TempDir(), "cache"), filepath.Join(t.TempDir(), "key")
	c := newCluster()
	c.sign(acme, "one")
	aheadOf(t, c, openTestCache(t, dir, key), named(acme, "one"))
	s := aheadOf(t, away(), openTestCache(t, dir, key))
	if got := s.selector(t, acme); got != "one" {
		t.Errorf("selector %q", got)
	}
}

// Somebody proved thousands of names below one domain, in many accounts. There is room for the keys of customers all the same.
func TestNamesOfOneDomainLeaveRoomAhead(t *testing.T) {
	s := aheadOf(t, newCluster(), nil)
	var items []api.FromDomainKeys
	for i := range maxDocuments {
		item := named(fmt.Sprintf("a%d.free.example", i), "one")
		item.RegisteredDomain = "free.example"
		items = append(items, item)
	}
	a := s.documents.ahead
	a.update(part("", 1, append(items, named(acme, "one"))...))
	if a.due[query{From: acme}] == "" || len(a.due) > maxDocuments/2+1 {
		t.Errorf("%d of the names are to be fetched, and the customer's key is %q", len(a.due), a.due[query{From: acme}])
	}
	if a.update(part("1", 2, items[0])); a.due[query{From: items[0].From}] == "" {
		t.Error("a name that was there has no room any more")
	}
}
