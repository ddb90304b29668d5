package console

import (
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"time"

	"golang.org/x/net/html"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/internal/web/webui/webuitest"
	"authd/state"
	"authd/state/accounts"
	"authd/state/health"
)

func newStaffBrowser(env *testEnv) *browser {
	b := newBrowser(env)
	b.signIn(env.Tokens["staff"])
	return b
}

// wantText opens a page, and checks that it has all texts.
func (b *browser) wantText(path string, texts ...string) htmlPage {
	b.Helper()
	p := b.open("GET", path, nil)
	for _, text := range texts {
		if !strings.Contains(p.mainText, text) {
			b.Errorf("%s does not contain %q: %s", path, text, p.mainText)
		}
	}
	return p
}

func TestAddressGetsAnswerOfSenderRequest(t *testing.T) {
	env := newTestEnv(t)
	env.AddSigningDomain("send.shop.example", api.ModeDelegated)
	env.AddSigningDomain("shared.example", api.ModeCNAME)
	env.SetDNSVerification(true)
	env.ObserveAllRecords("send.shop.example", "acme")
	env.ObserveAllRecords("shared.example", "acme")
	env.AdvanceTime(2 * time.Hour)
	env.RunKeyJobs()
	env.AddDomain("globex", "shared.example", api.ModeCNAME)
	env.AddDomain("globex", "myshop.example", api.ModeCNAME)
	b := newStaffBrowser(env)
	labels := map[api.SendAction]string{api.ActionSend: "Can be sent", api.ActionDefer: "Deferred"}
	for from, tenants := range map[string][]string{
		"send.shop.example":      {"acme"},
		"news.shop.example":      {"acme"},
		"shop.example":           {"acme"},
		"a.b.send.shop.example":  {"acme"},
		"shared.example":         {"acme", "globex"},
		"unknown.myshop.example": {"globex"},
	} {
		for _, form := range []string{"hello@%s", "hello@%s,", "Doe, Jane <j@%s>"} {
			var want []string
			for _, tenant := range tenants {
				s := env.GetSender("app", tenant, from)
				want = append(want, "Tenant "+tenant+" "+labels[s.Action])
				if s.Problem != nil {
					want = append(want, s.Problem.Summary(), "Who must act")
				}
			}
			p := b.wantText("/search?q="+url.QueryEscape(fmt.Sprintf(form, from)), want...)
			if got := strings.Count(p.mainText, "answer that your application gets"); got != len(tenants) {
				t.Errorf("%s has %d answers, want %d", p.path, got, len(tenants))
			}
		}
	}
	b.wantText("/search?q=hello@shared.example", "depends on the tenant")
}

func TestSearchOpensOnlyNamedDomain(t *testing.T) {
	env := newTestEnv(t)
	d := servertest.Decode[api.AddDomainResult](env, env.MustDo(http.StatusCreated, "POST", "/v1/domains",
		`{"tenant":"acme","from":"lunar-wines.example","mode":"delegated"}`)).Domain
	idn := env.AddDomain("acme", "bücher.example", api.ModeCNAME)
	b := newStaffBrowser(env)
	for text, id := range map[string]string{
		d.ID: d.ID, d.Name: d.ID, "Lunar-Wines.example.": d.ID, "Bücher.example": idn.ID, idn.Name: idn.ID,
	} {
		if p := b.open("GET", "/search?q="+url.QueryEscape(text), nil); p.path != "/domains/"+id {
			t.Errorf("the search for %s ends at %s, want the domain %s", text, p.path, id)
		}
	}
	for _, text := range []string{"wines.example", "lunar-wi", "news.lunar-wines.example"} {
		b.wantText("/search?q="+text, "Results for", d.Name)
	}
}

func TestDomainPagePromisesNothingBeforeSecondCheck(t *testing.T) {
	env := newTestEnv(t)
	d := env.AddSigningDomain("shop.example", api.ModeCNAME)
	env.SetDNSVerification(true)
	env.ObserveAllRecords(d.Name, "acme")
	env.AdvanceTime(2 * time.Hour)
	env.RunKeyJobs()
	b := newStaffBrowser(env)
	b.wantText("/domains/"+d.ID, "Mail can be sent.")

	stored := env.StoredDomain(d.ID)
	check := health.Check{Findings: []health.Finding{{Subject: health.Servers, Result: health.Good}}}
	for _, r := range env.State().CheckedRecords(stored) {
		missing := health.Advice{Code: health.CodeRecordMissing}
		check.Findings = append(check.Findings, health.Finding{Subject: r.Subject, Result: health.Bad, Advice: missing})
	}
	env.MustApply(state.NewDNSCheck(stored, check))
	if s := env.GetSender("app", "acme", d.Name); s.Action != api.ActionSend {
		t.Fatalf("before the second check, the sender request says %s", s.Action)
	}
	if p := b.wantText("/domains/"+d.ID, "awaits its second check"); strings.Contains(p.mainText, "Mail can be sent") {
		t.Errorf("the page promises mail: %s", p.mainText)
	}
}

func TestPagesNamePersonWhoseTokenIsGone(t *testing.T) {
	env := newTestEnv(t)
	d := env.AddSigningDomain("shop.example", api.ModeCNAME)
	staff := env.Tokens["staff"]
	env.AddToken(accounts.AccessToken{Role: "admin", Note: "Ada Lovelace"})
	ada := servertest.Decode[api.Token](env, env.MustDo(http.StatusOK, "GET", "/v1/tokens/self", "")).ID
	r := servertest.Decode[api.Rotation](env,
		env.MustDo(http.StatusAccepted, "POST", "/v1/rotations", `{"domains":["shop.example"]}`))
	env.AddToken(accounts.AccessToken{Role: "admin", Note: "Grace Hopper", ExpiresAt: env.Now.Unix() + 60})
	env.MustDo(http.StatusNoContent, "DELETE", "/v1/tokens/"+ada, "")
	env.AdvanceTime(time.Hour)
	b := newBrowser(env)
	b.signIn(staff)
	b.wantText("/audit?actor="+ada, "Actor: Ada Lovelace")
	b.wantText("/audit?type=rotation.*", "Ada Lovelace")
	b.wantText("/audit?type=token.*&manual=1", "Grace Hopper")
	b.wantText("/domains/"+d.ID, "Ada Lovelace")
	b.wantText("/domains/"+d.ID+"/history", "Ada Lovelace")
	b.wantText("/rotations/"+r.ID, "Ada Lovelace")
}

func TestLoginPageSaysWhySessionEnded(t *testing.T) {
	env := newTestEnv(t)
	b := newBrowser(env)
	start := b.signIn(env.AddToken(accounts.AccessToken{Role: "staff", ExpiresAt: env.Now.Unix() + 60}))
	env.AdvanceTime(time.Hour)
	for range 2 { // as two tabs would
		b.wantText("/session", "its access token has expired")
	}
	b.submitForm(b.signIn(env.Tokens["admin"]), "/logout", nil)
	if p := b.wantText(start.path, "Sign in"); strings.Contains(p.mainText, "cookie") {
		t.Errorf("going back to %s after a logout blames cookies: %s", start.path, p.mainText)
	}
	b.wantText("/?signed_in=1", "did not store the session cookie")
}

func TestSuspendedDomainsAreOperatorsMatter(t *testing.T) {
	env := newTestEnv(t)
	env.SetDNSVerification(true)
	pending := env.AddDomain("acme", "pending.example", api.ModeCNAME)
	broken := env.AddDomain("acme", "broken.example", api.ModeCNAME)
	env.ObserveRecords(broken, health.Good, health.Good, health.Bad)
	env.MustDo(http.StatusOK, "PATCH", "/v1/tenants/acme", `{"suspended":true}`)
	env.FinishSweeps()
	b := newStaffBrowser(env)
	b.wantText("/domains?status=needs_operator", pending.Name, broken.Name)
	b.wantText("/domains?status=needs_customer", "No domains found")
	for _, d := range []api.Domain{pending, broken} {
		b.wantText("/domains/"+d.ID, "Needs operator")
		for _, path := range []string{"/", "/domains/" + d.ID, "/search?q=a@" + d.Name} {
			if p := b.open("GET", path, nil); strings.Contains(p.source, "/setup-link") {
				t.Errorf("%s offers a setup link: %s", path, p.mainText)
			}
		}
	}
	env.MustDo(http.StatusOK, "PATCH", "/v1/tenants/acme", `{"suspended":false}`)
	env.FinishSweeps()
	b.wantText("/domains/"+broken.ID, "Needs customer", "Add a setup link")
}

func TestAlertLeadsToAffectedDomains(t *testing.T) {
	env := newTestEnv(t)
	for i := range 10 {
		env.AddDomain("acme", fmt.Sprintf("shop%d.example", i), api.ModeCNAME)
	}
	env.AddDomain("globex", "bystander.example", api.ModeCNAME)
	env.MustDo(http.StatusOK, "PATCH", "/v1/tenants/acme", `{"suspended":true}`)
	env.FinishSweeps()
	b := newStaffBrowser(env)
	for _, a := range b.open("GET", "/", nil).elements("a") {
		if textContent(a) == "View: "+api.SubjectSuspendedTenants {
			if p := b.wantText(webuitest.Attr(a, "href"), "shop0.example", "shop9.example"); strings.Contains(p.mainText, "bystander") {
				t.Errorf("%s lists another tenant's domain: %s", p.path, p.mainText)
			}
			return
		}
	}
	t.Error("the overview has no alert about the suspension")
}

func TestTheftAlertLeadsToEmergency(t *testing.T) {
	env := newTestEnv(t)
	b := newStaffBrowser(env)
	for _, name := range []string{"first.example", "second.example"} {
		env.SetDNSVerification(false) // so that each gets a key
		env.AddSigningDomain(name, api.ModeCNAME)
	}
	env.MustDo(http.StatusAccepted, "POST", "/v1/rotations", `{"all":true}`)
	for _, name := range []string{"first.example", "second.example"} {
		r := servertest.Decode[api.Rotation](env, env.MustDo(http.StatusAccepted, "POST", "/v1/rotations/emergency",
			`{"domains":["`+name+`"],"reason":"theft"}`))
		env.RunKeyJobs()
		want := "/rotations/" + r.ID
		if name == "second.example" {
			want = "/rotations"
		}
		for _, path := range []string{"/", "/cluster"} {
			got := ""
			for _, li := range b.open("GET", path, nil).elements("li") {
				links := webuitest.FindAll(li, func(n *html.Node) bool { return n.Data == "a" })
				if strings.Contains(textContent(li), "may still accept stolen keys") && len(links) > 0 {
					got = webuitest.Attr(links[0], "href")
				}
			}
			if got != want {
				t.Errorf("after the theft at %s, the alert on %s leads to %q, want %s", name, path, got, want)
			}
		}
	}
}

func TestReloadAddsNoSecondSetupLink(t *testing.T) {
	env := newTestEnv(t)
	d := env.AddDomain("acme", "shop.example", api.ModeCNAME)
	b := newStaffBrowser(env)
	first := b.submitForm(b.open("GET", "/domains/"+d.ID, nil), "/domains/"+d.ID+"/setup-link", nil)
	before := env.EncodedState()
	env.SetTime(env.Now.Add(time.Minute))
	b.wantText(first.path, "Send this link", first.mainText)
	if string(env.EncodedState()) != string(before) {
		t.Error("the reload changed the state")
	}
	b.wantText(first.path[:len(first.path)-5], "Add a setup link") // a damaged URL leads to the domain
	if p := newBrowser(env).open("GET", first.path, nil); strings.Contains(p.source, "/s/") {
		t.Errorf("the page shows the link without a session: %s", p.mainText)
	}
}

func TestPagesShowInternationalNamesInBothForms(t *testing.T) {
	env := newTestEnv(t)
	d := env.AddSigningDomain("bücher.example", api.ModeCNAME)
	b := newStaffBrowser(env)
	for _, path := range []string{"/domains", "/domains/" + d.ID, "/domains/" + d.ID + "/history", "/tenants/acme",
		"/audit", "/search?q=büch", "/mail-check?from=" + d.Name} {
		b.wantText(path, "bücher.example", "xn--bcher-kva.example")
	}
}

func TestProblemsShowInternationalNames(t *testing.T) {
	env := newTestEnv(t)
	env.SetDNSVerification(true)
	d := env.AddDomain("acme", "bücher.example", api.ModeDelegated)
	b := newStaffBrowser(env)
	for _, path := range []string{"/domains", "/domains/" + d.ID} {
		b.wantText(path, "send.xn--bcher-kva.example (send.bücher.example): ")
	}
}
