package console

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"net/url"
	"strings"
	"sync"
	"time"

	"authd/api"
	"authd/api/english"
)

// An IdentityProvider lets staff log in with their accounts at the platform's single sign-on
// service.
type IdentityProvider interface {
	// BeginLogin returns the URL at which the user logs in, and state that the browser must keep
	// until it returns.
	BeginLogin(ctx context.Context) (authURL, state string, err error)
	// FinishLogin returns an access token for a user who has returned with the given query. If the
	// user is denied, the error wraps an [*api.Problem] whose detail is shown to the user. The
	// whole error is logged.
	FinishLogin(ctx context.Context, state string, query url.Values) (token string, err error)
}

// ssoLoginTTL is how long a user may take to log in at the identity provider.
const ssoLoginTTL = 15 * time.Minute

// ssoLoginCookie returns the cookie that holds the login state. It uses SameSite=Lax, because the
// browser must send it when the provider redirects back.
func ssoLoginCookie(r *http.Request) http.Cookie {
	c := sessionCookie(r)
	c.Name += "-login"
	c.SameSite = http.SameSiteLaxMode
	return c
}

// Anyone can start and finish a provider login, and each failure costs a log line and a request to
// the provider. Addresses with many failures must therefore wait. Login with a token is never
// limited.

const (
	loginFailuresBeforeBackoff = 5                // before an address has to wait
	maxLoginBackoff            = time.Minute      // between two attempts
	loginFailureTTL            = 15 * time.Minute // how long failures are remembered
	maxTrackedLoginSources     = 10_000           // addresses that are tracked
)

// A loginLimiter delays provider logins from addresses with many failures. The zero value is ready
// to use.
type loginLimiter struct {
	mu               sync.Mutex // guards failuresBySource
	failuresBySource map[netip.Prefix]loginFailures
}

type loginFailures struct {
	count         int
	lastAttemptAt time.Time
}

// backoff returns how long the address must wait after its last attempt.
func (f loginFailures) backoff() time.Duration {
	if f.count < loginFailuresBeforeBackoff {
		return 0
	}
	return min(time.Second<<min(f.count-loginFailuresBeforeBackoff, 10), maxLoginBackoff)
}

// recordAttempt counts a login attempt as a failure until recordSuccess is called. If the client
// must wait, it counts nothing and returns the remaining time.
func (l *loginLimiter) recordAttempt(client string, now time.Time) (wait time.Duration) {
	source := clientNetworkPrefix(client)
	l.mu.Lock()
	defer l.mu.Unlock()
	f := l.failuresBySource[source]
	if now.Sub(f.lastAttemptAt) > loginFailureTTL {
		f = loginFailures{}
	}
	wait = f.lastAttemptAt.Add(f.backoff()).Sub(now)
	if wait > 0 {
		return wait
	}
	if l.failuresBySource == nil {
		l.failuresBySource = map[netip.Prefix]loginFailures{}
	}
	if len(l.failuresBySource) >= maxTrackedLoginSources {
		for other, old := range l.failuresBySource {
			// Delete entries in random order, up to and including the first that has not expired.
			delete(l.failuresBySource, other)
			if now.Sub(old.lastAttemptAt) <= loginFailureTTL {
				break
			}
		}
	}
	l.failuresBySource[source] = loginFailures{f.count + 1, now}
	return 0
}

// recordSuccess removes the failure that recordAttempt counted.
func (l *loginLimiter) recordSuccess(client string) {
	source := clientNetworkPrefix(client)
	l.mu.Lock()
	defer l.mu.Unlock()
	f := l.failuresBySource[source]
	f.count--
	if f.count <= 0 {
		delete(l.failuresBySource, source)
		return
	}
	l.failuresBySource[source] = f
}

// rejectIfLoginRateLimited records a provider login attempt. If the client must wait, it renders an
// error and returns true.
func (h *Handler) rejectIfLoginRateLimited(w http.ResponseWriter, r *http.Request) bool {
	wait := h.ssoLoginLimiter.recordAttempt(r.RemoteAddr, h.config.Now())
	if wait <= 0 {
		return false
	}
	seconds := int((wait + time.Second - 1) / time.Second)
	w.Header().Set("Retry-After", fmt.Sprint(seconds))
	h.renderLoginError(w, http.StatusTooManyRequests, fmt.Sprintf(
		"Too many failed sign-in attempts from your IP address. Sign in with a token, or try again in %s.",
		english.Count(seconds, "second")))
	return true
}

func (h *Handler) serveSSOLogin(w http.ResponseWriter, r *http.Request) {
	if h.rejectIfLoginRateLimited(w, r) {
		return
	}
	authURL, state, err := h.config.Provider.BeginLogin(r.Context())
	if err == nil {
		// The browser withholds the session cookie when it returns from another site, so the login
		// state carries the session that this login replaces.
		parts := []string{safeRedirectPath(r.FormValue("next")), sessionCookieValue(r), state}
		state, err = h.sealCookie(ssoLoginKeyPurpose, strings.Join(parts, "\n"), ssoLoginTTL)
	}
	if err != nil {
		h.renderSSOError(w, err)
		return
	}
	h.ssoLoginLimiter.recordSuccess(r.RemoteAddr)
	c := ssoLoginCookie(r)
	c.Value = state
	c.MaxAge = int(ssoLoginTTL / time.Second)
	http.SetCookie(w, &c)
	http.Redirect(w, r, authURL, http.StatusSeeOther)
}

func (h *Handler) serveSSOCallback(w http.ResponseWriter, r *http.Request) {
	c := ssoLoginCookie(r)
	next, replaced, state := "/", "", ""
	if cookie, err := r.Cookie(c.Name); err == nil {
		if text, err := h.openCookie(ssoLoginKeyPurpose, cookie.Value); err == nil {
			next, text, _ = strings.Cut(text, "\n")
			replaced, state, _ = strings.Cut(text, "\n")
		}
	}
	if state == "" {
		// Any web page can send a browser here, even through an image, so this does not count as a
		// failure.
		h.renderLoginError(w, http.StatusForbidden,
			"This login expired or was started in another browser. Log in again.")
		return
	}
	if h.rejectIfLoginRateLimited(w, r) {
		return
	}
	c.MaxAge = -1 // the state is single-use
	http.SetCookie(w, &c)
	token, err := h.config.Provider.FinishLogin(r.Context(), state, r.URL.Query())
	if err == nil {
		err = h.startSession(w, r, token, replaced)
	}
	if err != nil {
		h.renderSSOError(w, err)
		return
	}
	h.ssoLoginLimiter.recordSuccess(r.RemoteAddr)
	h.renderPostLoginRedirect(w, next)
}

// renderSSOError logs why a provider login failed, and shows the login page with an explanation.
func (h *Handler) renderSSOError(w http.ResponseWriter, err error) {
	if p, ok := errors.AsType[*api.Problem](err); ok && p.Code == api.CodeForbidden {
		h.config.Logger.Warn("identity provider login denied", "error", err)
		h.renderLoginError(w, p.Status, p.Detail)
		return
	}
	h.config.Logger.Warn("identity provider login failed", "error", err)
	h.renderLoginError(w, http.StatusBadGateway,
		"Single sign-on failed. Try again, or sign in with a token. See the node’s log for details.")
}
