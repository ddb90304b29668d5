//go:build integration

package e2e

import (
	"errors"
	"net/url"
	"strings"
	"syscall"
	"testing"

	"github.com/chromedp/chromedp"

	"authd/api"
)

// testAddressAnswer enters an address that a ready domain of the same customer does not cover.
func (env *browserEnv) testAddressAnswer(t *testing.T) {
	sender, err := env.admin.GetSender(t.Context(), "acme", "news.acme.example")
	if err != nil || sender.Problem == nil {
		t.Fatalf("the sender request = %+v, %v; want a problem", sender, err)
	}
	p := env.signIn(t, 1, env.Token)
	p.fillField("Search for a domain or tenant, or check mail from an address", "hello@news.acme.example")
	p.pressEnter()
	p.waitForText("Mail from hello@news.acme.example "+sender.Action.Summary(), sender.Problem.Summary(), "Operator")
	p.checkDefects()
	claim := api.NewDomain{Tenant: "globex", FromAddress: "exchanged.example"}
	if _, err := env.admin.AddDomain(t.Context(), claim); err != nil {
		t.Fatal(err)
	}
	p.navigate("/search?q=" + url.QueryEscape("Doe, Jane <j@exchanged.example>"))
	p.waitForText("Tenant globex", "Tenant initech", "Deferred")
	p.checkDefects()
}

// testRotationCounts rotates a domain that can switch, one that cannot, and a pending one.
func (env *browserEnv) testRotationCounts(t *testing.T) {
	stuck, err := env.admin.AddDomain(t.Context(), api.NewDomain{Tenant: "initech", FromAddress: "shop.initech.example"})
	if err != nil {
		t.Fatal(err)
	}
	editRecord := func(action string, r api.Record) {
		env.postToPanel(t, action, r.Type, strings.TrimSuffix(r.Name, ".initech.example"), r.Value)
	}
	editRecord("add", stuck.Records[0])
	editRecord("add", stuck.Records[1]) // a new domain needs two
	env.waitFor("a domain that signs", func() error {
		if d, _ := env.admin.GetDomain(t.Context(), stuck.ID); d.CanSend {
			return nil
		}
		_, err := env.admin.VerifyDomain(t.Context(), stuck.ID)
		return errors.Join(errors.New("it cannot send"), err)
	})
	editRecord("delete", stuck.Records[1])
	pending, err := env.admin.AddDomain(t.Context(), api.NewDomain{Tenant: "initech", FromAddress: "unused.example"})
	if err != nil {
		t.Fatal(err)
	}
	selection := api.Selection{Domains: []string{"send.mailer.example", stuck.ID, pending.ID}}
	r, err := env.admin.StartRotation(t.Context(), api.StartRotationRequest{Selection: selection})
	if err != nil {
		t.Fatal(err)
	}
	p := env.signIn(t, 1, env.Token)
	p.navigate("/rotations/" + r.ID)
	p.waitForText("1 of 2 domains switched", "1 domain could not switch", stuck.Name, "skipped 1 more domain")
	p.checkDefects()
}

// testInternationalName finds a domain by a part of its name, as people write it.
func (env *browserEnv) testInternationalName(t *testing.T) {
	if _, err := env.admin.AddDomain(t.Context(), api.NewDomain{Tenant: "acme", FromAddress: "bücher.example"}); err != nil {
		t.Fatal(err)
	}
	p := env.signIn(t, 1, env.Token)
	p.navigate("/search?q=" + url.QueryEscape("büch"))
	p.waitForText("bücher.example", "xn--bcher-kva.example")
	p.checkDefects()
}

// goBack presses the browser's Back button.
func (p *browserPage) goBack() {
	p.Helper()
	evalJS[bool](p, `setTimeout(() => history.back()), true`)
}

// testBackButton goes back to the result of a DNS check, to a new setup link, and to the first page after a logout.
func (env *browserEnv) testBackButton(t *testing.T) {
	p := env.signIn(t, 1, env.Token)
	p.navigate("/domains/send.acme.example")
	p.waitForNavigation(func() { p.click("Check DNS now") })
	p.waitForNavigation(func() { p.click("All changes") })
	p.goBack()
	p.waitForText("Check DNS now", "In the customer’s DNS")
	p.click("Add a setup link")
	p.waitForText("Send this link to the customer")
	link := evalJS[string](p, `document.querySelector(".secret code").textContent`)
	p.click("Open setup page")
	p.waitForJS("the setup page", `location.pathname.startsWith("/s/") && document.readyState === "complete"`)
	p.goBack()
	p.waitForText("Send this link to the customer", link)

	p = env.signIn(t, 1, env.Token)
	p.click("Sign out")
	p.waitForText("Access token")
	evalJS[bool](p, `window.old = true`)
	p.goBack()
	p.waitForJS("the login page", `!window.old && location.pathname === "/login" && document.readyState === "complete"`)
	if text := p.visibleText(); strings.Contains(text, "cookie") {
		t.Errorf("after a logout, Back blames cookies:\n%s", text)
	}
}

// newTab opens a tab that shares the cookies of p.
func (p *browserPage) newTab() *browserPage {
	p.Helper()
	ctx, closeTab := chromedp.NewContext(p.ctx)
	p.Cleanup(closeTab)
	if err := chromedp.Do(ctx); err != nil {
		p.Fatal(err)
	}
	return &browserPage{T: p.T, ctx: ctx, origin: p.origin}
}

// testSignOutInOlderTab signs out in a tab that was opened in an earlier session.
func (env *browserEnv) testSignOutInOlderTab(t *testing.T) {
	older := env.signIn(t, 1, env.Token)
	older.disableScripts() // or the tab might notice the end of its session, and leave
	older.navigate("/tenants")
	newer := older.newTab()
	newer.navigate("/")
	newer.waitForNavigation(func() { newer.click("Sign out") })
	newer.fillField("Access token", env.Token)
	newer.click("Sign in")
	newer.waitForText("Sign out")

	older.click("Sign out")
	older.waitForText("Access token")
	older.navigate("/tenants")
	if text := older.visibleText(); !strings.Contains(text, "Access token") {
		t.Errorf("after the sign-out, /tenants shows:\n%s", text)
	}
}

// testEndedSession ends the sessions of open pages, with and without live updates.
func (env *browserEnv) testEndedSession(t *testing.T) {
	created, err := env.admin.AddToken(t.Context(), api.AddTokenRequest{Role: "staff", Note: "Ada"})
	if err != nil {
		t.Fatal(err)
	}
	revoked := env.signIn(t, 1, string(created.Secret))
	revoked.navigate("/cluster")
	signedOut := env.signIn(t, 2, env.Token)
	signedOut.navigate("/tenants")

	if err := env.admin.RevokeToken(t.Context(), created.Details.ID); err != nil {
		t.Fatal(err)
	}
	otherTab := signedOut.newTab()
	otherTab.navigate("/")
	otherTab.click("Sign out")

	revoked.waitForText("Sign in again", "was revoked")
	signedOut.waitForText("Sign in again", "you signed out")
	signedOut.checkDefects()
	signedOut.fillField("Access token", env.Token)
	signedOut.click("Sign in")
	signedOut.waitForJS("the page that was open", `location.pathname === "/tenants"`)
}

// testLostNode kills the node that serves open pages, with and without live updates.
func (env *browserEnv) testLostNode(t *testing.T) {
	const node, notice = 3, "Contact with this node is lost"
	var pages []*browserPage
	for _, path := range []string{"/domains/send.acme.example", "/", "/tenants"} {
		p := env.signIn(t, node, env.Token)
		p.navigate(path)
		if text := p.visibleText(); strings.Contains(text, notice) {
			t.Errorf("%s has the notice while its node runs:\n%s", path, text)
		}
		pages = append(pages, p)
	}
	pid := env.nodePID(node)
	if err := syscall.Kill(pid, syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	env.waitForExit(pid)
	pages[0].click("Check DNS now")
	for _, p := range pages {
		p.waitForText(notice)
		p.waitForJS("the time of the last answer", `/\d\d:\d\d:\d\d/.test(contactNotice.innerText)`)
	}
	pages[0].waitForText("In the customer’s DNS", ".ns1.")
	pages[1].checkDefects()

	env.startNode(node)
	for _, p := range pages {
		p.waitForJS("the end of the notice", `contactNotice.hidden`)
	}
}
