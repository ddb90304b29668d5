//go:build integration

package e2e

import (
	"crypto/sha256"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/chromedp/cdproto/emulation"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/internal/web/console"
	"authd/internal/web/webui"
	"authd/state/health"
)

// A simulatedConsole serves the console of a node whose data and clock the test controls.
type simulatedConsole struct {
	*testing.T
	origin string

	mu        sync.Mutex // guards the fields below, because an open page sends requests at any time
	env       *servertest.Env
	isOffline bool
}

func newSimulatedConsole(t *testing.T) *simulatedConsole {
	c := &simulatedConsole{T: t, env: servertest.New(t)}
	logger := slog.New(slog.NewTextHandler(t.Output(), nil))
	site, err := console.New(console.Config{
		Config: webui.Config{
			APITransport: c.env.Handler.InProcessTransport,
			Appearance:   c.env.Handler.Appearance,
			Logger:       logger,
			Catalog:      c.env.Handler.Catalog(),
			Now:          func() time.Time { return c.env.Now },
		},
		DeriveKey:    func(purpose string) ([32]byte, error) { return sha256.Sum256([]byte(purpose)), nil },
		SessionEnded: c.env.Handler.SessionEnded,
		EndSession:   c.env.Handler.EndSession,
	})
	if err != nil {
		t.Fatal(err)
	}
	pages, err := webui.NewHandler(logger, site)
	if err != nil {
		t.Fatal(err)
	}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		c.mu.Lock()
		defer c.mu.Unlock()
		if c.isOffline {
			panic(http.ErrAbortHandler)
		}
		pages.ServeHTTP(w, r)
	}))
	t.Cleanup(server.Close)
	c.origin = server.URL
	return c
}

func (c *simulatedConsole) do(f func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f()
}

// open signs in, and opens path. The browser is in a time zone other than the node's.
func (c *simulatedConsole) open(b *chromium, path string) *browserPage {
	c.Helper()
	p := b.newPage(c.T, c.origin)
	callCDP(p, emulation.SetTimezoneOverride, emulation.SetTimezoneOverrideParams{TimezoneID: "Asia/Tokyo"})
	p.navigate(path)
	p.fillField("Access token", c.env.Tokens["admin"])
	p.waitForNavigation(p.pressEnter)
	return p
}

func TestConsoleOfSimulatedNodeInBrowser(t *testing.T) {
	markLongParallel(t)
	b := startChromium(t)
	t.Run("live pages", func(t *testing.T) { newSimulatedConsole(t).compareLivePages(b) })
	t.Run("many tenants", func(t *testing.T) { newSimulatedConsole(t).searchManyTenants(b) })
	t.Run("focused control", func(t *testing.T) { newSimulatedConsole(t).keepFocusedControl(b) })
	t.Run("revoked token", func(t *testing.T) { newSimulatedConsole(t).revokeOnlyToken(b) })
	t.Run("finished emergency", func(t *testing.T) { newSimulatedConsole(t).repairAfterEmergency(b) })
	t.Run("long words", func(t *testing.T) { newSimulatedConsole(t).showLongWords(b) })
	t.Run("restart", func(t *testing.T) { newSimulatedConsole(t).restartNode(b) })
}

// compareLivePages compares each kind of live page with a fresh one, throughout a domain's life.
func (c *simulatedConsole) compareLivePages(b *chromium) {
	env := c.env
	env.SetDNSVerification(true)
	d := env.AddDomain("acme", "boots.example", api.ModeCNAME)
	env.ObserveAllRecords(env.AddDomain("globex", "other.example", api.ModeCNAME).Name, "globex")
	env.RunKeyJobs()
	rotation := servertest.Decode[api.Rotation](c, env.MustDo(http.StatusAccepted, "POST", "/v1/rotations/emergency",
		`{"tenant":"globex","reason":"theft"}`))
	domainPath := "/domains/" + d.ID
	live := map[string]*browserPage{}
	for _, path := range []string{
		"/", domainPath, fmt.Sprintf("%s?checked=%d", domainPath, env.Now.Unix()), "/mail-check?from=boots.example",
		"/mail-check?from=later.example", "/rotations", "/rotations/" + rotation.ID, "/cluster",
	} {
		live[path] = c.open(b, path)
		if !evalJS[bool](live[path], `Boolean(document.body.dataset.refresh)`) {
			c.Fatalf("%s has no live updates:\n%s", path, live[path].visibleText())
		}
	}
	fresh := c.open(b, "/")
	send := func(status int, method, path, body string) func() {
		return func() { env.MustDo(status, method, path, body) }
	}
	for _, step := range []struct {
		name   string
		change func()
	}{
		{"the verification", func() { env.ObserveAllRecords(d.Name, "acme") }},
		{"another domain", func() { env.AddDomain("acme", "later.example", api.ModeDelegated) }},
		{"a new name", send(http.StatusOK, "PATCH", "/v1/tenants/acme", `{"name":"Boots"}`)},
		{"a rotation", send(http.StatusAccepted, "POST", "/v1/rotations", `{"tenant":"acme"}`)},
		{"a broken record", func() { env.ObserveRecords(d, health.Bad, health.Bad) }},
		{"a suspension", send(http.StatusOK, "PATCH", "/v1/tenants/acme", `{"suspended":true}`)},
		{"the deletion", send(http.StatusOK, "DELETE", "/v1"+domainPath, "")},
	} {
		c.do(func() {
			step.change()
			env.AdvanceTime(time.Hour) // all steps together must not outlast the session
			env.RunKeyJobs()
			env.FinishSweeps()
		})
		for path, p := range live {
			evalJS[bool](p, `refresh().then(() => true)`)
			fresh.navigate(path)
			if got, want := evalJS[string](p, pageContentJS), evalJS[string](fresh, pageContentJS); got != want {
				c.Fatalf("after %s, the open page %s is\n%s\n\nbut a fresh one is\n%s", step.name, path, got, want)
			}
		}
	}
	live[domainPath].waitForText("deleting", "Boots")
	for _, p := range live {
		p.checkRecordedDefects()
	}
	unknown := c.open(b, "/mail-check?from=j@nowhere.example")
	unknown.waitForText("No tenant has a domain")
	unknown.checkDefects()
}

func (c *simulatedConsole) searchManyTenants(b *chromium) {
	c.env.AddNumberedTenants(51_000)
	p := c.open(b, "/tenants")
	for _, id := range []string{"9999", "9"} { // the last in order, and a part of thousands of others
		p.fillField("Search for a domain or tenant, or check mail from an address", id)
		p.waitForNavigation(p.pressEnter)
		if !evalJS[bool](p, fmt.Sprintf(`Boolean(document.querySelector('main a[href="/tenants/%s"]'))`, id)) {
			c.Errorf("the search for %s misses that tenant:\n%s", id, p.visibleText())
		}
		p.navigate("/tenants")
	}
}

// restartNode checks that the end of the notice does not wait for the next live update.
func (c *simulatedConsole) restartNode(b *chromium) {
	p := c.open(b, "/rotations")
	c.do(func() { c.isOffline = true })
	evalJS[bool](p, `document.body.dataset.refresh = "86400", refresh().then(() => true)`)
	p.waitForText("Contact with this node is lost")
	c.do(func() {
		c.env.AddSigningDomain("boots.example", api.ModeCNAME)
		c.env.MustDo(http.StatusAccepted, "POST", "/v1/rotations", `{"all":true,"reason":"Started meanwhile"}`)
		c.isOffline = false
	})
	p.waitForJS("the end of the notice", `contactNotice.hidden`)
	p.waitForText("Started meanwhile")
}

// keepFocusedControl repairs domains while the operator is about to add a setup link for one.
func (c *simulatedConsole) keepFocusedControl(b *chromium) {
	var domains []api.Domain
	for _, name := range []string{"a.example", "b.example", "c.example", "d.example"} {
		domains = append(domains, c.env.AddDomain("acme", name, api.ModeCNAME))
	}
	c.env.SetDNSVerification(true)
	for _, d := range domains {
		c.env.ObserveRecords(d, health.Good, health.Good, health.Bad)
	}
	c.env.ObserveRecords(domains[3], health.Bad, health.Bad, health.Bad)
	p := c.open(b, "/")
	p.checkDefects()
	repair := func(d api.Domain) {
		c.do(func() { c.env.ObserveAllRecords(d.Name, "acme") })
		evalJS[bool](p, `refresh().then(() => true)`)
	}
	focusJS := `document.querySelector('form[action*="` + domains[1].ID + `"] button').focus(), true`
	const focusedActionJS = `document.activeElement.form?.getAttribute("action") ?? ""`
	evalJS[bool](p, focusJS)
	repair(domains[0])
	p.waitForNavigation(p.pressEnter)
	p.waitForText("Send this link", "b.example")

	p.navigate("/")
	evalJS[bool](p, focusJS)
	evalJS[bool](p, `document.querySelectorAll(".todo li").forEach(li => li.id = ""), true`)
	evalJS[bool](p, `fetchPage("GET", "/").then(page => {
		page.querySelectorAll(".todo li").forEach(li => li.id = "");
		page.querySelector(".todo li").remove();
		applyUpdate(page);
		return true;
	})`)
	if action := evalJS[string](p, focusedActionJS); action != "" {
		c.Errorf("in a list without IDs, the focus has moved to %s", action)
	}

	p.navigate("/domains/" + domains[2].ID)
	numSubmitted := evalJS[int](p, `(async () => {
		let count = 0;
		const form = document.querySelector('form[action$="setup-link"]'), button = form.querySelector("button");
		const submitted = new Promise((resolve) => form.submit = () => { count++; resolve(); });
		button.click();
		button.click();
		await submitted;
		button.click();
		await fetchPage("GET", "/session");
		await fetchPage("GET", "/session");
		return count;
	})()`)
	if numSubmitted != 1 {
		c.Errorf("three clicks sent the form %d times, want once", numSubmitted)
	}
}

func (c *simulatedConsole) revokeOnlyToken(b *chromium) {
	const token = "00000000000000a1"
	c.env.AddDelegatedDomain("acme", "send.boots.example")
	c.env.AddMailServer(c.env.Now, token)
	overview, check := c.open(b, "/"), c.open(b, "/mail-check?from=send.boots.example")
	if text := overview.visibleText() + check.visibleText(); strings.Contains(strings.ToLower(text), "act now") {
		c.Fatalf("the pages are alarmed while the mail server works:\n%s", text)
	}
	c.do(func() { c.env.MustDo(http.StatusNoContent, "DELETE", "/v1/tokens/"+token, "") })
	for p, text := range map[*browserPage]string{overview: "Act now", check: "The operator must act now"} {
		evalJS[bool](p, `refresh().then(() => true)`)
		p.waitForText(text, "no mail is signed")
		p.checkRecordedDefects()
	}
}

// repairAfterEmergency keeps the page of an emergency open that has left a domain without a key.
func (c *simulatedConsole) repairAfterEmergency(b *chromium) {
	env := c.env
	d := env.AddDomain("acme", "boots.example", api.ModeCNAME)
	env.SetDNSVerification(true)
	env.ObserveRecords(d, health.Bad, health.Bad, health.Bad)
	r := servertest.Decode[api.Rotation](c, env.MustDo(http.StatusAccepted, "POST", "/v1/rotations/emergency",
		`{"all":true,"stop_signing":true,"reason":"theft"}`))
	wait := func() {
		for range 3 {
			env.AdvanceTime(time.Hour)
			env.FinishSweeps()
			env.RunKeyJobs()
		}
	}
	wait()
	p := c.open(b, "/rotations/"+r.ID)
	p.waitForText("Mail has stopped")
	if env.GetRotation(r.ID).FinishedAt == nil || !evalJS[bool](p, `Boolean(document.body.dataset.refresh)`) {
		c.Fatalf("want a finished emergency with live updates:\n%s", p.visibleText())
	}
	c.do(func() {
		env.ObserveAllRecords(d.Name, "acme")
		wait()
	})
	evalJS[bool](p, `refresh().then(() => true)`)
	if text := p.visibleText(); strings.Contains(text, "Mail has stopped") {
		c.Errorf("after the repair, the page says:\n%s", text)
	}
}

func (c *simulatedConsole) showLongWords(b *chromium) {
	word := strings.Repeat("W", 60)
	name := strings.ToLower(word + "." + word + ".example")
	c.env.AddTenants(name[:48])
	d := c.env.AddDomain(name[:48], name, api.ModeCNAME)
	c.env.MustDo(http.StatusOK, "PATCH", "/v1/tenants/"+d.Tenant, `{"name":"`+word+`"}`)
	r := servertest.Decode[api.Rotation](c, c.env.MustDo(http.StatusAccepted, "POST", "/v1/rotations",
		`{"domains":["`+name+`"],"reason":"`+strings.Repeat(word, 4)+`"}`))
	p := c.open(b, "/")
	for _, width := range []int64{phoneViewportWidth, 1024} {
		p.setViewport(width, false)
		for _, path := range []string{
			"/", "/domains", "/domains/" + d.ID, "/tenants", "/tenants/" + d.Tenant, "/rotations", "/rotations/" + r.ID,
			"/audit", "/mail-check?from=" + name, "/search?q=" + word + word, "/search?q=www",
		} {
			p.navigate(path)
			if got := evalJS[int64](p, `document.documentElement.scrollWidth`); got > width {
				c.Errorf("%s is %d px wide in a window of %d", path, got, width)
			}
		}
	}
}
