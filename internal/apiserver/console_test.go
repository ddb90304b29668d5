package apiserver_test

import (
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/net/html"

	"authd/api"
	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/internal/apiserver/servertest"
	"authd/internal/console"
	"authd/internal/setuppage"
	"authd/internal/webui"
)

// desk is somebody at a browser, with the console of a house.
type desk struct {
	*house
	pages   http.Handler
	cookies map[string]*http.Cookie
	address string
}

func newDesk(h *house) *desk { return newDeskWith(h, func(*console.Config) {}) }

func newDeskWith(h *house, change func(*console.Config)) *desk {
	h.Helper()
	config := console.Config{
		Config:       webui.Config{API: h.Handler.InProcessTransport, Logger: slog.New(slog.NewTextHandler(h.LogBuffer, nil)), Now: func() time.Time { return h.Now }, Catalog: h.Handler.Catalog()},
		SessionEnded: h.Handler.SessionEnded, EndSession: h.Handler.EndSession,
		DeriveKey: func(purpose string) (key [32]byte, err error) {
			copy(key[:], purpose)
			return key, nil
		},
		RedeemLoginCode: func(code string) (string, bool) { return h.Tokens["admin"], code == "once" },
	}
	change(&config)
	site, err := console.New(config)
	if err != nil {
		h.Fatal(err)
	}
	setup, err := setuppage.New(config.Config)
	if err != nil {
		h.Fatal(err)
	}
	handler, err := webui.NewHandler(config.Logger, site, setup)
	if err != nil {
		h.Fatal(err)
	}
	return &desk{house: h, pages: handler, cookies: map[string]*http.Cookie{}, address: "192.0.2.7:1234"}
}

// shownPage is what a browser got, after redirects.
type shownPage struct {
	status int
	path   string
	root   *html.Node
	text   string // of main
	source string
}

// open gets a page, or sends a form.
func (d *desk) open(method, path string, form url.Values) shownPage {
	d.Helper()
	for range 5 {
		r := httptest.NewRequest(method, "https://console.example"+path, strings.NewReader(form.Encode()))
		r.RemoteAddr = d.address
		if method == "POST" {
			r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
			r.Header.Set("Sec-Fetch-Site", "same-origin")
		}
		for _, c := range d.cookies {
			r.AddCookie(c)
		}
		w := httptest.NewRecorder()
		d.pages.ServeHTTP(w, r)
		for _, c := range w.Result().Cookies() {
			if d.cookies[c.Name] = c; c.MaxAge < 0 {
				delete(d.cookies, c.Name)
			}
		}
		if w.Code == http.StatusSeeOther {
			method, path, form = "GET", w.Header().Get("Location"), nil
			continue
		}
		return d.read(w, path)
	}
	d.Fatalf("%s leads in a circle", path)
	return shownPage{}
}

// get is open for those who want to know only what it costs.
func (d *desk) get(path string) (status int) {
	r := httptest.NewRequest("GET", "https://console.example"+path, nil)
	for _, c := range d.cookies {
		r.AddCookie(c)
	}
	w := httptest.NewRecorder()
	d.pages.ServeHTTP(w, r)
	return w.Code
}

func (d *desk) read(w *httptest.ResponseRecorder, path string) shownPage {
	d.Helper()
	root, err := html.Parse(strings.NewReader(w.Body.String()))
	if err != nil {
		d.Fatal(err)
	}
	p := shownPage{status: w.Code, path: path, root: root, source: w.Body.String()}
	for n := range root.Descendants() {
		if n.Type == html.ElementNode && n.Data == "main" {
			p.text = textOf(n)
		}
	}
	return p
}

func textOf(n *html.Node) string {
	var b strings.Builder
	for d := range n.Descendants() {
		if d.Type == html.TextNode {
			b.WriteString(d.Data)
		}
	}
	return strings.Join(strings.Fields(b.String()), " ")
}

func attribute(n *html.Node, name string) string {
	for _, a := range n.Attr {
		if a.Key == name {
			return a.Val
		}
	}
	return ""
}

// all are the elements of a name.
func (p shownPage) all(name string) (list []*html.Node) {
	for n := range p.root.Descendants() {
		if n.Type == html.ElementNode && n.Data == name {
			list = append(list, n)
		}
	}
	return list
}

// form fills in what a form of the page has, and sends it.
func (d *desk) submit(p shownPage, action string, values url.Values) shownPage {
	d.Helper()
	for _, form := range p.all("form") {
		if attribute(form, "action") != action {
			continue
		}
		filled := url.Values{}
		for n := range form.Descendants() {
			name := attribute(n, "name")
			if n.Type != html.ElementNode || name == "" || (attribute(n, "type") == "radio" || attribute(n, "type") == "checkbox") && !slices.ContainsFunc(n.Attr, func(a html.Attribute) bool { return a.Key == "checked" }) {
				continue
			}
			filled.Set(name, attribute(n, "value"))
		}
		for name, v := range values {
			filled[name] = v
		}
		return d.open("POST", action, filled)
	}
	d.Fatalf("%s has no form for %s: %s", p.path, action, p.text)
	return p
}

// signIn gives a token to the log-in page.
func (d *desk) signIn(token string) shownPage {
	d.Helper()
	return d.submit(d.open("GET", "/login", nil), "/login", url.Values{"token": {token}})
}

// furnish adds what pages show.
func (h *house) furnish() (d api.Domain, rotation string) {
	h.Helper()
	d = h.AddDelegatedDomain("acme", "send.initech.example")
	h.AddDomain("globex", "send.initrode.example", "cname")
	h.SetVerification(true)
	h.AddDomain("acme", "waits.example", "cname")
	h.ObserveRecords(h.AddDomain("acme", "lacks.example", "cname"), state.StatusFound, state.StatusMissing)
	h.MustDo(http.StatusCreated, "POST", "/v1/webhooks", `{"url":"https://hooks.example/acme","tenant":"acme"}`)
	r := servertest.Decode[api.BulkRotation](h, h.MustDo(http.StatusAccepted, "POST", "/v1/rotations", `{"scope":{"tenant":"acme"},"reason":"a test"}`))
	return d, r.ID
}

func TestConsoleLeadsNobodyToAPageThatFails(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	for _, scope := range []string{"admin", "read", "support", "tenant:acme", "signer", "backup", "edge"} {
		t.Run(scope, func(t *testing.T) {
			h := newHouse(t)
			d, _ := h.furnish()
			desk := newDesk(h)
			desk.signIn(h.Tokens[scope])
			seen, todo := map[string]bool{"/": true}, []string{"/"}
			for len(todo) > 0 && len(seen) < 400 {
				path := todo[0]
				todo = todo[1:]
				p := desk.open("GET", path, nil)
				if p.status != http.StatusOK || len(p.all("h1")) != 1 {
					t.Errorf("%s: %d: %s", path, p.status, p.text)
				}
				for _, a := range p.all("a") {
					to := attribute(a, "href")
					if strings.HasPrefix(to, "/") && !strings.HasPrefix(to, "/domains.csv") && !seen[to] {
						seen[to], todo = true, append(todo, to)
					}
				}
				for _, form := range p.all("form") {
					to := attribute(form, "action")
					if scope == "support" && (strings.HasSuffix(to, "/check") || strings.HasSuffix(to, "/link") || strings.HasPrefix(to, "/domains") && !strings.HasPrefix(to, "/domains/")) {
						continue
					}
					if changes := attribute(form, "method") == "post" && attribute(form, "action") != "/logout" && attribute(form, "action") != "/registrar"; changes && scope != "admin" && scope != "tenant:acme" {
						t.Errorf("%s offers %s to a token that may not do it", path, attribute(form, "action"))
					}
				}
			}
			want := map[string]int{"admin": 40, "read": 25, "support": 25, "tenant:acme": 25, "signer": 1, "backup": 1, "edge": 1}[scope]
			if len(seen) < want {
				t.Errorf("only %d pages can be reached", len(seen))
			}
			if other := seen["/domains/"+d.ID]; other != (want > 1) {
				t.Errorf("the domain can be reached: %t", other)
			}
		})
	}
}

func TestConsoleSaysWhatATokenMayNotDo(t *testing.T) {
	h := newHouse(t)
	d, rotation := h.furnish()
	all := []string{
		"/", "/search?q=initech", "/domains", "/domains/" + d.ID, "/domains/" + d.ID + "/history", "/tenants", "/tenants/acme", "/rotations", "/rotations/" + rotation,
		"/rotations/" + rotation + "/domains", "/cluster", "/audit", "/domains/" + d.ID + "/rotate", "/tenants/acme/suspend", "/rotations/" + rotation + "/abort", "/new/domain", "/new/token",
	}
	for scope, may := range map[string]string{"admin": "11111111111111111", "read": "11111111111000000", "tenant:acme": "11111111110110110", "tenant:globex": "11100101000100010", "signer": "10000000000000000", "backup": "10000000000000000"} {
		desk := newDesk(h)
		desk.signIn(h.Tokens[scope])
		got := ""
		for _, path := range all {
			p := desk.open("GET", path, nil)
			switch p.status {
			case http.StatusOK:
				got += "1"
			case http.StatusForbidden, http.StatusNotFound:
				got += "0"
				if !strings.Contains(p.text, "does not allow this") && !strings.Contains(p.text, "nothing here") {
					t.Errorf("%s, %s: %s", scope, path, p.text)
				}
			default:
				t.Errorf("%s, %s: %d: %s", scope, path, p.status, p.text)
			}
		}
		if got != may {
			t.Errorf("%s may see\n%s of %q, want\n%s", scope, got, all, may)
		}
	}
}

func TestConsoleSession(t *testing.T) {
	h := newHouse(t)
	d, _ := h.furnish()
	desk := newDesk(h)
	page := "/domains/" + d.ID
	p := desk.open("GET", page, nil)
	if p = desk.submit(p, "/login", url.Values{"token": {h.Tokens["admin"]}}); p.path != page+"?in=1" || !strings.Contains(p.text, "send.initech.example") {
		t.Fatalf("after the log-in comes %s: %s", p.path, p.text)
	}
	cookie := *desk.cookies["__Host-authd"]
	if !cookie.HttpOnly || !cookie.Secure || cookie.SameSite != http.SameSiteStrictMode || strings.Contains(cookie.Value, h.Tokens["admin"]) {
		t.Errorf("the cookie is %+v", cookie)
	}
	out := func(why string) {
		t.Helper()
		if p := desk.open("GET", page, nil); len(p.all("input")) == 0 || !strings.Contains(p.text, "Your token") {
			t.Errorf("%s: %s", why, p.text)
		}
	}
	forged := []byte(cookie.Value)
	forged[len(forged)/2] ^= 1
	for why, value := range map[string]string{"forged": string(forged), "cut": cookie.Value[:20], "empty": "", "text": "authd_x", "the token itself": h.Tokens["admin"]} {
		desk.cookies["__Host-authd"] = &http.Cookie{Name: cookie.Name, Value: value}
		out(why)
	}
	desk.cookies["__Host-authd"] = &cookie
	if p := desk.open("GET", page, nil); p.status != http.StatusOK || !strings.Contains(p.text, "send.initech.example") {
		t.Errorf("the session does not go on: %s", p.text)
	}
	h.SetTime(h.Now.Add(12*time.Hour + time.Second))
	out("after twelve hours")
	desk.signIn(h.Tokens["admin"])
	desk.open("POST", "/logout", url.Values{})
	if len(desk.cookies) == 0 {
		t.Error("another site's form can sign somebody out")
	}
	desk.submit(desk.open("GET", "/", nil), "/logout", nil)
	out("signed out")

	secret := h.AddToken(accounts.AccessToken{Scope: "read"})
	desk.signIn(secret)
	who := servertest.Decode[api.Token](h, h.As("read", "GET", "/v1/tokens/self", ""))
	h.MustDo(http.StatusNoContent, "DELETE", "/v1/tokens/"+who.ID, "")
	if p := desk.open("GET", "/", nil); !strings.Contains(p.text, "session has ended") {
		t.Errorf("with a revoked token: %s", p.text)
	}
}

// Nobody guesses a token, and colleagues with the same address must not wait for somebody who tries.
func TestWrongTokensKeepNobodyOut(t *testing.T) {
	h := newHouse(t)
	desk := newDesk(h)
	for range 100 {
		if p := desk.signIn("authd_wrong"); p.status != http.StatusUnauthorized {
			t.Fatalf("a wrong token: %d: %s", p.status, p.text)
		}
	}
	if p := desk.signIn(h.Tokens["admin"]); p.status != http.StatusOK {
		t.Errorf("a colleague with the same address: %d: %s", p.status, p.text)
	}
	if lines := strings.Count(h.LogBuffer.String(), "a request was refused for its token"); lines == 0 || lines > 10 || !strings.Contains(h.LogBuffer.String(), "from=192.0.2.7") {
		t.Errorf("the log has %d lines about that: %s", lines, h.LogBuffer)
	}
}

func TestConsoleRefusesFormsOfOthers(t *testing.T) {
	h := newHouse(t)
	d, _ := h.furnish()
	desk := newDesk(h)
	desk.signIn(h.Tokens["admin"])
	before := h.Snapshot()
	page := desk.open("GET", "/tenants/acme/suspend", nil)
	token := ""
	for _, in := range page.all("input") {
		if attribute(in, "name") == "csrf" {
			token = attribute(in, "value")
		}
	}
	for _, form := range []url.Values{{}, {"csrf": {""}}, {"csrf": {token + "A"}}, {"csrf": {token[1:]}}} {
		if p := desk.open("POST", "/tenants/acme/suspend", form); p.status != http.StatusForbidden || !strings.Contains(p.text, "Nothing was changed") {
			t.Errorf("with %v: %d: %s", form, p.status, p.text)
		}
	}
	for _, site := range []string{"cross-site", "same-site"} {
		r := httptest.NewRequest("POST", "https://console.example/domains/"+d.ID+"/leave", strings.NewReader(url.Values{"csrf": {token}}.Encode()))
		r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
		r.Header.Set("Sec-Fetch-Site", site)
		r.AddCookie(desk.cookies["__Host-authd"])
		w := httptest.NewRecorder()
		if desk.pages.ServeHTTP(w, r); w.Code != http.StatusForbidden {
			t.Errorf("a form of a page that is %s: %d", site, w.Code)
		}
	}
	if string(h.Snapshot()) != string(before) {
		t.Error("something was changed")
	}
	if p := desk.submit(page, "/tenants/acme/suspend", url.Values{"reason": {"did not pay"}}); p.status != http.StatusOK || !strings.Contains(p.text, "Suspended") {
		t.Errorf("our own form: %d: %s", p.status, p.text)
	}
}

func TestConsoleShowsHostileTextAsText(t *testing.T) {
	h := newHouse(t)
	const evil = `"><script>alert(1)</script><img src=x onerror=alert(2)>`
	h.MustDo(http.StatusCreated, "POST", "/v1/tenants", fmt.Sprintf(`{"id":"evil","name":%q}`, evil))
	d := h.AddDomain("evil", "send.evil.example", "delegated")
	h.MustDo(http.StatusOK, "DELETE", "/v1/domains/"+d.ID+"?reason="+url.QueryEscape(evil), "")
	h.MustDo(http.StatusCreated, "POST", "/v1/tokens", fmt.Sprintf(`{"scope":"signer","checks_from":true,"note":%q}`, evil))
	h.MustDo(http.StatusAccepted, "POST", "/v1/rotations", fmt.Sprintf(`{"scope":{"tenant":"evil"},"reason":%q}`, evil))
	desk := newDesk(h)
	desk.signIn(h.Tokens["admin"])
	for _, path := range []string{
		"/", "/domains", "/domains/" + d.ID, "/tenants", "/tenants/evil", "/audit", "/rotations", "/tenants/evil/suspend", "/search?q=" + url.QueryEscape(evil),
		"/new/domain?domain=" + url.QueryEscape(evil), "/domains?tenant=" + url.QueryEscape(evil), "/login?next=" + url.QueryEscape(evil), "/domains/" + url.PathEscape(evil), "/?done=" + url.QueryEscape(evil),
	} {
		p := desk.open("GET", path, nil)
		for _, n := range p.all("script") {
			if attribute(n, "src") != "/static/pages.js" {
				t.Errorf("%s has a script: %s", path, textOf(n))
			}
		}
		for _, n := range p.all("img") {
			t.Errorf("%s has an image: %v", path, n.Attr)
		}
	}
}

func TestConsoleLeadsOnlyToItself(t *testing.T) {
	h := newHouse(t)
	for _, next := range []string{"//evil.example/", "https://evil.example/", `/\evil.example`, "javascript:alert(1)", "/login", "", "/%5cevil.example", "\t//evil.example", "/\t/evil.example"} {
		desk := newDesk(h)
		p := desk.open("POST", "/login", url.Values{"token": {h.Tokens["admin"]}, "next": {next}})
		if u, err := url.Parse(p.path); err != nil || u.Host != "" || strings.HasPrefix(p.path, "//") || p.status >= 500 {
			t.Errorf("%q leads to %q: %d", next, p.path, p.status)
		}
	}
	// Browsers take a backslash for a slash.
	desk := newDesk(h)
	desk.signIn(h.Tokens["admin"])
	for _, path := range []string{`/domains/..%2f%5cevil.example/check`, `/domains/..%2f%2fevil.example/check`, `/domains/%5c%5cevil.example/link`} {
		r := httptest.NewRequest("GET", "https://console.example"+path, nil)
		r.AddCookie(desk.cookies["__Host-authd"])
		w := httptest.NewRecorder()
		desk.pages.ServeHTTP(w, r)
		if to := w.Header().Get("Location"); w.Code != http.StatusSeeOther || !strings.HasPrefix(to, "/domains/") {
			t.Errorf("%s leads to %q: %d", path, to, w.Code)
		}
	}
}

func TestConsoleLogInThatWorksOnce(t *testing.T) {
	h := newHouse(t)
	desk := newDesk(h)
	if p := desk.open("GET", "/login/once", nil); p.status != http.StatusNotFound {
		t.Errorf("from another machine: %d", p.status)
	}
	desk.address = "127.0.0.1:5"
	if p := desk.open("GET", "/login/wrong", nil); !strings.Contains(p.text, "works only once") || len(desk.cookies) > 0 {
		t.Errorf("a wrong code: %s", p.text)
	}
	if p := desk.open("GET", "/login/once", nil); p.status != http.StatusOK || len(desk.cookies) != 1 {
		t.Errorf("the right code: %d: %s", p.status, p.text)
	}
	if p := desk.open("GET", "/", nil); !strings.Contains(p.text, "first customer") {
		t.Errorf("a fresh platform: %s", p.text)
	}
}

func TestConsoleSaysWhatAClusterLacks(t *testing.T) {
	h := newHouse(t)
	h.SetVerification(true)
	var missing []string
	for _, w := range servertest.Decode[api.IssueList](h, h.MustDo(http.StatusOK, "GET", "/v1/wrong", "")).Items {
		missing = append(missing, w.Message)
	}
	if len(missing) == 0 {
		t.Fatal("the cluster lacks nothing")
	}
	desk := newDesk(h)
	desk.signIn(h.Tokens["admin"])
	p := desk.open("GET", "/", nil)
	for _, what := range missing {
		if !strings.Contains(p.text, what) {
			t.Errorf("the overview lacks %q: %s", what, p.text)
		}
	}
}
