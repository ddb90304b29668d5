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
	"authd/internal/webui"
)

// Provider lets people log in with their accounts elsewhere.
type IdentityProvider interface {
	// Begin returns the address where a person logs in, and what their browser must keep until they come back.
	BeginLogin(ctx context.Context) (authURL, state string, err error)
	// End returns an access token for a person who came back with a query. An *api.Problem says for that person why there is
	// none. An error around it says more for the log.
	FinishLogin(ctx context.Context, state string, query url.Values) (token string, err error)
}

// providerTime is how long people may take to log in at the provider.
const providerLoginTTL = 15 * time.Minute

// providerCookie is what a browser keeps meanwhile. Another site's page leads back to us, so the browser must send the
// cookie then too.
func providerCookie(r *http.Request) http.Cookie {
	c := sessionCookie(r)
	c.Name += "-login"
	c.SameSite = http.SameSiteLaxMode
	return c
}

// Anybody can begin and end a log-in at the provider, and each wrong one costs a line in the log and a request to the provider. So an address
// with many wrong ones has to wait. A token always works.

const (
	maxFreeLoginFailures = 5                // wrong log-ins from an address before it has to wait
	maxLoginBackoff      = time.Minute      // between two tries
	loginFailureTTL      = 15 * time.Minute // until an address counts as new
	maxLoginSources      = 10_000           // addresses that are remembered
)

// tries slows down log-ins at the provider that end wrongly, by address. The zero value is ready.
type loginLimiter struct {
	mu       sync.Mutex // guards what follows
	bySource map[netip.Prefix]loginFailures
}

type loginFailures struct {
	count int
	last  time.Time
}

// pause is how long an address waits after its last try.
func (f loginFailures) backoff() time.Duration {
	if f.count < maxFreeLoginFailures {
		return 0
	}
	return min(time.Second<<min(f.count-maxFreeLoginFailures, 10), maxLoginBackoff)
}

// try counts a try as wrong until right says otherwise. It returns how long to wait first.
func (l *loginLimiter) recordAttempt(client string, now time.Time) (wait time.Duration) {
	source := sourcePrefix(client)
	l.mu.Lock()
	defer l.mu.Unlock()
	f := l.bySource[source]
	if now.Sub(f.last) > loginFailureTTL {
		f = loginFailures{}
	}
	if wait = f.last.Add(f.backoff()).Sub(now); wait > 0 {
		return wait
	}
	if l.bySource == nil {
		l.bySource = map[netip.Prefix]loginFailures{}
	}
	if len(l.bySource) >= maxLoginSources {
		for other, old := range l.bySource { // all that count as new, and otherwise any
			if delete(l.bySource, other); now.Sub(old.last) <= loginFailureTTL {
				break
			}
		}
	}
	l.bySource[source] = loginFailures{f.count + 1, now}
	return 0
}

// right takes back what try counted.
func (l *loginLimiter) recordSuccess(client string) {
	source := sourcePrefix(client)
	l.mu.Lock()
	defer l.mu.Unlock()
	f := l.bySource[source]
	if f.count--; f.count <= 0 {
		delete(l.bySource, source)
		return
	}
	l.bySource[source] = f
}

// tooMany counts a log-in at the provider as wrong until tries.right is called. If there were too many, it says so to the browser.
func (h *Handler) rejectIfLimited(w http.ResponseWriter, r *http.Request) bool {
	wait := h.loginLimiter.recordAttempt(r.RemoteAddr, h.config.Now())
	if wait <= 0 {
		return false
	}
	seconds := int((wait + time.Second - 1) / time.Second)
	w.Header().Set("Retry-After", fmt.Sprint(seconds))
	h.renderLogin(w, r, http.StatusTooManyRequests, loginForm{NextPath: "/", ErrorText: fmt.Sprintf(
		"There were too many wrong log-ins from your address. Sign in with a token, or try again in %s.", webui.FormatDuration(time.Duration(seconds)*time.Second))})
	return true
}

func (h *Handler) serveProviderLogin(w http.ResponseWriter, r *http.Request) {
	if h.rejectIfLimited(w, r) {
		return
	}
	authURL, state, err := h.config.Provider.BeginLogin(r.Context())
	if err == nil {
		state, err = h.sealCookie(providerKeyPurpose, localPath(r.FormValue("next"))+"\n"+state, providerLoginTTL)
	}
	if err != nil {
		h.renderProviderError(w, r, err)
		return
	}
	h.loginLimiter.recordSuccess(r.RemoteAddr)
	c := providerCookie(r)
	c.Value, c.MaxAge = state, int(providerLoginTTL/time.Second)
	http.SetCookie(w, &c)
	http.Redirect(w, r, authURL, http.StatusSeeOther)
}

func (h *Handler) serveProviderCallback(w http.ResponseWriter, r *http.Request) {
	c := providerCookie(r)
	next, state := "/", ""
	if cookie, err := r.Cookie(c.Name); err == nil {
		if text, err := h.openCookie(providerKeyPurpose, cookie.Value); err == nil {
			next, state, _ = strings.Cut(text, "\n")
		}
	}
	if state == "" { // any web page can send a browser here, also for an image, and that is no wrong log-in
		h.renderLogin(w, r, http.StatusForbidden, loginForm{NextPath: "/", ErrorText: "This log-in did not begin in this browser, or it took too long. Begin again."})
		return
	}
	if h.rejectIfLimited(w, r) {
		return
	}
	c.MaxAge = -1 // it works once
	http.SetCookie(w, &c)
	token, err := h.config.Provider.FinishLogin(r.Context(), state, r.URL.Query())
	if err == nil {
		err = h.startSession(w, r, token)
	}
	if err != nil {
		h.renderProviderError(w, r, err)
		return
	}
	h.loginLimiter.recordSuccess(r.RemoteAddr)
	h.renderLoggedIn(w, r, next)
}

// noProvider says why somebody is not logged in.
func (h *Handler) renderProviderError(w http.ResponseWriter, r *http.Request, err error) {
	if p, ok := errors.AsType[*api.Problem](err); ok && p.Code == api.CodeForbidden {
		h.config.Logger.Warn("somebody may not log in with an account at the provider", "error", err)
		h.renderLogin(w, r, p.Status, loginForm{NextPath: "/", ErrorText: p.Detail})
		return
	}
	h.config.Logger.Warn("nobody can log in with an account at the provider", "error", err)
	h.renderLogin(w, r, http.StatusBadGateway, loginForm{NextPath: "/", ErrorText: "That did not work. Try again, or sign in with a token. The node’s log says more."})
}
