package agent

import (
	"testing"
	"time"

	"authd/api"
)

func rotated(selector string) api.FromDomainKeys {
	return api.FromDomainKeys{From: acme, Domain: acme, Selectors: []api.SigningSelector{{Selector: selector, Domain: acme, Algorithm: "rsa", Checksum: api.KeyChecksum("")}}}
}

// following is an agent that has heard the list of all From: domains, and has a key.
func following(t *testing.T) *started {
	t.Helper()
	s := start(t, newCluster(), nil)
	s.cluster.sign(acme, "one")
	s.hear(t, part("", 1, rotated("one")))
	s.hear(t, part("1", 2))
	s.selector(t, acme)
	return s
}

func (s *started) hear(t *testing.T, p api.SigningChanges) {
	t.Helper()
	if err := s.documents.update(t.Context(), p); err != nil {
		t.Fatal(err)
	}
}

func TestANewKeyIsThereAsSoonAsTheAgentHearsOfIt(t *testing.T) {
	s := following(t)
	s.cluster.sign(acme, "two")
	if got := s.selector(t, acme); got != "one" {
		t.Errorf("selector %q before the agent has heard of the change", got)
	}
	s.hear(t, part("2", 3, rotated("two")))
	s.cluster.setDown(true, "one", "two") // it has the key, and does not ask first
	if got := s.selector(t, acme); got != "two" {
		t.Errorf("selector %q", got)
	}
}

func TestNamesBelowADomainChangeWithIt(t *testing.T) {
	s := following(t)
	below := "news." + acme
	s.cluster.signAs(below, acme, "one")
	s.selector(t, below)
	s.cluster.signAs(below, acme, "two")
	s.cluster.sign(acme, "two")
	s.hear(t, part("2", 3, rotated("two")))
	if got := s.selector(t, below); got != "two" {
		t.Errorf("selector %q", got)
	}
}

// While the agent hears from a node, nothing changed, however old a document is.
func TestNewsKeepADocumentYoung(t *testing.T) {
	s := following(t)
	s.clock.pass(5 * time.Hour)
	s.hear(t, part("2", 3))
	s.cluster.setDown(true, "one", "two")
	s.clock.pass(23 * time.Hour)
	if _, header := s.get(t, "/v1/dkim/"+acme, 200); header.Get("Age") != "82800" {
		t.Errorf("Age %s", header.Get("Age"))
	}
	s.clock.pass(2 * time.Hour)
	s.get(t, "/v1/dkim/"+acme, 503)
}

// If no node gives the new key, the old one is not taken for true.
func TestNewsDoNotVouchForAKeyThatChanged(t *testing.T) {
	s := following(t)
	s.cluster.setDown(true, "one", "two")
	s.clock.pass(time.Hour)
	s.hear(t, part("2", 3, rotated("two")))
	if _, header := s.get(t, "/v1/dkim/"+acme, 200); header.Get("Age") != "3600" {
		t.Errorf("Age %s", header.Get("Age"))
	}
}

// If the nodes do not remember the agent's place, it has missed changes.
func TestAfterANewListTheAgentAsksAgain(t *testing.T) {
	s := following(t)
	s.cluster.sign(acme, "two")
	s.clock.pass(2 * recheck)
	s.hear(t, part("", 9, rotated("two")))
	if got := s.selector(t, acme); got != "two" {
		t.Errorf("selector %q", got)
	}
}
