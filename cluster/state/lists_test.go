package state

import (
	"iter"
	"strings"
	"testing"

	"authd/zone"
)

func namesIn(domains iter.Seq[*Domain]) string {
	var names []string
	for d := range domains {
		names = append(names, d.Name.Host())
	}
	return strings.Join(names, " ")
}

func TestDomainsAreListedByWhatIsToDo(t *testing.T) {
	w := unverified(t)
	for i, domain := range []string{"well.example", "waits.example", "lacks.example"} {
		w.must(domainOf(tok(uint64(i+1)), domain, zone.ModeCNAME, "acme"))
	}
	w.must(domainOf(tok(4), "other.example", zone.ModeCNAME, "zeta"))
	w.prove(tok(1))
	w.must(w.seen(tok(3), StatusFound, StatusFound, StatusMissing))
	if got := namesIn(w.m.DomainsInGroup(GroupIncomplete, ID{})); got != "lacks.example" {
		t.Errorf("incomplete: %q", got)
	}
	if got := namesIn(w.m.DomainsInGroup(GroupHealthy, ID{})); got != "well.example" {
		t.Errorf("well: %q", got)
	}
	if n := w.m.StateCount(DomainVerified); n != 2 {
		t.Errorf("%d domains are verified, not 2", n)
	}
	if got := namesIn(w.m.DomainsOfTenant("zeta", ID{})); got != "other.example" {
		t.Errorf("of zeta: %q", got)
	}
	if got := namesIn(w.m.DomainsOfTenant("nobody", ID{})); got != "" {
		t.Errorf("of nobody: %q", got)
	}
	if got := namesIn(w.m.DomainsByName("", ID{})); got != "lacks.example other.example waits.example well.example" {
		t.Errorf("by name: %q", got)
	}
	if got := namesIn(w.m.DomainsByName(name("waits.example"), tok(2))); got != "waits.example well.example" {
		t.Errorf("by name, from one on: %q", got)
	}
	w.must(TransferDomain{ID: tok(3), Tenant: "zeta"})
	if got := strings.Fields(namesIn(w.m.DomainsOfTenant("zeta", ID{}))); len(got) != 2 {
		t.Errorf("of zeta after a move: %q", got)
	}
}

func TestCustomersWhoMadeAMistakeAreListed(t *testing.T) {
	w := unverified(t)
	w.must(domainOf(tok(1), "wrong.example", zone.ModeCNAME, "acme"))
	w.must(domainOf(tok(2), "waits.example", zone.ModeCNAME, "acme"))
	mistaken := func(want string) {
		t.Helper()
		if got := namesIn(w.m.DomainsInGroup(GroupMisconfigured, ID{})); got != want {
			t.Errorf("customers with a mistake: %q, want %q", got, want)
		}
	}
	dnsCheck := w.seen(tok(1), StatusMissing)
	dnsCheck.Misconfiguration = MisconfigurationFound
	w.must(dnsCheck)
	mistaken("wrong.example")
	if n := w.m.StateCount(DomainPending); n != 2 {
		t.Errorf("%d domains are pending, not 2", n)
	}
	dnsCheck.Misconfiguration = MisconfigurationUnknown
	w.must(dnsCheck)
	mistaken("wrong.example")
	dnsCheck.Misconfiguration = MisconfigurationNone
	w.must(dnsCheck)
	mistaken("")
	dnsCheck.Misconfiguration = MisconfigurationFound
	w.must(dnsCheck)
	w.prove(tok(1))
	mistaken("")
}

func TestSearchFindsTheBeginningOfANameAnywhere(t *testing.T) {
	w := newWorld(t)
	for i, domain := range []string{"send.initech.example", "initech.co.uk", "mail.initrode.test", "send.globex.example"} {
		w.must(domainOf(tok(uint64(i+1)), domain, zone.ModeCNAME, "acme"))
	}
	all := func(*Domain) bool { return true }
	for text, want := range map[string]string{
		"initech":                "send.initech.example initech.co.uk",
		"INIT":                   "send.initech.example mail.initrode.test initech.co.uk",
		"send.initech":           "send.initech.example",
		"initech.example":        "send.initech.example",
		"send.initech.example":   "send.initech.example",
		"example":                "send.globex.example send.initech.example",
		"nitech":                 "",
		".":                      "",
		"\x00\x01\xff":           "",
		strings.Repeat("a", 9e3): "",
	} {
		found, more := w.m.SearchDomains(text, 10, 100, all)
		var names []string
		for _, d := range found {
			names = append(names, d.Name.Host())
		}
		if got := strings.Join(names, " "); got != want || more {
			t.Errorf("%.40q finds %q (more: %t), want %q", text, got, more, want)
		}
	}
	if found, more := w.m.SearchDomains("init", 1, 100, all); len(found) != 1 || !more {
		t.Errorf("with room for one: %d, more: %t", len(found), more)
	}
	if found, more := w.m.SearchDomains("init", 10, 2, func(*Domain) bool { return false }); len(found) != 0 || !more {
		t.Errorf("with two tries: %d, more: %t", len(found), more)
	}
}
