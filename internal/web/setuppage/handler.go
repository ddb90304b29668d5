package setuppage

import (
	"cmp"
	"context"
	"embed"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
	"unicode"

	"authd/api"
	"authd/internal/web/snippet"
	"authd/internal/web/webui"
)

var (
	//go:embed templates
	templateFiles embed.FS
	//go:embed static/setup.css
	styleSheet string
	//go:embed static/setup.js
	script string
)

// A Handler is the setup page, as a [webui.Site]. It is safe for concurrent use.
type Handler struct {
	config    webui.Config
	templates webui.Templates
	// lastLogMinute is when a failure was last logged, in minutes since the Unix epoch.
	lastLogMinute atomic.Int64
}

// New returns a setup page. Pass it to [webui.NewHandler] to serve it.
func New(c webui.Config) (*Handler, error) {
	templates, err := webui.ParseTemplates(templateFiles, templateFuncs)
	if err != nil {
		return nil, fmt.Errorf("create setup page: %w", err)
	}
	return &Handler{config: c, templates: templates}, nil
}

// Assets implements [webui.Site].
func (*Handler) Assets() (css, js string) { return styleSheet, script }

// apiClient returns an API client that uses the secret in r's setup link.
func (h *Handler) apiClient(r *http.Request) *api.Client {
	return h.config.Client(r, r.PathValue("link"))
}

// page is the data of every template.
type page struct {
	webui.Page
	Languages []languageLink // the choices in the language menu
	// EmbeddingOrigin is the origin that may show the page in a frame, or "". IsEmbedded is set if
	// it does.
	EmbeddingOrigin string
	IsEmbedded      bool
	IsSuspended     bool // the error can end by itself, so the page keeps asking
	Data            any  // specific to the template
}

// Register adds the pages that a customer opens from a setup link. The link's secret is the only
// credential. GET requests change nothing, because mail scanners open links too.
func (h *Handler) Register(mux *http.ServeMux) {
	for pattern, serve := range map[string]http.HandlerFunc{
		"GET /s/{link}":           h.setupHandler((*api.Client).GetSetup),
		"GET /s/{link}/back":      h.serveOneClickReturn,
		"GET /s/{link}/steps.txt": h.serveSnippet,
		// A check renders its result directly. After a redirect, the page might come from a node that
		// cannot catch up.
		"POST /s/{link}/check": h.setupHandler((*api.Client).CheckSetup),
		"GET /s/{link}/check": func(w http.ResponseWriter, r *http.Request) {
			redirectToSetup(w, r, parsePageParams(r.URL.Query()))
		},
		"POST /s/{link}/mode":        h.serveSetMode,
		"GET /s/{$}":                 h.ServeNotFound,
		"GET /s":                     h.ServeNotFound,
		"GET /s/{link}/{unknown...}": h.ServeNotFound,
	} {
		mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
			h.allowEmbedding(w)
			if target, ok := trimPunctuation(r.URL); ok && r.Method != http.MethodPost {
				http.Redirect(w, r, target, http.StatusSeeOther)
				return
			}
			serve(w, r)
		})
	}
}

// allowEmbedding lets the platform's site show the response in a frame. The permission is the same
// for every setup link, valid or not. So the customer can read an error page in the frame too, and
// the header reveals nothing about the link.
func (h *Handler) allowEmbedding(w http.ResponseWriter) {
	if origin := h.config.Appearance().EmbeddingOrigin(); origin != "" {
		w.Header().Set("Content-Security-Policy", webui.ContentSecurityPolicy(origin))
	}
}

// trimPunctuation repairs a setup link to which a mail program has appended punctuation from the
// surrounding sentence, such as a period. It returns the repaired path and query, and reports
// whether there was anything to remove. A real link ends with its secret or its language, and so
// with a letter or digit.
func trimPunctuation(u *url.URL) (string, bool) {
	trim := func(text string) string {
		return strings.TrimRightFunc(text, func(c rune) bool { return !unicode.IsLetter(c) && !unicode.IsDigit(c) })
	}
	query := u.Query()
	path, language := trim(u.Path), trim(query.Get("language"))
	isUnchanged := path == u.Path && language == query.Get("language")
	if path == "/s" || isUnchanged {
		return "", false
	}
	if query.Has("language") {
		query.Set("language", language)
	}
	return (&url.URL{Path: path, RawQuery: query.Encode()}).String(), true
}

// ServeNotFound implements [webui.Site]. Customers arrive only through setup links, so for an
// unknown path it shows the page that says that their link is invalid.
func (h *Handler) ServeNotFound(w http.ResponseWriter, r *http.Request) {
	h.allowEmbedding(w) // for a path outside /s
	h.templates.Render(w, http.StatusNotFound, "invalid-link", h.newPage(r, h.config.Appearance(), nil))
}

// pageParams holds the query parameters of the setup page. The server keeps no other session state.
type pageParams struct {
	ReturnedAt int64  // Unix time at which the customer accepted the change at the DNS provider, or 0
	Declined   bool   // the customer returned from the DNS provider without the change
	Language   string // explicitly chosen language tag
}

// maxProviderDelay is how long after one-click setup the page assumes that the DNS provider is
// still publishing the records. A limit is needed because the URL to which the provider has sent
// the customer back stays in the browser's history, and may be opened much later.
const maxProviderDelay = 2 * time.Minute

// hasJustReturned reports whether the DNS provider may still be publishing the records at now.
func (p pageParams) hasJustReturned(now time.Time) bool {
	return now.Sub(time.Unix(p.ReturnedAt, 0)).Abs() < maxProviderDelay // the nodes' clocks may differ
}

func parsePageParams(q url.Values) pageParams {
	returnedAt, _ := strconv.ParseInt(q.Get("returned"), 10, 64) // a damaged time is long ago
	return pageParams{ReturnedAt: returnedAt, Declined: q.Has("declined"), Language: q.Get("language")}
}

// Query encodes p as a query string with a leading "?", or returns "" if p is empty.
func (p pageParams) Query() string {
	var parts []string
	if p.ReturnedAt != 0 {
		parts = append(parts, "returned="+strconv.FormatInt(p.ReturnedAt, 10))
	}
	if p.Declined {
		parts = append(parts, "declined")
	}
	if p.Language != "" {
		parts = append(parts, "language="+url.QueryEscape(p.Language))
	}
	if len(parts) == 0 {
		return ""
	}
	return "?" + strings.Join(parts, "&")
}

// setupHandler returns a handler that renders the setup that fetch returns.
func (h *Handler) setupHandler(fetch func(*api.Client, context.Context) (api.Setup, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		s, err := fetch(h.apiClient(r), r.Context())
		if err != nil {
			h.renderError(w, r, err)
			return
		}
		params := parsePageParams(r.URL.Query())
		if params.ReturnedAt != 0 && hasOneClickArrived(&s, params) {
			params.ReturnedAt = 0
			if r.Method == http.MethodGet {
				redirectToSetup(w, r, params)
				return
			}
		}
		v := newSetupView(&s, r.PathValue("link"), params, h.config.Language(r), h.config.Now())
		v.ShareURL = shareablePageURL(r, s.Appearance)
		h.templates.Render(w, http.StatusOK, v.templateName(), h.newPage(r, s.Appearance, v))
	}
}

// shareablePageURL returns the absolute URL of the page, for forwarding to a colleague. It keeps
// the customer's choice of language.
func shareablePageURL(r *http.Request, a api.Appearance) string {
	base := cmp.Or(a.SetupBaseURL, webui.Origin(r))
	return strings.TrimSuffix(base, "/") + setupPath(r, pageParams{Language: r.URL.Query().Get("language")})
}

// renderError renders the page that explains err. Forged and truncated links get the same page as
// those of deleted domains.
func (h *Handler) renderError(w http.ResponseWriter, r *http.Request, err error) {
	name := "unavailable"
	status := http.StatusServiceUnavailable
	var data any = setupPath(r, pageParams{Language: r.URL.Query().Get("language")})
	var p *api.Problem
	switch {
	case !errors.As(err, &p):
	case p.Code == api.CodeSetupLinkExpired:
		name = "expired"
		status = http.StatusGone
	case p.Code == api.CodeTenantSuspended:
		name, status = "suspended", http.StatusForbidden
	case p.Status == http.StatusUnauthorized, p.Status == http.StatusNotFound,
		p.Status == http.StatusGone, p.Status == http.StatusForbidden:
		name, status = "invalid-link", http.StatusNotFound
	case p.Status == http.StatusConflict, p.Status == http.StatusUnprocessableEntity:
		name, status = "mode-locked", p.Status
	case p.Status < http.StatusInternalServerError: // such as too many requests, or a malformed form
		status = p.Status
	}
	// Log only the platform's own failures. A visitor who hangs up also causes an error.
	if status == http.StatusServiceUnavailable && r.Context().Err() == nil {
		h.logFailure(err)
	}
	if name == "unavailable" {
		w.Header().Set("Retry-After", "10")
	}
	errorPage := h.newPage(r, h.config.Appearance(), data)
	errorPage.IsSuspended = name == "suspended"
	h.templates.Render(w, status, name, errorPage)
}

// logFailure logs at most one error in each minute, because visitors can repeat a request at will.
func (h *Handler) logFailure(err error) {
	minute := h.config.Now().Unix() / 60
	if h.lastLogMinute.Swap(minute) != minute {
		h.config.Logger.Warn("load setup page", "error", err)
	}
}

func redirectToSetup(w http.ResponseWriter, r *http.Request, params pageParams) {
	http.Redirect(w, r, setupPath(r, params), http.StatusSeeOther)
}

// setupPath returns the URL path and query of the setup page.
func setupPath(r *http.Request, params pageParams) string {
	link := r.PathValue("link")
	if link == "" { // on the page for an unknown path
		return params.Query()
	}
	return "/s/" + url.PathEscape(link) + params.Query()
}

// maxModeChangeRetryDelay is the longest that a rate-limited mode change waits before its one
// retry.
const maxModeChangeRetryDelay = 6 * time.Second

// serveSetMode changes the setup mode.
func (h *Handler) serveSetMode(w http.ResponseWriter, r *http.Request) {
	mode := api.DomainMode(r.PostFormValue("mode"))
	c := h.apiClient(r)
	s, err := c.GetSetup(r.Context())
	if err == nil && s.Domain.Mode != mode {
		_, err = c.UpdateSetupMode(r.Context(), api.SetSetupModeRequest{Mode: mode})
		var p *api.Problem
		if errors.As(err, &p) && p.Code == api.CodeTooManyRequests && p.RetryAfter <= maxModeChangeRetryDelay {
			// Customers often try several modes in quick succession.
			select {
			case <-time.After(p.RetryAfter):
			case <-r.Context().Done():
			}
			_, err = c.UpdateSetupMode(r.Context(), api.SetSetupModeRequest{Mode: mode})
		}
	}
	if err != nil {
		h.renderError(w, r, err)
		return
	}
	redirectToSetup(w, r, pageParams{Language: r.URL.Query().Get("language")})
}

// serveOneClickReturn handles the redirect from the DNS provider after one-click setup. Only DNS
// can prove that the records exist, so the parameters affect only the page's text.
func (h *Handler) serveOneClickReturn(w http.ResponseWriter, r *http.Request) {
	q := r.URL.Query()
	params := pageParams{Declined: q.Has("error"), Language: q.Get("language")}
	if !params.Declined {
		params.ReturnedAt = h.config.Now().Unix()
	}
	redirectToSetup(w, r, params)
}

// serveSnippet serves the records as plain text, to copy or forward.
func (h *Handler) serveSnippet(w http.ResponseWriter, r *http.Request) {
	s, err := h.apiClient(r).GetSetup(r.Context())
	if err != nil {
		h.renderError(w, r, err)
		return
	}
	options := snippet.Options{SetupURL: shareablePageURL(r, s.Appearance), Language: h.config.Language(r)}
	text, err := snippet.Render(s, cmp.Or(r.URL.Query().Get("format"), "text"), options)
	if err != nil {
		h.ServeNotFound(w, r)
		return
	}
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	_, _ = w.Write([]byte(text)) // an error means that the browser has disconnected
}
