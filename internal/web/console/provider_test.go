package console

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/url"
	"testing"

	"authd/internal/web/webui/webuitest"
)

// A denyingIdentityProvider is an [IdentityProvider] that fails every login.
type denyingIdentityProvider struct{ calls int }

func (*denyingIdentityProvider) BeginLogin(context.Context) (authURL, state string, err error) {
	return "https://provider.example/", "state", nil
}

func (p *denyingIdentityProvider) FinishLogin(context.Context, string, url.Values) (string, error) {
	p.calls++
	return "", errors.New("unknown authorization code")
}

// Anyone can forge a callback from the identity provider, and that must not flood the log or the
// provider.
func TestForgedSSOLoginsAreRateLimited(t *testing.T) {
	h := newConsole(t, &webuitest.FakeAPI{})
	log := &bytes.Buffer{}
	provider := &denyingIdentityProvider{}
	h.config.Logger = slog.New(slog.NewTextHandler(log, nil))
	h.config.Provider = provider
	server := webuitest.Handler(t, h)
	for range 100 {
		// Without a cookie, like requests for images on another site.
		if w := webuitest.Browse(server, "/login/return?code=invented", nil); w.Code != http.StatusForbidden {
			t.Fatalf("callback without a cookie = %d %s, want 403", w.Code, w.Body)
		}
	}
	if log.Len() > 0 || provider.calls > 0 {
		t.Errorf("callbacks without a cookie caused %d provider calls and the log %q, want none", provider.calls, log)
	}
	cookies := webuitest.Browse(server, "/login/account", nil).Result().Cookies()
	if len(cookies) != 1 {
		t.Fatalf("login after cross-site callbacks set the cookies %v, want one", cookies)
	}
	callback := func() *httptest.ResponseRecorder {
		r := httptest.NewRequest(http.MethodGet, "https://setup.acme.example/login/return?code=invented", nil)
		w := httptest.NewRecorder()
		r.AddCookie(cookies[0])
		server.ServeHTTP(w, r)
		return w
	}
	for range 100 {
		w := webuitest.Browse(server, "/login/account", nil)
		if w.Code != http.StatusSeeOther && w.Code != http.StatusTooManyRequests {
			t.Fatalf("GET /login/account = %d %s, want 303 or 429", w.Code, w.Body)
		}
		callback()
	}
	if lines := bytes.Count(log.Bytes(), []byte("\n")); lines == 0 || lines > 2*loginFailuresBeforeBackoff {
		t.Errorf("100 failed logins caused %d log lines, want 1 to %d", lines, 2*loginFailuresBeforeBackoff)
	}
	if provider.calls > 2*loginFailuresBeforeBackoff {
		t.Errorf("100 failed logins caused %d provider calls, want at most %d",
			provider.calls, 2*loginFailuresBeforeBackoff)
	}
	if page := callback(); page.Code != http.StatusTooManyRequests || page.Header().Get("Retry-After") == "" {
		t.Errorf("callback after 100 failures = %d %s, want 429 with Retry-After", page.Code, page.Body)
	}
}
