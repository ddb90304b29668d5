package apiserver_test

import (
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"

	"authd/api"
	"authd/internal/apiserver/servertest"
)

// An operator's first day, by forms alone.
func TestConsoleChangesWhatItSays(t *testing.T) {
	h := newHouse(t)
	desk := newDesk(h)
	desk.signIn(h.Tokens["admin"])
	change := func(path string, values url.Values, want string) shownPage {
		t.Helper()
		asked := desk.open("GET", path, nil)
		if asked.status != http.StatusOK {
			t.Fatalf("%s: %d: %s", path, asked.status, asked.text)
		}
		action, _, _ := strings.Cut(path, "?")
		p := desk.submit(asked, action, values)
		if !strings.Contains(p.text, want) {
			t.Errorf("%s with %v leads to %d, %s, and not to %q", path, values, p.status, p.text, want)
		}
		return p
	}
	change("/new/tenant", url.Values{"id": {"initech"}, "name": {"Initech"}}, "Now add its first domain")
	change("/new/tenant", url.Values{"id": {"No Id"}}, "No Id")
	change("/new/domain", url.Values{"domain": {"send.initech.example"}, "tenant": {"nobody"}}, "There is no tenant nobody")
	change("/new/domain", url.Values{"domain": {"send..example"}, "tenant": {"initech"}}, "send..example")
	p := change("/new/domain", url.Values{"domain": {"send.initech.example"}, "tenant": {"initech"}}, "The domain is added")
	d := servertest.Decode[api.Domain](h, h.MustDo(http.StatusOK, "GET", "/v1/domains/send.initech.example", ""))
	at := "/domains/" + d.ID
	if !strings.HasPrefix(p.path, at) || d.Tenant != "initech" || d.Mode != "cname" {
		t.Fatalf("%s shows %+v", p.path, d)
	}
	if p := desk.open("GET", at+"/rotate", nil); !strings.Contains(p.text, "not ready yet") || len(p.all("form")) != 3 {
		t.Errorf("a key that cannot sign: %s", p.text)
	}
	if p := desk.submit(p, at+"/link", nil); !strings.Contains(p.text, "Send this link to the customer") || !strings.Contains(p.source, "/s/") {
		t.Errorf("a set-up link: %d: %s", p.status, p.text)
	}
	change(at+"/unlink", nil, "no longer work")
	change(at+"/replace", nil, "needs a reason")
	change(at+"/replace", url.Values{"reason": {"stolen"}}, "is being replaced")
	change(at+"/back", nil, "go back")
	change(at+"/move", url.Values{"tenant": {"acme"}}, "has another tenant")
	change(at+"/leave", nil, "mail is no longer signed")
	if p := desk.submit(desk.open("GET", at, nil), at+"/restore", nil); !strings.Contains(p.text, "The domain is restored") {
		t.Errorf("taken back: %d: %s", p.status, p.text)
	}
	change("/tenants/acme/suspend", nil, "Its mail is no longer signed")
	change("/tenants/acme/resume", nil, "may send again")
	h.MustDo(http.StatusOK, "PATCH", "/v1/pools/default", `{"labels":{"team":"mail"}}`)
	labeled, _ := h.State().AuditLog().Head()
	if p := desk.open("GET", "/audit", nil); !strings.Contains(p.source, fmt.Sprintf(`href="/audit/%d/undo"`, labeled)) {
		t.Errorf("the audit page offers no undo for a change of a pool: %s", p.text)
	}
	change(fmt.Sprintf("/audit/%d/undo", labeled), nil, "default")
	if p, _ := h.State().PlatformConfig().Pool("default"); p.Labels["team"] != "" {
		t.Errorf("labels after the undo = %v, want none", p.Labels)
	}

	change("/new/token", url.Values{"note": {"mta-1"}, "scope": {"tenant"}}, "which tenant")
	p = change("/new/token", url.Values{"note": {"mta-1"}, "scope": {"signer"}, "tenant": {"acme"}}, "the only one that shows it")
	for _, code := range p.all("code") {
		h.Tokens["made"] = textOf(code)
	}
	if got := servertest.Decode[api.Token](h, h.As("made", "GET", "/v1/tokens/self", "")); got.Scope != "signer" || got.Note != "mta-1" || got.Tenant != "acme" {
		t.Errorf("the token is %+v", got)
	}

	for _, scope := range []string{"read", "support", "backup", "edge", "metrics", "admin"} {
		change("/new/token", url.Values{"note": {"x"}, "scope": {scope}, "tenant": {"acme"}}, "no effect with the scope "+scope)
	}
	change("/new/token", url.Values{"note": {"x"}, "scope": {"tenant"}, "tenant": {"acme"}, "checks": {"yes"}}, "no effect with the scope tenant:acme")

	for _, wrong := range []url.Values{{}, {"all": {"yes"}, "tenant": {"acme"}}, {"all": {"yes"}, "pool": {"default"}}, {"tenant": {"acme"}, "pool": {"default"}}} {
		wrong.Set("reason", "x")
		change("/new/rotation", wrong, "Choose one: a tenant, a pool")
	}
	p = change("/new/rotation", url.Values{"tenant": {"acme"}, "reason": {"an exercise"}}, "The rotation has started")
	at, _, _ = strings.Cut(p.path, "?")
	for _, step := range []struct{ verb, want string }{{"/pause", "starts no further domains"}, {"/resume", "The rotation continues"}} {
		if p = desk.submit(p, at+step.verb, nil); !strings.Contains(p.text, step.want) {
			t.Errorf("%s: %d: %s", step.verb, p.status, p.text)
		}
	}
	change(at+"/abort", nil, "The rotation has ended")
}

// Two people have the page "Replace a stolen key?" open. The key that it names is replaced once, whoever is later.
func TestTwoPeopleReplaceAStolenKeyOnce(t *testing.T) {
	h := newHouse(t)
	d := h.AddDomain("acme", "send.customer.example", "delegated")
	desk := newDesk(h)
	desk.signIn(h.Tokens["admin"])
	at := "/domains/" + d.ID + "/replace"
	asked := desk.open("GET", at, nil)
	press := func() {
		t.Helper()
		if p := desk.submit(asked, at, url.Values{"reason": {"stolen"}}); !strings.Contains(p.text, "is being replaced") {
			t.Fatalf("%d: %s", p.status, p.text)
		}
	}
	h.ConfirmStandbys(d.ID)
	press()
	if was, is := servertest.SelectorsByStage(d)["active"], servertest.SelectorsByStage(h.GetDomainWithKeys(d))["active"]; was[0] == is[0] {
		t.Errorf("%s still signs", is)
	}
	events, _ := h.State().AuditLog().Head()
	press()
	if now, _ := h.State().AuditLog().Head(); now != events {
		t.Errorf("the second press replaced the new key too: %v", servertest.SelectorsByStage(h.GetDomainWithKeys(d)))
	}
}

// A change of ten domains or more is asked about with their number, whichever page makes it. Whoever agrees to ten has not agreed to eleven.
func TestConsoleAsksBeforeItChangesManyDomains(t *testing.T) {
	h := newHouse(t)
	for i := range 10 {
		h.AddDomain("acme", fmt.Sprintf("c%d.example", i), "cname")
	}
	desk := newDesk(h)
	desk.signIn(h.Tokens["admin"])
	asks := func(p shownPage, path string, values url.Values, want string) shownPage {
		t.Helper()
		events, _ := h.State().AuditLog().Head()
		p = desk.submit(p, path, values)
		if now, _ := h.State().AuditLog().Head(); now != events || !strings.Contains(p.text, want) {
			t.Fatalf("%s made %d changes, and says: %s", path, now-events, p.text)
		}
		return p
	}
	more := 10
	for _, c := range []struct {
		path   string
		values url.Values
		done   string
	}{
		{"/tenants/acme/suspend", nil, "Its mail is no longer signed"},
		{"/tenants/acme/resume", nil, "may send again"},
		{"/new/rotation", url.Values{"all": {"yes"}, "reason": {"an exercise"}}, "The rotation has started"},
	} {
		p := asks(desk.open("GET", c.path, nil), c.path, c.values, fmt.Sprintf("%d domains of 1 tenant", more))
		if c.path == "/new/rotation" {
			h.AddDomain("acme", "one-more.example", "cname")
			more++
			p = asks(p, c.path, nil, "11 domains of 1 tenant")
		}
		if p = desk.submit(p, c.path, nil); !strings.Contains(p.text, c.done) {
			t.Errorf("%s, when somebody has agreed: %d %s", c.path, p.status, p.text)
		}
	}
}
