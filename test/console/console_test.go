package console

import (
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/net/html"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/internal/testenv"
	"authd/internal/web/console"
	"authd/internal/web/setuppage"
	"authd/internal/web/webui"
	"authd/internal/web/webui/webuitest"
	"authd/state/accounts"
	"authd/state/health"
)

// A browser simulates a user of the console of a test environment. It keeps cookies and follows
// redirects.
type browser struct {
	*testEnv
	handler    http.Handler
	cookies    map[string]*http.Cookie
	remoteAddr string
}

func newBrowser(env *testEnv) *browser { return newBrowserWithConfig(env, func(*console.Config) {}) }

func newBrowserWithConfig(env *testEnv, configure func(*console.Config)) *browser {
	env.Helper()
	config := console.Config{
		Config: webui.Config{
			APITransport: env.Handler.InProcessTransport,
			Appearance:   env.Handler.Appearance,
			Logger:       slog.New(slog.NewTextHandler(env.LogBuffer, nil)),
			Now:          func() time.Time { return env.Now },
			Catalog:      env.Handler.Catalog(),
		},
		SessionEnded: env.Handler.SessionEnded, EndSession: env.Handler.EndSession,
		DeriveKey: func(purpose string) (key [32]byte, err error) {
			copy(key[:], purpose)
			return key, nil
		},
		RedeemLoginCode: func(code string) (string, bool) { return env.Tokens["admin"], code == "once" },
	}
	configure(&config)
	site, err := console.New(config)
	if err != nil {
		env.Fatal(err)
	}
	setup, err := setuppage.New(config.Config)
	if err != nil {
		env.Fatal(err)
	}
	handler, err := webui.NewHandler(config.Logger, setup, site)
	if err != nil {
		env.Fatal(err)
	}
	return &browser{testEnv: env, handler: handler, cookies: map[string]*http.Cookie{}, remoteAddr: "192.0.2.7:1234"}
}

// An htmlPage is a parsed response, after redirects have been followed.
type htmlPage struct {
	status   int
	path     string
	root     *html.Node
	mainText string // the text of the main element
	source   string
}

// newRequest returns the request that the browser would send from a page of the console.
func (b *browser) newRequest(method, path string, form url.Values) *http.Request {
	r := httptest.NewRequest(method, "https://console.example"+path, strings.NewReader(form.Encode()))
	r.RemoteAddr = b.remoteAddr
	if method == "POST" {
		r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
		r.Header.Set("Sec-Fetch-Site", "same-origin")
	}
	for _, c := range b.cookies {
		r.AddCookie(c)
	}
	return r
}

// open requests a page or posts a form, and follows redirects.
func (b *browser) open(method, path string, form url.Values) htmlPage {
	b.Helper()
	for range 5 {
		w := httptest.NewRecorder()
		b.handler.ServeHTTP(w, b.newRequest(method, path, form))
		for _, c := range w.Result().Cookies() {
			b.cookies[c.Name] = c
			if c.MaxAge < 0 {
				delete(b.cookies, c.Name)
			}
		}
		// A browser could not go back to any other response, so every test of the console checks this.
		if method == "POST" && !strings.HasPrefix(path, "/s/") && w.Code != http.StatusSeeOther {
			b.Errorf("POST %s = %d, want a redirect", path, w.Code)
		}
		if w.Code == http.StatusSeeOther {
			method = "GET"
			path = w.Header().Get("Location")
			form = nil
			continue
		}
		return b.parsePage(w, path)
	}
	b.Fatalf("too many redirects at %s", path)
	return htmlPage{}
}

// getStatus requests a page without following redirects or parsing it. It is for measuring the cost
// of a page.
func (b *browser) getStatus(path string) (status int) {
	w := httptest.NewRecorder()
	b.handler.ServeHTTP(w, b.newRequest("GET", path, nil))
	return w.Code
}

func (b *browser) parsePage(w *httptest.ResponseRecorder, path string) htmlPage {
	b.Helper()
	root, err := html.Parse(strings.NewReader(w.Body.String()))
	if err != nil {
		b.Fatal(err)
	}
	p := htmlPage{status: w.Code, path: path, root: root, source: w.Body.String()}
	for n := range root.Descendants() {
		if n.Type == html.ElementNode && n.Data == "main" {
			p.mainText = textContent(n)
		}
	}
	return p
}

func textContent(n *html.Node) string {
	var sb strings.Builder
	for child := range n.Descendants() {
		if child.Type == html.TextNode {
			sb.WriteString(child.Data)
		}
	}
	return strings.Join(strings.Fields(sb.String()), " ")
}

// elements returns the page's elements with the given tag name.
func (p htmlPage) elements(name string) (list []*html.Node) {
	for n := range p.root.Descendants() {
		if n.Type == html.ElementNode && n.Data == name {
			list = append(list, n)
		}
	}
	return list
}

// submitForm posts the form of p that has the given action. The given values override the form's
// defaults.
func (b *browser) submitForm(p htmlPage, action string, values url.Values) htmlPage {
	b.Helper()
	for _, form := range p.elements("form") {
		if webuitest.Attr(form, "action") != action {
			continue
		}
		filled := url.Values{}
		for n := range form.Descendants() {
			name := webuitest.Attr(n, "name")
			if n.Type != html.ElementNode || name == "" {
				continue
			}
			filled.Set(name, webuitest.Attr(n, "value"))
		}
		maps.Copy(filled, values)
		return b.open("POST", action, filled)
	}
	b.Fatalf("%s has no form for %s: %s", p.path, action, p.mainText)
	return p
}

// signIn submits token on the login page.
func (b *browser) signIn(token string) htmlPage {
	b.Helper()
	return b.submitForm(b.open("GET", "/login", nil), "/login", url.Values{"token": {token}})
}

// addSampleData adds domains, a webhook and a bulk rotation for the pages to display. It returns
// one of the domains and the ID of the rotation.
func (env *testEnv) addSampleData() (d api.Domain, rotation string) {
	env.Helper()
	d = env.AddDelegatedDomain("acme", "send.initech.example")
	env.AddDomain("globex", "send.initrode.example", api.ModeCNAME)
	env.SetDNSVerification(true)
	env.AddDomain("acme", "waits.example", api.ModeCNAME)
	env.ObserveRecords(env.AddDomain("acme", "lacks.example", api.ModeCNAME), health.Good, health.Good, health.Bad)
	env.MustDo(http.StatusCreated, "POST", "/v1/webhooks", `{"url":"https://hooks.example/acme"}`)
	r := servertest.Decode[api.Rotation](env,
		env.MustDo(http.StatusAccepted, "POST", "/v1/rotations", `{"tenant":"acme","reason":"a test"}`))
	return d, r.ID
}

func TestOnlyAdminAndStaffCanUseConsole(t *testing.T) {
	env := newTestEnv(t)
	d, rotation := env.addSampleData()
	paths := []string{
		"/", "/search?q=initech", "/domains", "/domains/" + d.ID, "/domains/" + d.ID + "/history", "/tenants",
		"/tenants/acme", "/rotations", "/rotations/" + rotation, "/cluster", "/audit", "/webhooks",
	}
	for role, token := range env.Tokens {
		b := newBrowser(env)
		p := b.signIn(token)
		if role != "admin" && role != "staff" {
			if p.status != http.StatusForbidden || !strings.Contains(p.mainText, "admin or staff") {
				t.Errorf("login as %s = %d %s, want 403 naming the roles", role, p.status, p.mainText)
			}
			continue
		}
		for _, path := range paths {
			if p := b.open("GET", path, nil); p.status != http.StatusOK {
				t.Errorf("GET %s as %s = %d %s, want 200", path, role, p.status, p.mainText)
			}
		}
	}
}

func TestConsoleHasNoBrokenLinks(t *testing.T) {
	testenv.MarkSlow(t)
	for _, role := range []string{"admin", "staff"} {
		t.Run(role, func(t *testing.T) {
			env := newTestEnv(t)
			d, _ := env.addSampleData()
			b := newBrowser(env)
			b.signIn(env.Tokens[role])
			seen := map[string]bool{"/": true}
			queue := []string{"/"}
			for len(queue) > 0 && len(seen) < 400 {
				path := queue[0]
				queue = queue[1:]
				p := b.open("GET", path, nil)
				if p.status != http.StatusOK || len(p.elements("h1")) != 1 {
					t.Errorf("GET %s = %d, want 200 with one h1 element: %s", path, p.status, p.mainText)
				}
				for _, a := range p.elements("a") {
					target := webuitest.Attr(a, "href")
					if strings.HasPrefix(target, "/") && !strings.HasPrefix(target, "/domains.csv") && !seen[target] {
						seen[target], queue = true, append(queue, target)
					}
				}
				for _, form := range p.elements("form") {
					target := webuitest.Attr(form, "action")
					isWrite := webuitest.Attr(form, "method") == "post" && target != "/logout"
					isSupportTask := strings.HasSuffix(target, "/check") || strings.HasSuffix(target, "/setup-link")
					if isWrite && !isSupportTask {
						t.Errorf("page %s has a form for %s, which the token may not use", path, target)
					}
				}
			}
			const want = 25
			if len(seen) < want {
				t.Errorf("%d pages are reachable, want at least %d", len(seen), want)
			}
			if !seen["/domains/"+d.ID] {
				t.Error("no link leads to the domain")
			}
		})
	}
}

func TestConsoleSession(t *testing.T) {
	env := newTestEnv(t)
	d, _ := env.addSampleData()
	b := newBrowser(env)
	page := "/domains/" + d.ID
	p := b.open("GET", page, nil)
	p = b.submitForm(p, "/login", url.Values{"token": {env.Tokens["admin"]}})
	if p.path != page || !strings.Contains(p.mainText, "send.initech.example") {
		t.Fatalf("login led to %s, want the requested domain page: %s", p.path, p.mainText)
	}
	cookie := *b.cookies["__Host-authd"]
	if !cookie.HttpOnly || !cookie.Secure || cookie.SameSite != http.SameSiteStrictMode {
		t.Errorf("session cookie = %+v, want HttpOnly, Secure and SameSite=Strict", cookie)
	}
	if strings.Contains(cookie.Value, env.Tokens["admin"]) {
		t.Errorf("session cookie = %+v, want no plaintext token", cookie)
	}
	wantSignedOut := func(name string) {
		t.Helper()
		p := b.open("GET", page, nil)
		if len(p.elements("input")) == 0 || !strings.Contains(p.mainText, "Access token") {
			t.Errorf("%s: page = %s, want the login form", name, p.mainText)
		}
	}
	forged := []byte(cookie.Value)
	forged[len(forged)/2] ^= 1
	for name, value := range map[string]string{
		"forged":           string(forged),
		"truncated":        cookie.Value[:20],
		"empty":            "",
		"text":             "authd_x",
		"the token itself": env.Tokens["admin"],
	} {
		b.cookies["__Host-authd"] = &http.Cookie{Name: cookie.Name, Value: value}
		wantSignedOut(name)
	}
	b.cookies["__Host-authd"] = &cookie
	if p := b.open("GET", page, nil); p.status != http.StatusOK ||
		!strings.Contains(p.mainText, "send.initech.example") {
		t.Errorf("page with the original cookie = %s, want the domain page", p.mainText)
	}
	env.SetTime(env.Now.Add(12*time.Hour + time.Second))
	wantSignedOut("after twelve hours")
	b.signIn(env.Tokens["admin"])
	b.submitForm(b.open("GET", "/", nil), "/logout", nil)
	wantSignedOut("signed out")

	secret := env.AddToken(accounts.AccessToken{Role: "staff"})
	b.signIn(secret)
	token := servertest.Decode[api.Token](env, env.DoAs("staff", "GET", "/v1/tokens/self", ""))
	env.MustDo(http.StatusNoContent, "DELETE", "/v1/tokens/"+token.ID, "")
	if p := b.open("GET", "/", nil); !strings.Contains(p.mainText, "session has ended") {
		t.Errorf("page with a revoked token = %s, want a notice that the session has ended", p.mainText)
	}
}

// Tokens cannot be guessed, so failed logins must not lock out colleagues who share the attacker's
// address.
func TestFailedLoginsDoNotLockOutAddress(t *testing.T) {
	env := newTestEnv(t)
	b := newBrowser(env)
	for range 100 {
		if p := b.signIn("authd_wrong"); p.status != http.StatusUnauthorized {
			t.Fatalf("login with an invalid token = %d, want 401: %s", p.status, p.mainText)
		}
	}
	if p := b.signIn(env.Tokens["admin"]); p.status != http.StatusOK {
		t.Errorf("valid login from the same address = %d, want 200: %s", p.status, p.mainText)
	}
	if lines := strings.Count(env.LogBuffer.String(), "request authentication failed"); lines == 0 || lines > 10 {
		t.Errorf("log has %d lines about rejected tokens, want 1 to 10", lines)
	}
	if !strings.Contains(env.LogBuffer.String(), "from=192.0.2.7") {
		t.Errorf("log = %s, want the source address", env.LogBuffer)
	}
}

// postForms returns the actions of the forms that post, on the login page and on all pages that links
// lead to.
func (b *browser) postForms() (actions []string) {
	pages := []htmlPage{newBrowser(b.testEnv).open("GET", "/login", nil)}
	for _, p := range append(pages, b.crawl()...) {
		for _, form := range p.elements("form") {
			if webuitest.Attr(form, "method") == "post" {
				actions = append(actions, webuitest.Attr(form, "action"))
			}
		}
	}
	slices.Sort(actions)
	return slices.Compact(actions)
}

// crawl returns the pages that links lead to from the overview, with at most one query for each path
// and set of parameter names.
func (b *browser) crawl() (pages []htmlPage) {
	values := regexp.MustCompile(`=[^&]*`)
	seen := map[string]bool{"/": true}
	for queue := []string{"/"}; len(queue) > 0; queue = queue[1:] {
		p := b.open("GET", queue[0], nil)
		pages = append(pages, p)
		for _, a := range p.elements("a") {
			target := webuitest.Attr(a, "href")
			kind := values.ReplaceAllString(target, "")
			if strings.HasPrefix(target, "/") && !strings.HasPrefix(target, "/domains.csv") && !seen[kind] {
				seen[kind], queue = true, append(queue, target)
			}
		}
	}
	return pages
}

func TestEveryFormRejectsOtherOrigins(t *testing.T) {
	env := newTestEnv(t)
	d, _ := env.addSampleData()
	b := newStaffBrowser(env)
	before := env.EncodedState()
	actions := b.postForms()
	for _, want := range []string{"/login", "/logout", "/domains/" + d.ID + "/check", "/domains/" + d.ID + "/setup-link"} {
		if !slices.Contains(actions, want) {
			t.Errorf("the forms post to %q, want %s among them", actions, want)
		}
	}
	for _, action := range actions {
		for _, header := range [][2]string{
			{"Sec-Fetch-Site", "cross-site"}, {"Sec-Fetch-Site", "same-site"},
			{"Origin", "https://other.example"}, {"Origin", "null"}, // from older browsers
		} {
			r := b.newRequest("POST", action, url.Values{"token": {env.Tokens["admin"]}})
			r.Header.Del("Sec-Fetch-Site")
			r.Header.Set(header[0], header[1])
			w := httptest.NewRecorder()
			b.handler.ServeHTTP(w, r)
			p := b.parsePage(w, action)
			isUnchanged := strings.Contains(p.mainText, "Nothing was changed") && len(w.Result().Cookies()) == 0
			if p.status != http.StatusForbidden || !isUnchanged || len(p.elements("input")) > 0 {
				t.Errorf("POST %s with %s = %d, want 403 without a cookie or a login form: %s",
					action, header, p.status, p.mainText)
			}
		}
	}
	if string(env.EncodedState()) != string(before) {
		t.Error("a rejected form changed the state")
	}
}

func TestEveryFormLeadsToPageThatCanBeReloaded(t *testing.T) {
	env := newTestEnv(t)
	env.addSampleData()
	gone := []string{"/domains/gone.example/check", "/domains/gone.example/setup-link"}
	for _, action := range append(newStaffBrowser(env).postForms(), gone...) {
		b := newStaffBrowser(env)
		first := b.open("POST", action, nil)
		if again := b.open("GET", first.path, nil); again.status != first.status || again.mainText != first.mainText {
			t.Errorf("POST %s leads to %d %s, but a reload to %d %s",
				action, first.status, first.mainText, again.status, again.mainText)
		}
		if slices.Contains(gone, action) && (first.status != http.StatusNotFound || !strings.Contains(first.mainText, "gone.example")) {
			t.Errorf("POST %s leads to %d %s, want 404 with the name", action, first.status, first.mainText)
		}
	}
}

func TestNoticeOfCheckExpires(t *testing.T) {
	env := newTestEnv(t)
	d := env.AddDomain("acme", "shop.example", api.ModeCNAME)
	b := newStaffBrowser(env)
	const notice = "checked just now"
	path := b.open("POST", "/domains/"+d.ID+"/check", nil).path
	b.wantText(path, notice)
	env.AdvanceTime(time.Hour)
	if p := b.wantText(path, d.Name); strings.Contains(p.mainText, notice) {
		t.Errorf("an hour later, %s = %s", path, p.mainText)
	}
}

// A tab keeps the forms of the session in which it was opened, but sends the latest cookie.
func TestFormsOfOlderTabWork(t *testing.T) {
	env := newTestEnv(t)
	d := env.AddDomain("acme", "shop.example", api.ModeCNAME)
	b := newStaffBrowser(env)
	tab := b.open("GET", "/domains/"+d.ID, nil)
	b.submitForm(tab, "/logout", nil)
	b.signIn(env.Tokens["staff"])
	thief := newBrowser(env)
	thief.cookies = maps.Clone(b.cookies)
	thief.wantText("/tenants", "acme")

	b.wantText(b.submitForm(tab, "/domains/"+d.ID+"/setup-link", nil).path, "Send this link")
	b.submitForm(tab, "/logout", nil)
	b.wantText("/tenants", "Access token")
	thief.wantText("/tenants", "Access token")
}

func TestConsoleEscapesUserInput(t *testing.T) {
	env := newTestEnv(t)
	const evil = `"><script>alert(1)</script><img src=x onerror=alert(2)>`
	env.MustDo(http.StatusCreated, "POST", "/v1/tenants", fmt.Sprintf(`{"id":"evil","name":%q}`, evil))
	d := env.AddDomain("evil", "send.evil.example", api.ModeDelegated)
	env.MustDo(http.StatusOK, "DELETE", "/v1/domains/"+d.ID+"?reason="+url.QueryEscape(evil), "")
	env.MustDo(http.StatusCreated, "POST", "/v1/tokens",
		fmt.Sprintf(`{"role":"signer","enforces_from":true,"note":%q}`, evil))
	env.MustDo(http.StatusAccepted, "POST", "/v1/rotations", fmt.Sprintf(`{"tenant":"evil","reason":%q}`, evil))
	b := newBrowser(env)
	b.signIn(env.Tokens["admin"])
	for _, path := range []string{
		"/", "/domains", "/domains/" + d.ID, "/tenants", "/tenants/evil",
		"/audit", "/rotations", "/search?q=" + url.QueryEscape(evil),
		"/domains?tenant=" + url.QueryEscape(evil),
		"/login?next=" + url.QueryEscape(evil), "/domains/" + url.PathEscape(evil),
	} {
		p := b.open("GET", path, nil)
		for _, n := range p.elements("script") {
			if webuitest.Attr(n, "src") != "/static/pages.js" {
				t.Errorf("page %s contains an injected script: %s", path, textContent(n))
			}
		}
		for _, n := range p.elements("img") {
			t.Errorf("page %s contains an injected image: %v", path, n.Attr)
		}
	}
}

func TestConsoleHasNoOpenRedirect(t *testing.T) {
	env := newTestEnv(t)
	for _, next := range []string{"//evil.example/", "https://evil.example/", `/\evil.example`,
		"javascript:alert(1)", "/login", "", "/%5cevil.example", "\t//evil.example", "/\t/evil.example"} {
		b := newBrowser(env)
		p := b.open("POST", "/login", url.Values{"token": {env.Tokens["admin"]}, "next": {next}})
		if u, err := url.Parse(p.path); err != nil || u.Host != "" || strings.HasPrefix(p.path, "//") {
			t.Errorf("login with next=%q led to %q, want a local path", next, p.path)
		}
		if p.status >= 500 {
			t.Errorf("login with next=%q = %d, want no server error", next, p.status)
		}
	}
	// Browsers treat a backslash as a slash.
	b := newBrowser(env)
	b.signIn(env.Tokens["admin"])
	for _, path := range []string{`/domains/..%2f%5cevil.example/setup-link`,
		`/domains/..%2f%2fevil.example/setup-link`, `/domains/%5c%5cevil.example/setup-link`} {
		r := httptest.NewRequest("GET", "https://console.example"+path, nil)
		r.AddCookie(b.cookies["__Host-authd"])
		w := httptest.NewRecorder()
		b.handler.ServeHTTP(w, r)
		target := w.Header().Get("Location")
		if w.Code != http.StatusSeeOther || !strings.HasPrefix(target, "/domains/") {
			t.Errorf("GET %s redirects to %q with status %d, want 303 to a path under /domains/", path, target, w.Code)
		}
	}
}

func TestConsoleOneTimeLoginCode(t *testing.T) {
	env := newTestEnv(t)
	b := newBrowser(env)
	if p := b.open("GET", "/login/once", nil); p.status != http.StatusNotFound {
		t.Errorf("login code from a remote address = %d, want 404", p.status)
	}
	b.remoteAddr = "127.0.0.1:5"
	if p := b.open("GET", "/login/wrong", nil); !strings.Contains(p.mainText, "works only once") || len(b.cookies) > 0 {
		t.Errorf("page for an invalid code = %s, want an error and no session", p.mainText)
	}
	if p := b.open("GET", "/login/once", nil); p.status != http.StatusOK || len(b.cookies) != 1 {
		t.Errorf("login with the valid code = %d, want 200 and a session: %s", p.status, p.mainText)
	}
	if p := b.open("GET", "/", nil); !strings.Contains(p.mainText, "first customer") {
		t.Errorf("overview of an empty platform = %s, want the first steps", p.mainText)
	}
}

func TestConsoleOverviewListsClusterIssues(t *testing.T) {
	env := newTestEnv(t)
	env.SetDNSVerification(true)
	var messages []string
	for _, issue := range servertest.Decode[api.Status](env,
		env.MustDo(http.StatusOK, "GET", "/v1/status", "")).Issues {
		messages = append(messages, issue.Message)
	}
	if len(messages) == 0 {
		t.Fatal("GET /v1/status returned no issues, want at least one")
	}
	b := newBrowser(env)
	b.signIn(env.Tokens["admin"])
	p := b.open("GET", "/", nil)
	for _, message := range messages {
		if !strings.Contains(p.mainText, message) {
			t.Errorf("overview does not contain %q: %s", message, p.mainText)
		}
	}
}
