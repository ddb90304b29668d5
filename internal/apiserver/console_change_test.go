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

// This test performs an operator's basic tasks using only the console's forms.
func TestConsoleFormsApplyChanges(t *testing.T) {
	env := newTestEnv(t)
	b := newBrowser(env)
	b.signIn(env.TokensByScope["admin"])
	submitForm := func(path string, values url.Values, want string) htmlPage {
		t.Helper()
		formPage := b.open("GET", path, nil)
		if formPage.status != http.StatusOK {
			t.Fatalf("GET %s = %d, want 200: %s", path, formPage.status, formPage.mainText)
		}
		action, _, _ := strings.Cut(path, "?")
		p := b.submitForm(formPage, action, values)
		if !strings.Contains(p.mainText, want) {
			t.Errorf("submit %s with %v = %d, %s; want text %q", path, values, p.status, p.mainText, want)
		}
		return p
	}
	submitForm("/new/tenant", url.Values{"id": {"initech"}, "name": {"Initech"}}, "add its first domain")
	submitForm("/new/tenant", url.Values{"id": {"No Id"}}, "No Id")
	submitForm("/new/domain", url.Values{"domain": {"send.initech.example"}, "tenant": {"nobody"}}, "Tenant nobody not found")
	submitForm("/new/domain", url.Values{"domain": {"send..example"}, "tenant": {"initech"}}, "send..example")
	p := submitForm("/new/domain", url.Values{"domain": {"send.initech.example"}, "tenant": {"initech"}}, "The domain was added")
	d := servertest.Decode[api.Domain](env, env.MustDo(http.StatusOK, "GET", "/v1/domains/send.initech.example", ""))
	pagePath := "/domains/" + d.ID
	if !strings.HasPrefix(p.path, pagePath) || d.Tenant != "initech" || d.Mode != api.ModeCNAME {
		t.Fatalf("adding a domain led to %s with domain %+v, want its page, tenant initech and mode cname", p.path, d)
	}
	if p := b.open("GET", pagePath+"/rotate", nil); !strings.Contains(p.mainText, "not ready yet") || len(p.elements("form")) != 3 {
		t.Errorf("rotate page without a ready standby key = %s, want \"not ready yet\" and no rotate form", p.mainText)
	}
	if p := b.submitForm(p, pagePath+"/setup-link", nil); !strings.Contains(p.mainText, "Send this link to the customer") || !strings.Contains(p.source, "/s/") {
		t.Errorf("create setup link = %d, want a page with the link: %s", p.status, p.mainText)
	}
	submitForm(pagePath+"/revoke-setup-links", nil, "were revoked")
	submitForm(pagePath+"/emergency-rotate", nil, "requires a reason")
	submitForm(pagePath+"/emergency-rotate", url.Values{"reason": {"stolen"}}, "emergency rotation has started")
	submitForm(pagePath+"/rollback", nil, "cannot be rolled back")
	submitForm(pagePath+"/transfer", url.Values{"tenant": {"acme"}}, "was transferred")
	submitForm(pagePath+"/delete", nil, "mail is no longer signed")
	if p := b.submitForm(b.open("GET", pagePath, nil), pagePath+"/restore", nil); !strings.Contains(p.mainText, "The domain was restored") {
		t.Errorf("restore domain = %d, want a confirmation: %s", p.status, p.mainText)
	}
	submitForm("/tenants/acme/suspend", nil, "Its mail is no longer signed")
	submitForm("/tenants/acme/resume", nil, "can send again")
	env.MustDo(http.StatusOK, "PATCH", "/v1/pools/default", `{"labels":{"team":"mail"}}`)
	labeled, _ := env.State().AuditLog().Head()
	if p := b.open("GET", "/audit", nil); !strings.Contains(p.source, fmt.Sprintf(`href="/audit/%d/undo"`, labeled)) {
		t.Errorf("audit page has no undo link for the pool change: %s", p.mainText)
	}
	submitForm(fmt.Sprintf("/audit/%d/undo", labeled), nil, "default")
	if p, _ := env.State().PlatformConfig().Pool("default"); p.Labels["team"] != "" {
		t.Errorf("labels after the undo = %v, want none", p.Labels)
	}

	submitForm("/new/token", url.Values{"note": {"mta-1"}, "scope": {"tenant"}}, "requires a tenant")
	p = submitForm("/new/token", url.Values{"note": {"mta-1"}, "scope": {"signer"}, "tenant": {"acme"}}, "will not be shown again")
	for _, code := range p.elements("code") {
		env.TokensByScope["made"] = textContent(code)
	}
	if got := servertest.Decode[api.Token](env, env.DoAs("made", "GET", "/v1/tokens/self", "")); got.Scope != "signer" || got.Note != "mta-1" || got.Tenant != "acme" {
		t.Errorf("created token = %+v, want scope signer, note mta-1 and tenant acme", got)
	}

	for _, scope := range []string{"read", "support", "backup", "tls_proxy", "metrics", "admin"} {
		submitForm("/new/token", url.Values{"note": {"x"}, "scope": {scope}, "tenant": {"acme"}}, "not to scope "+scope)
	}
	submitForm("/new/token", url.Values{"note": {"x"}, "scope": {"tenant"}, "tenant": {"acme"}, "enforces_from": {"yes"}}, "not to scope tenant:acme")

	for _, invalid := range []url.Values{{}, {"all": {"yes"}, "tenant": {"acme"}}, {"all": {"yes"}, "pool": {"default"}}, {"tenant": {"acme"}, "pool": {"default"}}} {
		invalid.Set("reason", "x")
		submitForm("/new/rotation", invalid, "a tenant, a pool, a list of domains")
	}
	p = submitForm("/new/rotation", url.Values{"tenant": {"acme"}, "reason": {"an exercise"}}, "The rotation has started")
	pagePath, _, _ = strings.Cut(p.path, "?")
	for _, step := range []struct{ verb, want string }{{"/pause", "The rotation is paused"}, {"/resume", "The rotation was resumed"}} {
		p = b.submitForm(p, pagePath+step.verb, nil)
		if !strings.Contains(p.mainText, step.want) {
			t.Errorf("submit %s = %d, want text %q: %s", step.verb, p.status, step.want, p.mainText)
		}
	}
	submitForm(pagePath+"/abort", nil, "The rotation was aborted")
}

// Two users have the page "Replace a compromised key?" open. The key that it names must be replaced only
// once, even if both submit the form.
func TestConsoleReplacesStolenKeyOnlyOnce(t *testing.T) {
	env := newTestEnv(t)
	d := env.AddDomain("acme", "send.customer.example", api.ModeDelegated)
	b := newBrowser(env)
	b.signIn(env.TokensByScope["admin"])
	pagePath := "/domains/" + d.ID + "/emergency-rotate"
	formPage := b.open("GET", pagePath, nil)
	submit := func() {
		t.Helper()
		if p := b.submitForm(formPage, pagePath, url.Values{"reason": {"stolen"}}); !strings.Contains(p.mainText, "emergency rotation has started") {
			t.Fatalf("submit replacement form = %d, want \"emergency rotation has started\": %s", p.status, p.mainText)
		}
	}
	env.ConfirmStandbys(d.ID)
	submit()
	before := servertest.SelectorsByStage(d)[api.KeyActive]
	after := servertest.SelectorsByStage(env.GetDomainWithKeys(d))[api.KeyActive]
	if before[0] == after[0] {
		t.Errorf("active selectors after the replacement = %s, want a new one", after)
	}
	seqBefore, _ := env.State().AuditLog().Head()
	submit()
	if seqAfter, _ := env.State().AuditLog().Head(); seqAfter != seqBefore {
		t.Errorf("the second submission replaced the new key too: %v", servertest.SelectorsByStage(env.GetDomainWithKeys(d)))
	}
}

// Every page must ask for confirmation of a change to ten or more domains, and state their number.
// Confirming ten domains does not confirm eleven.
func TestConsoleConfirmsBulkChanges(t *testing.T) {
	env := newTestEnv(t)
	for i := range 10 {
		env.AddDomain("acme", fmt.Sprintf("c%d.example", i), api.ModeCNAME)
	}
	b := newBrowser(env)
	b.signIn(env.TokensByScope["admin"])
	wantConfirmation := func(p htmlPage, path string, values url.Values, want string) htmlPage {
		t.Helper()
		seqBefore, _ := env.State().AuditLog().Head()
		p = b.submitForm(p, path, values)
		if seqAfter, _ := env.State().AuditLog().Head(); seqAfter != seqBefore || !strings.Contains(p.mainText, want) {
			t.Fatalf("submit %s made %d changes, want none and a prompt with %q: %s", path, seqAfter-seqBefore, want, p.mainText)
		}
		return p
	}
	numDomains := 10
	for _, c := range []struct {
		path     string
		values   url.Values
		wantText string
	}{
		{"/tenants/acme/suspend", nil, "Its mail is no longer signed"},
		{"/tenants/acme/resume", nil, "can send again"},
		{"/new/rotation", url.Values{"all": {"yes"}, "reason": {"an exercise"}}, "The rotation has started"},
	} {
		p := wantConfirmation(b.open("GET", c.path, nil), c.path, c.values, fmt.Sprintf("%d domains of 1 tenant", numDomains))
		if c.path == "/new/rotation" {
			env.AddDomain("acme", "one-more.example", api.ModeCNAME)
			numDomains++
			p = wantConfirmation(p, c.path, nil, "11 domains of 1 tenant")
		}
		p = b.submitForm(p, c.path, nil)
		if !strings.Contains(p.mainText, c.wantText) {
			t.Errorf("confirm %s = %d, want text %q: %s", c.path, p.status, c.wantText, p.mainText)
		}
	}
}
