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
	BeginLogin(ctx context.Context) (address, keep string, err error)
	// End returns an access token for a person who came back with a query. An *api.Problem says for that person why there is
	// none. An error around it says more for the log.
	FinishLogin(ctx context.Context, keep string, answer url.Values) (token string, err error)
}

// providerTime is how long people may take to log in at the provider.
const providerTime = 15 * time.Minute

// providerCookie is what a browser keeps meanwhile. Another site's page leads back to us, so the browser must send the
// cookie then too.
func providerCookie(r *http.Request) http.Cookie {
	c := cookieFor(r)
	c.Name += "-login"
	c.SameSite = http.SameSiteLaxMode
	return c
}

// Anybody can begin and end a log-in at the provider, and each wrong one costs a line in the log and a request to the provider. So an address
// with many wrong ones has to wait. A token always works.

const (
	freeTries    = 5                // wrong log-ins from an address before it has to wait
	longestPause = time.Minute      // between two tries
	triesFor     = 15 * time.Minute // until an address counts as new
	maxGuessers  = 10_000           // addresses that are remembered
)

// tries slows down log-ins at the provider that end wrongly, by address. The zero value is ready.
type tries struct {
	mu sync.Mutex // guards what follows
	by map[netip.Prefix]tried
}

type tried struct {
	wrong int
	last  time.Time
}

// pause is how long an address waits after its last try.
func (g tried) pause() time.Duration {
	if g.wrong < freeTries {
		return 0
	}
	return min(time.Second<<min(g.wrong-freeTries, 10), longestPause)
}

// try counts a try as wrong until right says otherwise. It returns how long to wait first.
func (g *tries) try(client string, now time.Time) (wait time.Duration) {
	from := guesser(client)
	g.mu.Lock()
	defer g.mu.Unlock()
	one := g.by[from]
	if now.Sub(one.last) > triesFor {
		one = tried{}
	}
	if wait = one.last.Add(one.pause()).Sub(now); wait > 0 {
		return wait
	}
	if g.by == nil {
		g.by = map[netip.Prefix]tried{}
	}
	if len(g.by) >= maxGuessers {
		for other, old := range g.by { // all that count as new, and otherwise any
			if delete(g.by, other); now.Sub(old.last) <= triesFor {
				break
			}
		}
	}
	g.by[from] = tried{one.wrong + 1, now}
	return 0
}

// right takes back what try counted.
func (g *tries) right(client string) {
	from := guesser(client)
	g.mu.Lock()
	defer g.mu.Unlock()
	one := g.by[from]
	if one.wrong--; one.wrong <= 0 {
		delete(g.by, from)
		return
	}
	g.by[from] = one
}

// tooMany counts a log-in at the provider as wrong until tries.right is called. If there were too many, it says so to the browser.
func (h *Handler) tooMany(w http.ResponseWriter, r *http.Request) bool {
	wait := h.tries.try(r.RemoteAddr, h.config.Now())
	if wait <= 0 {
		return false
	}
	seconds := int((wait + time.Second - 1) / time.Second)
	w.Header().Set("Retry-After", fmt.Sprint(seconds))
	h.showLogin(w, r, http.StatusTooManyRequests, loginForm{NextPath: "/", ErrorText: fmt.Sprintf(
		"There were too many wrong log-ins from your address. Sign in with a token, or try again in %s.", webui.FormatDuration(time.Duration(seconds)*time.Second))})
	return true
}

func (h *Handler) toProvider(w http.ResponseWriter, r *http.Request) {
	if h.tooMany(w, r) {
		return
	}
	address, keep, err := h.config.Provider.BeginLogin(r.Context())
	if err == nil {
		keep, err = h.seal(providerKey, localPath(r.FormValue("next"))+"\n"+keep, providerTime)
	}
	if err != nil {
		h.noProvider(w, r, err)
		return
	}
	h.tries.right(r.RemoteAddr)
	c := providerCookie(r)
	c.Value, c.MaxAge = keep, int(providerTime/time.Second)
	http.SetCookie(w, &c)
	http.Redirect(w, r, address, http.StatusSeeOther)
}

func (h *Handler) fromProvider(w http.ResponseWriter, r *http.Request) {
	c := providerCookie(r)
	next, keep := "/", ""
	if had, err := r.Cookie(c.Name); err == nil {
		if text, err := h.unseal(providerKey, had.Value); err == nil {
			next, keep, _ = strings.Cut(text, "\n")
		}
	}
	if keep == "" { // any web page can send a browser here, also for an image, and that is no wrong log-in
		h.showLogin(w, r, http.StatusForbidden, loginForm{NextPath: "/", ErrorText: "This log-in did not begin in this browser, or it took too long. Begin again."})
		return
	}
	if h.tooMany(w, r) {
		return
	}
	c.MaxAge = -1 // it works once
	http.SetCookie(w, &c)
	token, err := h.config.Provider.FinishLogin(r.Context(), keep, r.URL.Query())
	if err == nil {
		err = h.begin(w, r, token)
	}
	if err != nil {
		h.noProvider(w, r, err)
		return
	}
	h.tries.right(r.RemoteAddr)
	h.leadIn(w, r, next)
}

// noProvider says why somebody is not logged in.
func (h *Handler) noProvider(w http.ResponseWriter, r *http.Request, err error) {
	if p, ok := errors.AsType[*api.Problem](err); ok && p.Code == api.CodeForbidden {
		h.config.Logger.Warn("somebody may not log in with an account at the provider", "error", err)
		h.showLogin(w, r, p.Status, loginForm{NextPath: "/", ErrorText: p.Detail})
		return
	}
	h.config.Logger.Warn("nobody can log in with an account at the provider", "error", err)
	h.showLogin(w, r, http.StatusBadGateway, loginForm{NextPath: "/", ErrorText: "That did not work. Try again, or sign in with a token. The node’s log says more."})
}
