package e2e

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"authd/zone/zonetest"
)

// staff is somebody who uses the console of an operated cluster in a browser.
type staff struct {
	*operated
	browser *http.Client
}

func (o *operated) console() string { return "https://" + loopback(o.api+pagesAbove) }

func (o *operated) staff() *staff {
	o.Helper()
	ca, err := os.ReadFile(filepath.Join(o.dir, "ca.pem"))
	if err != nil {
		o.Fatal(err)
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	jar, err := cookiejar.New(nil)
	if err != nil {
		o.Fatal(err)
	}
	return &staff{o, &http.Client{Jar: jar, Timeout: scriptWait, Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}}
}

// open gets a page, or sends it a form. address may be a path. to is where the page sends the browser; empty: nowhere.
func (s *staff) open(address string, form url.Values) (status int, text, to string) {
	s.Helper()
	if strings.HasPrefix(address, "/") {
		address = s.console() + address
	}
	get := func() (*http.Response, error) { return s.browser.Get(address) }
	if form != nil {
		get = func() (*http.Response, error) { return s.browser.PostForm(address, form) }
	}
	reply, err := get()
	if err != nil {
		s.Fatal(err)
	}
	defer reply.Body.Close()
	body, err := io.ReadAll(reply.Body)
	if err != nil {
		s.Fatal(err)
	}
	_, refresh, _ := strings.Cut(reply.Header.Get("Refresh"), "url=")
	return reply.StatusCode, string(body), reply.Header.Get("Location") + refresh
}

// mustRead opens a page, which must have a status and a text.
func (s *staff) mustRead(address string, status int, want string) (text, to string) {
	s.Helper()
	got, text, to := s.open(address, nil)
	if got != status || !strings.Contains(text, want) {
		s.Fatalf("%s: %d, without %q:\n%s", address, got, want, text)
	}
	return text, to
}

var formToken = regexp.MustCompile(`name="csrf" value="([^"]+)"`)

// TestStaffLogInWithTheirAccounts starts authd as docs/staff.md says, beside a real provider.
func TestStaffLogInWithTheirAccounts(t *testing.T) {
	long(t)
	zonetest.RequirePrograms(t, "glewlwyd", "sqlite3")
	binary := build(t)
	var provider *glewlwyd
	o := operate(t, binary, "", func(o *operated) string {
		// Ada's group is written as Keycloak does.
		provider = startGlewlwyd(t, o.console()+"/login/return", map[string][]string{"ada": {"/staff", "/dns-admins"}, "ben": {"helpdesk"}, "eve": {"sales"}})
		if err := os.WriteFile(filepath.Join(o.dir, "node-1", "provider.secret"), []byte("a-secret\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		return fmt.Sprintf(`
[pages.login]
issuer = "%s/api/oidc"
client_id = "authd"
client_secret_file = "provider.secret"
address = %q
groups = { dns-admins = "admin", helpdesk = "support" }
`, provider.at, o.console())
	})
	o.started()

	for name, scope := range map[string]string{"ada": "admin", "ben": "support"} {
		s := o.staff()
		s.mustRead("/login?next=/domains", http.StatusOK, "Sign in with your account")
		_, address := s.mustRead("/login/account?next=/domains", http.StatusSeeOther, "")
		back := provider.logIn(name, address)
		if _, next := s.mustRead(back, http.StatusOK, ""); next != "/domains" {
			t.Errorf("%s is sent to %q", name, next)
		}
		page, _ := s.mustRead("/domains", http.StatusOK, "by their account")
		if tokens := o.must("token", "list"); !regexp.MustCompile(`(?m)^.*\b` + scope + `\b.*by their account`).MatchString(tokens) {
			t.Errorf("%s has no token with the scope %s:\n%s", name, scope, tokens)
		}
		if name == "ada" { // an answer of the provider works once, and only in the browser that asked
			o.staff().mustRead(back, http.StatusForbidden, "did not begin in this browser, or it took too long")
			s.mustRead(back, http.StatusForbidden, "did not begin in this browser, or it took too long")
		}
		at, _ := url.Parse(s.console())
		copied := s.browser.Jar.Cookies(at)
		if status, _, to := s.open("/logout", url.Values{"csrf": {formToken.FindStringSubmatch(page)[1]}}); status != http.StatusSeeOther || to != "/login" {
			t.Errorf("%s signs out: %d, and is sent to %q", name, status, to)
		}
		if status, _, to := s.open("/domains", nil); status != http.StatusSeeOther || !strings.HasPrefix(to, "/login") {
			t.Errorf("%s has signed out, and still gets the page: %d %q", name, status, to)
		}
		s.browser.Jar.SetCookies(at, copied)
		if status, _, to := s.open("/domains", nil); len(copied) == 0 || status != http.StatusSeeOther || !strings.HasPrefix(to, "/login") {
			t.Errorf("%s has signed out, and a copy of the cookie still gets the page: %d %q", name, status, to)
		}
	}

	eve := o.staff()
	_, address := eve.mustRead("/login/account", http.StatusSeeOther, "")
	eve.mustRead(provider.logIn("eve", address), http.StatusForbidden, "you are in &#34;sales&#34;")
	if said := o.said(); !strings.Contains(said, "somebody may not log in") || !strings.Contains(said, "pages.login.groups has only") {
		t.Error("the log does not say why Eve may not log in")
	}

	_, address = eve.mustRead("/login/account", http.StatusSeeOther, "")
	back := provider.logIn("ada", address)
	provider.stop()
	eve.mustRead(back, http.StatusBadGateway, "sign in with a token")
	if status, _, to := eve.open("/login", url.Values{"token": {o.token}, "next": {"/domains"}}); status != http.StatusSeeOther || !strings.HasPrefix(to, "/domains") {
		t.Errorf("without the provider, a token does not log in: %d, %q", status, to)
	}
}
