package console

import (
	"cmp"
	"context"
	"embed"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"time"

	"authd/api"
	"authd/internal/i18n"
	"authd/internal/web/webui"
)

var (
	//go:embed templates
	templateFiles embed.FS
	//go:embed static/console.css
	styleSheet string
	//go:embed static/console.js
	script string
)

// Config configures the console.
type Config struct {
	webui.Config
	// DeriveKey returns the key for a purpose. It must return the same key on all nodes, so that a
	// session works on any of them. It is required.
	DeriveKey func(purpose string) ([32]byte, error)
	// SessionEnded reports whether a session has been logged out, and EndSession logs one out on
	// all nodes. session is the SHA-256 hash of its cookie, and until is when the cookie expires.
	// Both are required.
	SessionEnded func(session [32]byte) bool
	EndSession   func(ctx context.Context, session [32]byte, until time.Time) error
	// RedeemLoginCode, if not nil, exchanges a single-use login code, such as the one that "authd
	// dev" prints, for an access token.
	RedeemLoginCode func(code string) (token string, ok bool)
	// Provider, if not nil, enables login through the platform's identity provider, in addition to
	// login with a token.
	Provider IdentityProvider
}

// A Handler is the console, as a [webui.Site]. It is safe for concurrent use.
type Handler struct {
	config          Config
	templates       webui.Templates
	ssoLoginLimiter loginLimiter // limits failed logins through Provider
}

// New returns a console. Pass it to [webui.NewHandler] to serve it.
func New(c Config) (*Handler, error) {
	templates, err := webui.ParseTemplates(templateFiles, templateFuncs)
	if err != nil {
		return nil, fmt.Errorf("create console: %w", err)
	}
	return &Handler{config: c, templates: templates}, nil
}

// Assets implements [webui.Site].
func (*Handler) Assets() (css, js string) { return styleSheet, script }

// page is the data of every template.
type page struct {
	webui.Page
	Data    any           // specific to the template
	Console *consoleFrame // nil on the login pages
}

// render renders the named template. frame is nil if the visitor is not logged in.
func (h *Handler) render(w http.ResponseWriter, status int, name string, frame *consoleFrame, data any) {
	now := h.config.Now()
	if frame != nil {
		now = now.In(frame.TimeZone)
	}
	shared := webui.Page{Language: i18n.English(), Brand: h.config.Appearance(), Now: now}
	h.templates.Render(w, status, name, page{Page: shared, Data: data, Console: frame})
}

// A consoleFrame holds the data for the header and footer that surround every page after login.
type consoleFrame struct {
	CurrentSection   string // path of the highlighted section
	TimeZone         *time.Location
	Sections         []pageLink
	TokenDescription string // the token's owner and permissions
	SearchQuery      string // text in the search box
	IsLeaderless     bool   // the node may lack changes
}

// Register implements [webui.Site]. Every route rejects a POST from another origin. Any other POST
// is answered with a redirect, even if it fails. Browsers may not store these pages, so the Back
// button could not show the response to a POST again.
func (h *Handler) Register(mux *http.ServeMux) {
	routes := h.loginRoutes()
	for pattern, serve := range map[string]func(*request) error{
		"GET /{$}":                          (*request).serveOverview,
		"GET /session":                      (*request).serveSession,
		"GET /search":                       (*request).serveSearch,
		"GET /mail-check":                   (*request).serveMailCheck,
		"GET /domains":                      (*request).serveDomains,
		"GET /dns-failures":                 (*request).serveDNSFailures,
		"GET /domains.csv":                  (*request).serveDomainsCSV,
		"GET /domains/{domain}":             (*request).serveDomain,
		"GET /domains/{domain}/history":     (*request).serveDomainHistory,
		"GET /pools/{pool}":                 (*request).servePool,
		"GET /tenants":                      (*request).serveTenants,
		"GET /tenants/{tenant}":             (*request).serveTenant,
		"GET /rotations":                    (*request).serveRotations,
		"GET /rotations/{id}":               (*request).serveRotation,
		"GET /cluster":                      (*request).serveCluster,
		"GET /check-delegation":             (*request).serveZoneDelegation,
		"GET /error":                        (*request).serveFormError,
		"GET /audit":                        (*request).serveAudit,
		"GET /webhooks":                     (*request).serveWebhooks,
		"POST /domains/{domain}/check":      (*request).checkDNS,
		"POST /domains/{domain}/setup-link": (*request).addSetupLink,
		"GET /domains/{domain}/setup-link":  (*request).serveSetupLink,
	} {
		routes[pattern] = h.requireLogin(serve)
	}
	protection := http.NewCrossOriginProtection()
	protection.SetDenyHandler(http.HandlerFunc(h.rejectCrossOrigin))
	for pattern, handler := range routes {
		mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
			allowOwnReferrer(w)
			protection.Handler(handler).ServeHTTP(w, r)
		})
	}
}

// allowOwnReferrer sets the Referrer-Policy to same-origin, in place of no-referrer, which the
// other pages use. With no-referrer, a browser sends "Origin: null" even for the console's own
// forms. If it also sends no Sec-Fetch-Site, [http.CrossOriginProtection] would reject those forms.
func allowOwnReferrer(w http.ResponseWriter) { w.Header().Set("Referrer-Policy", "same-origin") }

// rejectCrossOrigin answers a form that another site has submitted with an error page. It does not
// show the login page, which would wrongly suggest that the session has ended.
func (h *Handler) rejectCrossOrigin(w http.ResponseWriter, r *http.Request) {
	h.renderAnonymousError(w, r, errorPage{
		Status: http.StatusForbidden,
		Title:  "This form came from another site",
		Text:   "Nothing was changed.",
	})
}

// A request is an HTTP request from a logged-in user. It embeds an API client with the user's
// token.
type request struct {
	*api.Client
	h     *Handler
	w     http.ResponseWriter
	r     *http.Request
	ctx   context.Context
	token api.Token
	frame consoleFrame
	now   time.Time // in the browser's time zone
}

// requireLogin returns a handler that calls serve for a logged-in user, and redirects others to the
// login page.
func (h *Handler) requireLogin(serve func(*request) error) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		s, err := h.sessionFromRequest(r)
		if err != nil {
			if !errors.Is(err, errInvalidSession) {
				h.config.Logger.Warn("open console session", "error", err)
			}
			h.redirectToLogin(w, r, "")
			return
		}
		req := &request{h: h, w: w, r: r, ctx: r.Context(), now: h.config.Now().In(browserTimeZone(r))}
		r.Header.Del("Accept-Language") // problems are in English, like the rest of the console
		req.Client = h.config.Client(r, s.token)
		req.token, err = req.GetCurrentToken(req.ctx)
		// The node has caught up for that call, and may only now know of a logout at another node.
		if h.config.SessionEnded(s.id) {
			clearSessionCookie(w, r)
			h.redirectToLogin(w, r, reasonEnded)
			return
		}
		if api.HasCode(err, api.CodeUnauthorized) {
			h.redirectToLogin(w, r, reasonExpired) // The cookie stays, so that other tabs get this reason too.
			return
		}
		if query := r.URL.Query(); r.Method == http.MethodGet && query.Has("signed_in") {
			// The cookie works. In the history, the parameter would blame it after a logout.
			query.Del("signed_in")
			_ = req.redirect(urlWithQuery(r.URL.EscapedPath(), query))
			return
		}
		req.frame = consoleFrame{
			TimeZone:         req.now.Location(),
			TokenDescription: describeToken(req.token),
			Sections:         navSections,
		}
		if health, err := req.GetHealth(req.ctx); err == nil {
			req.frame.IsLeaderless = health.Node != "" && health.LeaderID == ""
		}
		if err == nil {
			err = serve(req)
		}
		if err != nil {
			req.reportError(err)
		}
	}
}

// serveSession answers the polls of a console page that has no live updates. The page's script
// polls only to notice when the node is unreachable or the session has ended, so the response has
// no data.
func (req *request) serveSession() error { return req.render("", "signed-in", nil) }

// browserTimeZone returns the time zone that the console's script stored in a cookie. It returns
// UTC if the cookie is missing or invalid.
func browserTimeZone(r *http.Request) *time.Location {
	c, err := r.Cookie("time_zone")
	if err != nil || c.Value == "Local" {
		// "Local" would be the node's time zone.
		return time.UTC
	}
	loc, err := time.LoadLocation(c.Value)
	if err != nil {
		return time.UTC
	}
	return loc
}

// redirectToLogin redirects to the login page, which returns to the requested page afterwards. If
// the browser has just logged in, it must have dropped the cookie, and the login page says so.
func (h *Handler) redirectToLogin(w http.ResponseWriter, r *http.Request, reason loginReason) {
	if r.URL.Query().Get("signed_in") != "" {
		reason = reasonCookieRejected
	}
	nextPath := ""
	if r.Method == http.MethodGet && r.URL.Path != "/" {
		nextPath = r.URL.RequestURI()
	}
	http.Redirect(w, r, loginURL(reason, nextPath), http.StatusSeeOther)
}

// navSections lists the entries of the navigation bar.
var navSections = []pageLink{
	{"/", "Overview"},
	{"/domains", "Domains"},
	{"/tenants", "Tenants"},
	{"/rotations", "Rotations"},
	{"/cluster", "Cluster"},
	{"/audit", "Audit log"},
}

// describeToken returns a phrase that names a token's owner and its permissions.
func describeToken(t api.Token) string {
	name := cmp.Or(t.Note, "token "+t.ID)
	if t.Role == "admin" {
		return name + ", with full access"
	}
	return name + ", with read-only access, DNS checks and setup links"
}

// render writes the named template with status 200, and highlights the given section. It always
// returns nil.
func (req *request) render(sectionPath, name string, data any) error {
	req.renderStatus(http.StatusOK, sectionPath, name, data)
	return nil
}

func (req *request) renderStatus(status int, sectionPath, name string, data any) {
	req.frame.CurrentSection = sectionPath
	req.h.render(req.w, status, name, &req.frame, data)
}

// redirect redirects to path, which may contain untrusted input. It always returns nil.
func (req *request) redirect(path string) error {
	http.Redirect(req.w, req.r, safeRedirectPath(path), http.StatusSeeOther)
	return nil
}

// redirectWithResult redirects to a page that shows the result of a form. Nodes do not store results,
// so the URL carries it, encrypted, in the parameter name. Each purpose uses a different key.
func (req *request) redirectWithResult(path, name, purpose string, result any, ttl time.Duration) error {
	text, err := json.Marshal(result)
	if err != nil {
		return err
	}
	sealed, err := req.h.sealCookie(purpose, string(text), ttl)
	if err != nil {
		return err
	}
	return req.redirect(urlWithQuery(path, url.Values{name: {sealed}}))
}

// readResult decodes the result from [request.redirectWithResult], and reports whether it is valid.
func (req *request) readResult(name, purpose string, result any) bool {
	text, err := req.h.openCookie(purpose, req.r.FormValue(name))
	return err == nil && json.Unmarshal([]byte(text), result) == nil
}

// An errorPage is the data of the page that explains an error.
type errorPage struct {
	Status      int
	Title, Text string
	Choices     []pageLink // the candidates for an ambiguous name
	IsFinal     bool       // the object is gone, so this replaces an open page that shows it
}

// A pageLink is a link to a page of the console.
type pageLink struct{ Path, Text string }

// renderError writes p. It always returns nil.
func (req *request) renderError(p errorPage) error {
	req.renderStatus(p.Status, "", "error", p)
	return nil
}

// renderAnonymousError writes p without navigation, for a visitor who may have no session.
func (h *Handler) renderAnonymousError(w http.ResponseWriter, r *http.Request, p errorPage) {
	h.render(w, p.Status, "error", &consoleFrame{TimeZone: browserTimeZone(r)}, p)
}

// reportError shows the error page for err, or redirects to it if a form has failed.
func (req *request) reportError(err error) {
	p := req.explainError(err)
	const ttl = time.Minute // a reload must not repeat an error that has long ended
	if req.r.Method != http.MethodPost || req.redirectWithResult("/error", "page", errorKeyPurpose, p, ttl) != nil {
		_ = req.renderError(p)
	}
}

// serveFormError shows why a form has failed.
func (req *request) serveFormError() error {
	var p errorPage
	if !req.readResult("page", errorKeyPurpose, &p) {
		return req.redirect("/")
	}
	return req.renderError(p)
}

// explainError returns the error page for err.
func (req *request) explainError(err error) errorPage {
	p, isProblem := errors.AsType[*api.Problem](err)
	if !isProblem {
		req.h.config.Logger.Error("call API for console page", "page", req.r.Pattern, "error", err)
		return errorPage{
			Status: http.StatusBadGateway,
			Title:  "This page could not load its data",
			Text:   "Try again. If the error persists, see the node’s log.",
		}
	}
	text := localizeTimes(req.now, i18n.ToSentence(p.Detail))
	out := errorPage{Status: p.Status, Title: "The request failed", Text: text}
	switch p.Code {
	case api.CodeForbidden:
		out.Title = "Permission denied"
		out.Text = fmt.Sprintf("Your token does not allow this. You are signed in as %s. Ask an "+
			"administrator for access.", req.frame.TokenDescription)
	case api.CodeNotFound, api.CodeGone:
		out.Title, out.IsFinal = "Not found", true
	case api.CodeAmbiguousDomain:
		out.Title = "Several domains have this name"
		out.Text = "More than one tenant has added this domain. Choose one:"
		for _, id := range p.ConflictingDomainIDs {
			if d, err := req.GetDomain(req.ctx, id); err == nil {
				name := webui.DisplayNames(d.Name)
				label := fmt.Sprintf("%s, tenant %s (%s)", name, d.Tenant, domainBadge(&d).Label)
				out.Choices = append(out.Choices, pageLink{"/domains/" + id, label})
			}
		}
	case api.CodeNoLeader, api.CodeNotCommitted, api.CodeWritesStopped:
		out.Title = "The cluster is not accepting changes"
		if req.r.Method == http.MethodGet {
			out.Title = "This node may be out of date"
		}
		out.Text = "DNS queries are still answered. " + out.Text
	case api.CodeOutcomeUnknown:
		out.Title = "The outcome is unknown"
		out.Text = "The change may have been applied. Check before you retry. " + out.Text
	case api.CodeTooManyRequests:
		out.Title = "This node is overloaded"
	}
	return out
}
