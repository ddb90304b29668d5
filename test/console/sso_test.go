package console

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/internal/apiserver/request"
	"authd/internal/apiserver/servertest"
	"authd/internal/node/sso"
	"authd/internal/web/console"
)

// A fakeIdentityProvider has accounts for Ada and Eve. Only Ada may use the console.
type fakeIdentityProvider struct {
	issueToken    sso.TokenIssuer
	down          bool
	nextLoginUser string // the user who logs in next
}

func (p *fakeIdentityProvider) BeginLogin(context.Context) (redirectURL, loginState string, err error) {
	if p.down {
		return "", "", errors.New("no route to host")
	}
	return "/login/return?code=" + p.nextLoginUser, "what the browser keeps", nil
}

func (p *fakeIdentityProvider) FinishLogin(ctx context.Context, loginState string, query url.Values) (string, error) {
	if loginState != "what the browser keeps" || query.Get("code") != "ada" {
		return "", &api.Problem{
			Status: http.StatusForbidden,
			Code:   api.CodeForbidden,
			Detail: "You are in no group that may use this console.",
		}
	}
	return p.issueToken(ctx, "ada@acme.test", "staff")
}

func TestConsoleSingleSignOn(t *testing.T) {
	env := newTestEnv(t)
	env.AddDelegatedDomain("acme", "send.initech.example")
	now := func() time.Time { return env.Now }
	provider := &fakeIdentityProvider{issueToken: sso.NewTokenIssuer(env.Handler.RootTransport("local"), request.WithSSOUser, now)}
	b := newBrowserWithConfig(env, func(c *console.Config) { c.Provider = provider })
	if p := b.open("GET", "/login/return?code=ada", nil); p.status != http.StatusForbidden ||
		!strings.Contains(p.mainText, "was started in another browser") {
		t.Errorf("callback without a started login = %d, want 403: %s", p.status, p.mainText)
	}
	provider.nextLoginUser = "eve"
	if p := b.open("GET", "/login/account", nil); p.status != http.StatusForbidden ||
		!strings.Contains(p.mainText, "no group") {
		t.Errorf("login of an unauthorized user = %d, want 403: %s", p.status, p.mainText)
	}
	provider.nextLoginUser = "ada"
	if p := b.open("GET", "/login", nil); !strings.Contains(p.mainText, "Sign in with your account") {
		t.Errorf("login page = %s, want a single sign-on button", p.mainText)
	}
	b.open("GET", "/login/account?next=/domains", nil)
	p := b.open("GET", "/domains", nil)
	if !strings.Contains(p.source, "ada@acme.test (single sign-on), with read-only access, DNS checks and setup links") {
		t.Errorf("page after login = %d, want it to name the user and the permissions: %s", p.status, p.mainText)
	}
	entry := b.open("GET", "/audit?type=token.*&manual=1", nil).elements("td")[:2] // the event and its actor
	if got, want := textContent(entry[1]), "ada@acme.test (single sign-on)"; got != want {
		t.Errorf("actor of %q = %q, want %q", textContent(entry[0]), got, want)
	}
	adaTokens := func() (list []string) {
		for _, token := range servertest.Decode[api.TokenList](env,
			env.MustDo(http.StatusOK, "GET", "/v1/tokens", "")).Items {
			if strings.HasPrefix(token.Note, "ada@") {
				list = append(list, token.ID)
			}
		}
		return list
	}
	before := adaTokens()
	env.AdvanceTime(13 * time.Hour)
	if p := b.open("GET", "/domains", nil); !strings.Contains(p.mainText, "Sign in") {
		t.Errorf("page after 13 hours = %s, want the login form", p.mainText)
	}
	b.open("GET", "/login/account", nil)
	if after := adaTokens(); len(before) != 1 || len(after) != 1 || before[0] == after[0] {
		t.Errorf("user's tokens = %v, and %v after the next login; want one token, replaced by a new one",
			before, after)
	}
	provider.down = true
	if p := b.open("GET", "/login/account", nil); p.status != http.StatusBadGateway ||
		!strings.Contains(p.mainText, "sign in with a token") {
		t.Errorf("login while the provider is down = %d, want 502 with a hint to use a token: %s", p.status, p.mainText)
	}
}

func TestLoginEndsReplacedSession(t *testing.T) {
	const name = "__Host-authd"
	env := newTestEnv(t)
	issuer := sso.NewTokenIssuer(env.Handler.RootTransport("local"), request.WithSSOUser, func() time.Time { return env.Now })
	provider := &fakeIdentityProvider{issueToken: issuer, nextLoginUser: "ada"}
	b := newBrowserWithConfig(env, func(c *console.Config) { c.Provider = provider })
	for way, logIn := range map[string]func(){
		"token": func() { b.open("POST", "/login", url.Values{"token": {env.Tokens["staff"]}}) },
		"single sign-on": func() {
			w := httptest.NewRecorder()
			b.handler.ServeHTTP(w, b.newRequest("GET", "/login/account", nil))
			// The browser withholds the session cookie when it returns from the provider.
			b.cookies = map[string]*http.Cookie{"state": w.Result().Cookies()[0]}
			b.open("GET", w.Header().Get("Location"), nil)
		},
	} {
		clear(b.cookies)
		b.signIn(env.Tokens["admin"])
		first := b.cookies[name]
		logIn()
		if status := b.getStatus("/domains"); status != http.StatusOK {
			t.Errorf("%s: status with the second cookie = %d, want 200", way, status)
		}
		b.cookies[name] = first
		if status := b.getStatus("/domains"); status != http.StatusSeeOther {
			t.Errorf("%s: status with the first cookie = %d, want a redirect to the login", way, status)
		}
	}
}
