package setuppage

import (
	"errors"
	"net/http"
	"net/url"
	"strings"
	"time"

	"authd/api"
	"authd/internal/snippet"
	"authd/internal/webui"
)

// Register adds the pages that a customer opens from a set-up link. The link's secret is all that a
// caller needs. GET changes nothing: mail scanners open links too.
func (h *Handler) Register(mux *http.ServeMux) {
	mux.HandleFunc("GET /s/{link}", h.setup)
	mux.HandleFunc("GET /s/{link}/back", h.setupBack)
	mux.HandleFunc("GET /s/{link}/steps.txt", h.setupSteps)
	mux.HandleFunc("POST /s/{link}/check", h.setupCheck)
	mux.HandleFunc("GET /s/{link}/check", h.setupChecked)
	mux.HandleFunc("POST /s/{link}/way", h.setupWay)
	mux.HandleFunc("POST /s/{link}/want", h.setupWant)
}

// asked is what the address of a set-up page says beside its link. The page needs no other memory.
type asked struct {
	UseTXTKeys    bool   // show TXT records to paste
	Returned      bool   // the provider sent the customer back, and has the change
	Declined      bool   // the provider sent the customer back without it
	LinkRequested bool   // the customer asked for a new link
	Language      string // that somebody chose
}

func readAsked(q url.Values) asked {
	return asked{UseTXTKeys: q.Has("paste"), Returned: q.Has("returned"), Declined: q.Has("declined"), LinkRequested: q.Has("wanted"), Language: q.Get("language")}
}

// pasteCookie remembers that the customer chose TXT records. The link in their e-mail does not say so.
const pasteCookie = "paste"

// askedOf is what the address says, and what the browser remembers.
func askedOf(r *http.Request) asked {
	a := readAsked(r.URL.Query())
	_, err := r.Cookie(pasteCookie)
	a.UseTXTKeys = a.UseTXTKeys || err == nil
	return a
}

// remember has the browser keep or forget the choice, for this link alone.
func remember(w http.ResponseWriter, r *http.Request, paste bool) {
	c := http.Cookie{
		Name: pasteCookie, Value: "1", Path: "/s/" + url.PathEscape(r.PathValue("link")), MaxAge: -1,
		HttpOnly: true, Secure: r.TLS != nil || !webui.IsLoopback(r.Host), SameSite: http.SameSiteLaxMode,
	}
	if paste {
		c.MaxAge = int(longestLink / time.Second)
	}
	http.SetCookie(w, &c)
}

// longestLink is how long a set-up link can work.
const longestLink = 90 * 24 * time.Hour

// Query is the same, for an address.
func (a asked) Query() string {
	var params []string
	for _, one := range []struct {
		is   bool
		word string
	}{
		{a.UseTXTKeys, "paste"}, {a.Returned, "returned"}, {a.Declined, "declined"}, {a.LinkRequested, "wanted"},
		{a.Language != "", "language=" + url.QueryEscape(a.Language)},
	} {
		if one.is {
			params = append(params, one.word)
		}
	}
	if len(params) == 0 {
		return ""
	}
	return "?" + strings.Join(params, "&")
}

func (h *Handler) setup(w http.ResponseWriter, r *http.Request) {
	s, err := h.client(r).Setup(r.Context())
	if err != nil {
		h.setupTrouble(w, r, err)
		return
	}
	h.showSetup(w, r, &s)
}

func (h *Handler) showSetup(w http.ResponseWriter, r *http.Request, s *api.Setup) {
	v := viewSetup(s, r.PathValue("link"), askedOf(r), h.config.Language(r), h.config.Now())
	if v.FrameAncestorList = ancestors(s.FrameAncestors); v.FrameAncestorList != "" {
		w.Header().Set("Content-Security-Policy", webui.ContentSecurityPolicy(v.FrameAncestorList))
	}
	v.ShareURL = pageAddress(r, s.Appearance)
	h.templates.Render(w, http.StatusOK, v.template(), h.spoken(r, s.Appearance, v))
}

// ancestors are the origins of pages that may have this one within them, with blanks between. The API has checked them; what could say
// more than one origin is left out all the same.
func ancestors(frames []string) string {
	var list []string
	for _, f := range frames {
		if u, err := url.Parse(f); err == nil && u.Scheme+"://"+u.Host == f && !strings.ContainsAny(f, " ;,'\"") {
			list = append(list, f)
		}
	}
	return strings.Join(list, " ")
}

// pageAddress is where a colleague finds the same page, with what somebody chose on it.
func pageAddress(r *http.Request, a api.Appearance) string {
	base := a.Address
	if base == "" {
		base = "https://" + r.Host
		if r.TLS == nil && webui.IsLoopback(r.Host) {
			base = "http://" + r.Host
		}
	}
	chosen := askedOf(r)
	return strings.TrimSuffix(base, "/") + setupAddress(r, asked{UseTXTKeys: chosen.UseTXTKeys, Language: chosen.Language})
}

// setupTrouble shows why there is no page. A link that is forged, revoked or cut off looks the same to
// everybody.
func (h *Handler) setupTrouble(w http.ResponseWriter, r *http.Request, err error) {
	name, status := "trouble", http.StatusServiceUnavailable
	var data any = setupAddress(r, asked{Language: r.URL.Query().Get("language")})
	var p *api.Problem
	switch {
	case !errors.As(err, &p):
	case p.Code == api.CodeSetupLinkExpired:
		name, status, data = "expired", http.StatusGone, expired{}
		if p.CanRequestLink {
			data = expired{RequestURL: wantAddress(r), LinkRequested: r.URL.Query().Has("wanted")}
		}
	case p.Code == api.CodeSuspended:
		name, status = "suspended", http.StatusForbidden
	case p.Status == http.StatusUnauthorized, p.Status == http.StatusNotFound, p.Status == http.StatusGone, p.Status == http.StatusForbidden:
		name, status = "unknown", http.StatusNotFound
	case p.Status == http.StatusTooManyRequests:
		status = p.Status
	case p.Status == http.StatusConflict, p.Status == http.StatusUnprocessableEntity:
		name, status = "refused", p.Status
	}
	if name == "trouble" {
		h.config.Logger.Warn("a set-up page was not shown", "error", err)
		w.Header().Set("Retry-After", "10")
	}
	h.templates.Render(w, status, name, h.spoken(r, webui.Brand(r.Context(), h.client(r)), data))
}

// expired is what the page of a link that has ended shows.
type expired struct {
	RequestURL            string // where the customer asks for a new link; empty: nobody would hear it
	LinkRequested, Failed bool   // they did; that did not work
}

func wantAddress(r *http.Request) string {
	return "/s/" + url.PathEscape(r.PathValue("link")) + "/want" + asked{Language: r.URL.Query().Get("language")}.Query()
}

// setupWant asks the platform for a new link. If that fails, the customer learns whom to ask: to try again would not help
// for long.
func (h *Handler) setupWant(w http.ResponseWriter, r *http.Request) {
	err := h.client(r).RequestSetupLink(r.Context())
	var p *api.Problem
	switch {
	case err == nil:
		http.Redirect(w, r, setupAddress(r, asked{LinkRequested: true, Language: r.URL.Query().Get("language")}), http.StatusSeeOther)
	case errors.As(err, &p) && (p.Status == http.StatusUnauthorized || p.Status == http.StatusForbidden || p.Status == http.StatusNotFound):
		h.setupTrouble(w, r, err)
	default:
		h.config.Logger.Warn("a customer could not ask for a new set-up link", "error", err)
		h.templates.Render(w, http.StatusServiceUnavailable, "expired", h.spoken(r, webui.Brand(r.Context(), h.client(r)), expired{Failed: true}))
	}
}

// setupAddress is the address of the page on this host.
func setupAddress(r *http.Request, a asked) string {
	return "/s/" + url.PathEscape(r.PathValue("link")) + a.Query()
}

// setupCheck has authd check the customer's DNS now, and shows what it found. Another request might show an
// older check: the leader's own.
func (h *Handler) setupCheck(w http.ResponseWriter, r *http.Request) {
	s, err := h.client(r).CheckSetup(r.Context())
	if err != nil {
		h.setupTrouble(w, r, err)
		return
	}
	h.showSetup(w, r, &s)
}

// setupChecked is for who opens the address of the button.
func (h *Handler) setupChecked(w http.ResponseWriter, r *http.Request) {
	http.Redirect(w, r, setupAddress(r, readAsked(r.URL.Query())), http.StatusSeeOther)
}

// choicePause is how long a customer waits for a change that the API wants to have later.
const choicePause = 6 * time.Second

// setupWay changes how the customer sets the domain up. Records to paste are another view of CNAME mode.
func (h *Handler) setupWay(w http.ResponseWriter, r *http.Request) {
	way := r.PostFormValue("way")
	mode := way
	if way == wayPaste {
		mode = wayCNAME
	}
	c := h.client(r)
	s, err := c.Setup(r.Context())
	if err == nil && s.Domain.Mode != mode {
		_, err = c.SetSetupMode(r.Context(), api.SetupMode{Mode: mode})
		var p *api.Problem
		if errors.As(err, &p) && p.Code == api.CodeTooManyRequests && p.RetryAfter <= choicePause { // people try the buttons
			select {
			case <-time.After(p.RetryAfter):
			case <-r.Context().Done():
			}
			_, err = c.SetSetupMode(r.Context(), api.SetupMode{Mode: mode})
		}
	}
	if err != nil {
		h.setupTrouble(w, r, err)
		return
	}
	remember(w, r, way == wayPaste)
	http.Redirect(w, r, setupAddress(r, asked{UseTXTKeys: way == wayPaste, Language: r.URL.Query().Get("language")}), http.StatusSeeOther)
}

// setupBack is where the provider sends the customer after one click. What it says proves nothing: only DNS
// does. So it changes nothing but the words.
func (h *Handler) setupBack(w http.ResponseWriter, r *http.Request) {
	q := r.URL.Query()
	declined := q.Has("error")
	http.Redirect(w, r, setupAddress(r, asked{Returned: !declined, Declined: declined, Language: q.Get("language")}), http.StatusSeeOther)
}

// setupSteps is the records as text, to copy or to send.
func (h *Handler) setupSteps(w http.ResponseWriter, r *http.Request) {
	s, err := h.client(r).Setup(r.Context())
	if err != nil {
		h.setupTrouble(w, r, err)
		return
	}
	format := r.URL.Query().Get("format")
	if format == "" {
		format = "text"
	}
	text, err := snippet.Render(s, format, snippet.Options{UseTXTKeys: askedOf(r).UseTXTKeys, SetupURL: pageAddress(r, s.Appearance), Language: h.config.Language(r)})
	if err != nil {
		http.Error(w, err.Error(), http.StatusNotFound)
		return
	}
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	_, _ = w.Write([]byte(text)) // the browser is gone
}
