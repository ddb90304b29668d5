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

	"authd/test/testnet"
)

// A consoleUser is a staff member who uses a node's console through an HTTP client with a cookie
// jar. The client does not follow redirects.
type consoleUser struct {
	*singleNode
	browser *http.Client
}

func (o *singleNode) consoleURL() string {
	return "https://" + loopbackAddr(o.apiPort+webPagesPortOffset)
}

func (o *singleNode) newConsoleUser() *consoleUser {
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
	return &consoleUser{o, &http.Client{
		Jar:           jar,
		Timeout:       scriptTimeout,
		Transport:     &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}, ForceAttemptHTTP2: true},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}}
}

// fetchPage gets a page, or posts form to it if form is not nil. The target is a URL or a path on
// the console. The redirect result is taken from the Location or Refresh header, and is empty if
// there is neither.
func (user *consoleUser) fetchPage(target string, form url.Values) (status int, text, redirect string) {
	user.Helper()
	if strings.HasPrefix(target, "/") {
		target = user.consoleURL() + target
	}
	send := func() (*http.Response, error) { return user.browser.Get(target) }
	if form != nil {
		send = func() (*http.Response, error) { return user.browser.PostForm(target, form) }
	}
	resp, err := send()
	if err != nil {
		user.Fatal(err)
	}
	defer resp.Body.Close()
	if strings.HasPrefix(target, user.consoleURL()) && resp.Proto != "HTTP/1.1" {
		user.Errorf("the console speaks %s, want HTTP/1.1", resp.Proto)
	}
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		user.Fatal(err)
	}
	_, refresh, _ := strings.Cut(resp.Header.Get("Refresh"), "url=")
	return resp.StatusCode, string(body), resp.Header.Get("Location") + refresh
}

// mustGetPage gets a page and fails the test unless it has the given status code and contains want.
func (user *consoleUser) mustGetPage(target string, status int, want string) (text, redirect string) {
	user.Helper()
	got, text, redirect := user.fetchPage(target, nil)
	if got != status || !strings.Contains(text, want) {
		user.Fatalf("GET %s: status %d, want status %d and the text %q:\n%s", target, got, status, want, text)
	}
	return text, redirect
}

// TestConsoleLoginWithOIDCProvider configures a node as docs/how-to/operations.md describes, and logs in
// through a real OpenID Connect provider.
func TestConsoleLoginWithOIDCProvider(t *testing.T) {
	markLongParallel(t)
	testnet.RequirePrograms(t, "glewlwyd", "sqlite3")
	binary := buildAuthd(t)
	var provider *glewlwydOIDCProvider
	o := startSingleNode(t, binary, "", func(o *singleNode) string {
		// Ada's groups have a leading slash, as in Keycloak.
		provider = startGlewlwyd(t, o.consoleURL()+"/login/return",
			map[string][]string{"ada": {"/staff", "/dns-admins"}, "ben": {"helpdesk"}, "eve": {"sales"}})
		if err := os.WriteFile(filepath.Join(o.dir, "provider.secret"), []byte("a-secret\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		return fmt.Sprintf(`
[web.oidc]
issuer = "%s/api/oidc"
client_id = "authd"
client_secret_file = "provider.secret"
console_url = %q
group_roles = { dns-admins = "admin", helpdesk = "staff" }
`, provider.baseURL, o.consoleURL())
	})

	for name, role := range map[string]string{"ada": "admin", "ben": "staff"} {
		user := o.newConsoleUser()
		user.mustGetPage("/login?next=/domains", http.StatusOK, "Sign in with your account")
		_, target := user.mustGetPage("/login/account?next=/domains", http.StatusSeeOther, "")
		callbackURL := provider.logIn(name, target)
		if _, next := user.mustGetPage(callbackURL, http.StatusOK, ""); next != "/domains" {
			t.Errorf("%s is redirected to %q after login, want /domains", name, next)
		}
		user.mustGetPage("/domains", http.StatusOK, "single sign-on")
		tokens := o.mustRunCLI("token", "list")
		if !regexp.MustCompile(`(?m)^.*\b` + role + `\b.*single sign-on`).MatchString(tokens) {
			t.Errorf("%s has no token with the role %s:\n%s", name, role, tokens)
		}
		if name == "ada" {
			// The callback URL works only once, and only in the browser that started the login.
			o.newConsoleUser().mustGetPage(callbackURL, http.StatusForbidden,
				"expired or was started in another browser")
			user.mustGetPage(callbackURL, http.StatusForbidden, "expired or was started in another browser")
		}
		base, _ := url.Parse(user.consoleURL())
		stolenCookies := user.browser.Jar.Cookies(base)
		status, _, redirect := user.fetchPage("/logout", url.Values{})
		if status != http.StatusSeeOther || redirect != "/login" {
			t.Errorf("logout of %s: status %d, redirect %q; want 303 to /login", name, status, redirect)
		}
		if status, _, redirect := user.fetchPage("/domains", nil); status != http.StatusSeeOther ||
			!strings.HasPrefix(redirect, "/login") {
			t.Errorf("GET /domains after logout of %s: status %d, redirect %q; want 303 to /login",
				name, status, redirect)
		}
		user.browser.Jar.SetCookies(base, stolenCookies)
		if len(stolenCookies) == 0 {
			t.Errorf("%s had no cookie to copy", name)
		}
		if status, _, redirect := user.fetchPage("/domains", nil); status != http.StatusSeeOther ||
			!strings.HasPrefix(redirect, "/login") {
			t.Errorf("GET /domains with a copied cookie after logout of %s: status %d, redirect %q; want 303 to /login",
				name, status, redirect)
		}
	}

	eve := o.newConsoleUser()
	_, target := eve.mustGetPage("/login/account", http.StatusSeeOther, "")
	eve.mustGetPage(provider.logIn("eve", target), http.StatusForbidden, "you are in &#34;sales&#34;")
	o.waitForLog("identity provider login denied", "web.oidc.group_roles lists only")

	_, target = eve.mustGetPage("/login/account", http.StatusSeeOther, "")
	callbackURL := provider.logIn("ada", target)
	provider.stop()
	eve.mustGetPage(callbackURL, http.StatusBadGateway, "sign in with a token")
	if status, _, redirect := eve.fetchPage("/login", url.Values{"token": {o.token},
		"next": {"/domains"}}); status != http.StatusSeeOther || !strings.HasPrefix(redirect, "/domains") {
		t.Errorf("token login while the provider is down: status %d, redirect %q; want 303 to /domains",
			status, redirect)
	}
}
