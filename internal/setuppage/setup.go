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
	mux.HandleFunc("GET /s/{link}", h.serveSetup)
	mux.HandleFunc("GET /s/{link}/back", h.serveProviderReturn)
	mux.HandleFunc("GET /s/{link}/steps.txt", h.serveSnippet)
	mux.HandleFunc("POST /s/{link}/check", h.serveCheck)
	mux.HandleFunc("GET /s/{link}/check", h.redirectFromCheck)
	mux.HandleFunc("POST /s/{link}/way", h.serveSetMode)
	mux.HandleFunc("POST /s/{link}/want", h.serveRequestLink)
}

// asked is what the address of a set-up page says beside its link. The page needs no other memory.
type pageParams struct {
	UseTXTKeys    bool   // show TXT records to paste
	Returned      bool   // the provider sent the customer back, and has the change
	Declined      bool   // the provider sent the customer back without it
	LinkRequested bool   // the customer asked for a new link
	Language      string // that somebody chose
}

func parsePageParams(q url.Values) pageParams {
	return pageParams{UseTXTKeys: q.Has("paste"), Returned: q.Has("returned"), Declined: q.Has("declined"), LinkRequested: q.Has("wanted"), Language: q.Get("language")}
}

// pasteCookie remembers that the customer chose TXT records. The link in their e-mail does not say so.
const txtKeysCookie = "paste"

// askedOf is what the address says, and what the browser remembers.
func pageParamsWithCookie(r *http.Request) pageParams {
	params := parsePageParams(r.URL.Query())
	_, err := r.Cookie(txtKeysCookie)
	params.UseTXTKeys = params.UseTXTKeys || err == nil
	return params
}

// remember has the browser keep or forget the choice, for this link alone.
func setTXTKeysCookie(w http.ResponseWriter, r *http.Request, useTXTKeys bool) {
	c := http.Cookie{
		Name: txtKeysCookie, Value: "1", Path: "/s/" + url.PathEscape(r.PathValue("link")), MaxAge: -1,
		HttpOnly: true, Secure: r.TLS != nil || !webui.IsLoopback(r.Host), SameSite: http.SameSiteLaxMode,
	}
	if useTXTKeys {
		c.MaxAge = int(maxLinkTTL / time.Second)
	}
	http.SetCookie(w, &c)
}

// longestLink is how long a set-up link can work.
const maxLinkTTL = 90 * 24 * time.Hour

// Query is the same, for an address.
func (p pageParams) Query() string {
	var parts []string
	for _, param := range []struct {
		set  bool
		text string
	}{
		{p.UseTXTKeys, "paste"}, {p.Returned, "returned"}, {p.Declined, "declined"}, {p.LinkRequested, "wanted"},
		{p.Language != "", "language=" + url.QueryEscape(p.Language)},
	} {
		if param.set {
			parts = append(parts, param.text)
		}
	}
	if len(parts) == 0 {
		return ""
	}
	return "?" + strings.Join(parts, "&")
}

func (h *Handler) serveSetup(w http.ResponseWriter, r *http.Request) {
	s, err := h.client(r).Setup(r.Context())
	if err != nil {
		h.renderError(w, r, err)
		return
	}
	h.renderSetup(w, r, &s)
}

func (h *Handler) renderSetup(w http.ResponseWriter, r *http.Request, s *api.Setup) {
	v := newSetupView(s, r.PathValue("link"), pageParamsWithCookie(r), h.config.Language(r), h.config.Now())
	if v.FrameAncestorList = frameAncestorList(s.FrameAncestors); v.FrameAncestorList != "" {
		w.Header().Set("Content-Security-Policy", webui.ContentSecurityPolicy(v.FrameAncestorList))
	}
	v.ShareURL = shareURL(r, s.Appearance)
	h.templates.Render(w, http.StatusOK, v.templateName(), h.newPage(r, s.Appearance, v))
}

// ancestors are the origins of pages that may have this one within them, with blanks between. The API has checked them; what could say
// more than one origin is left out all the same.
func frameAncestorList(origins []string) string {
	var list []string
	for _, origin := range origins {
		if u, err := url.Parse(origin); err == nil && u.Scheme+"://"+u.Host == origin && !strings.ContainsAny(origin, " ;,'\"") {
			list = append(list, origin)
		}
	}
	return strings.Join(list, " ")
}

// pageAddress is where a colleague finds the same page, with what somebody chose on it.
func shareURL(r *http.Request, a api.Appearance) string {
	base := a.Address
	if base == "" {
		base = "https://" + r.Host
		if r.TLS == nil && webui.IsLoopback(r.Host) {
			base = "http://" + r.Host
		}
	}
	params := pageParamsWithCookie(r)
	return strings.TrimSuffix(base, "/") + setupPath(r, pageParams{UseTXTKeys: params.UseTXTKeys, Language: params.Language})
}

// setupTrouble shows why there is no page. A link that is forged, revoked or cut off looks the same to
// everybody.
func (h *Handler) renderError(w http.ResponseWriter, r *http.Request, err error) {
	name, status := "trouble", http.StatusServiceUnavailable
	var data any = setupPath(r, pageParams{Language: r.URL.Query().Get("language")})
	var p *api.Problem
	switch {
	case !errors.As(err, &p):
	case p.Code == api.CodeSetupLinkExpired:
		name, status, data = "expired", http.StatusGone, expiredPage{}
		if p.CanRequestLink {
			data = expiredPage{RequestURL: requestLinkPath(r), LinkRequested: r.URL.Query().Has("wanted")}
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
	h.templates.Render(w, status, name, h.newPage(r, webui.Brand(r.Context(), h.client(r)), data))
}

// expired is what the page of a link that has ended shows.
type expiredPage struct {
	RequestURL            string // where the customer asks for a new link; empty: nobody would hear it
	LinkRequested, Failed bool   // they did; that did not work
}

func requestLinkPath(r *http.Request) string {
	return "/s/" + url.PathEscape(r.PathValue("link")) + "/want" + pageParams{Language: r.URL.Query().Get("language")}.Query()
}

// setupWant asks the platform for a new link. If that fails, the customer learns whom to ask: to try again would not help
// for long.
func (h *Handler) serveRequestLink(w http.ResponseWriter, r *http.Request) {
	err := h.client(r).RequestSetupLink(r.Context())
	var p *api.Problem
	switch {
	case err == nil:
		http.Redirect(w, r, setupPath(r, pageParams{LinkRequested: true, Language: r.URL.Query().Get("language")}), http.StatusSeeOther)
	case errors.As(err, &p) && (p.Status == http.StatusUnauthorized || p.Status == http.StatusForbidden || p.Status == http.StatusNotFound):
		h.renderError(w, r, err)
	default:
		h.config.Logger.Warn("a customer could not ask for a new set-up link", "error", err)
		h.templates.Render(w, http.StatusServiceUnavailable, "expired", h.newPage(r, webui.Brand(r.Context(), h.client(r)), expiredPage{Failed: true}))
	}
}

// setupAddress is the address of the page on this host.
func setupPath(r *http.Request, params pageParams) string {
	return "/s/" + url.PathEscape(r.PathValue("link")) + params.Query()
}

// setupCheck has authd check the customer's DNS now, and shows what it found. Another request might show an
// older check: the leader's own.
func (h *Handler) serveCheck(w http.ResponseWriter, r *http.Request) {
	s, err := h.client(r).CheckSetup(r.Context())
	if err != nil {
		h.renderError(w, r, err)
		return
	}
	h.renderSetup(w, r, &s)
}

// setupChecked is for who opens the address of the button.
func (h *Handler) redirectFromCheck(w http.ResponseWriter, r *http.Request) {
	http.Redirect(w, r, setupPath(r, parsePageParams(r.URL.Query())), http.StatusSeeOther)
}

// choicePause is how long a customer waits for a change that the API wants to have later.
const maxModeRetryDelay = 6 * time.Second

// setupWay changes how the customer sets the domain up. Records to paste are another view of CNAME mode.
func (h *Handler) serveSetMode(w http.ResponseWriter, r *http.Request) {
	choice := r.PostFormValue("way")
	mode := choice
	if choice == modeTXTKeys {
		mode = modeCNAME
	}
	c := h.client(r)
	s, err := c.Setup(r.Context())
	if err == nil && s.Domain.Mode != mode {
		_, err = c.SetSetupMode(r.Context(), api.SetupMode{Mode: mode})
		var p *api.Problem
		if errors.As(err, &p) && p.Code == api.CodeTooManyRequests && p.RetryAfter <= maxModeRetryDelay { // people try the buttons
			select {
			case <-time.After(p.RetryAfter):
			case <-r.Context().Done():
			}
			_, err = c.SetSetupMode(r.Context(), api.SetupMode{Mode: mode})
		}
	}
	if err != nil {
		h.renderError(w, r, err)
		return
	}
	setTXTKeysCookie(w, r, choice == modeTXTKeys)
	http.Redirect(w, r, setupPath(r, pageParams{UseTXTKeys: choice == modeTXTKeys, Language: r.URL.Query().Get("language")}), http.StatusSeeOther)
}

// setupBack is where the provider sends the customer after one click. What it says proves nothing: only DNS
// does. So it changes nothing but the words.
func (h *Handler) serveProviderReturn(w http.ResponseWriter, r *http.Request) {
	q := r.URL.Query()
	declined := q.Has("error")
	http.Redirect(w, r, setupPath(r, pageParams{Returned: !declined, Declined: declined, Language: q.Get("language")}), http.StatusSeeOther)
}

// setupSteps is the records as text, to copy or to send.
func (h *Handler) serveSnippet(w http.ResponseWriter, r *http.Request) {
	s, err := h.client(r).Setup(r.Context())
	if err != nil {
		h.renderError(w, r, err)
		return
	}
	format := r.URL.Query().Get("format")
	if format == "" {
		format = "text"
	}
	text, err := snippet.Render(s, format, snippet.Options{UseTXTKeys: pageParamsWithCookie(r).UseTXTKeys, SetupURL: shareURL(r, s.Appearance), Language: h.config.Language(r)})
	if err != nil {
		http.Error(w, err.Error(), http.StatusNotFound)
		return
	}
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	_, _ = w.Write([]byte(text)) // the browser is gone
}
