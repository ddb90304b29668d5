package webui

import (
	"embed"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/netip"
	"net/url"
	"path"
	"runtime/debug"
	"strings"
	"text/template"
	"time"

	"authd/api"
	"authd/internal/i18n"
)

//go:embed templates
var templateFiles embed.FS

// MaxBodyBytes limits the size of a request body, because forms are parsed in memory.
const MaxBodyBytes = 64 << 10

// A Site is a group of pages, such as the console.
type Site interface {
	// Register adds the site's routes to mux.
	Register(mux *http.ServeMux)
	// Assets returns the text to append to the shared style sheet and to the shared script.
	// Every page loads the assets of all sites.
	Assets() (css, js string)
	// ServeNotFound serves the site's error page for an unknown path.
	ServeNotFound(w http.ResponseWriter, r *http.Request)
}

type handler struct {
	logger         *slog.Logger
	mux            *http.ServeMux
	brandTemplates *template.Template // files that contain the platform's color
	assets         map[string]string  // by file name
}

// NewHandler returns a handler that serves the pages of sites, and their static files under
// /static/. It sets the security headers, limits request bodies to [MaxBodyBytes], and logs panics.
// The last site serves the error page for paths that no site has registered.
func NewHandler(logger *slog.Logger, sites ...Site) (http.Handler, error) {
	brandTemplates, err := template.ParseFS(templateFiles, "templates/brand.css", "templates/icon.svg")
	if err != nil {
		return nil, fmt.Errorf("parse brand templates: %w", err)
	}
	h := &handler{logger: logger, mux: http.NewServeMux(), brandTemplates: brandTemplates, assets: bundleAssets(sites)}
	h.mux.HandleFunc("GET /static/{file}", h.serveAsset)
	h.mux.HandleFunc("GET /static/brand.css", h.brandedFileHandler("brand.css"))
	h.mux.HandleFunc("GET /static/icon.svg", h.brandedFileHandler("icon.svg"))
	for _, site := range sites {
		site.Register(h.mux)
	}
	h.mux.HandleFunc("GET /", sites[len(sites)-1].ServeNotFound)
	return h, nil
}

// ContentSecurityPolicy returns a policy that lets a page load resources only from its own origin.
// frameAncestors is the source list of the origins that may embed the page.
func ContentSecurityPolicy(frameAncestors string) string {
	return "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; " +
		"connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors " + frameAncestors +
		"; require-trusted-types-for 'script'; trusted-types 'none'"
}

// ServeHTTP implements http.Handler.
func (h *handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	header := w.Header()
	header.Set("Content-Security-Policy", ContentSecurityPolicy("'none'"))
	header.Set("Referrer-Policy", "no-referrer") // the URL of a setup page is secret
	header.Set("X-Content-Type-Options", "nosniff")
	header.Set("Cache-Control", "no-store")
	header.Set("X-Robots-Tag", "noindex")
	r.Body = http.MaxBytesReader(w, r.Body, MaxBodyBytes)
	defer func() {
		if recovered := recover(); recovered != nil {
			if err, ok := recovered.(error); ok && errors.Is(err, http.ErrAbortHandler) {
				panic(recovered)
			}
			h.logger.Error("panic while serving a page", "method", r.Method, "page", r.Pattern, "panic", recovered,
				"stack", string(debug.Stack()))
			http.Error(w, "Internal server error. See the node's log for details.", http.StatusInternalServerError)
		}
	}()
	// A proxy for the setup page admits only paths that begin with /s/.
	if p := r.URL.EscapedPath(); p != "/" && p != "/s/" && strings.HasSuffix(p, "/") {
		// Clean also removes a second leading slash, with which the target would name another host.
		target := path.Clean(p)
		if r.URL.RawQuery != "" {
			target += "?" + r.URL.RawQuery
		}
		http.Redirect(w, r, target, http.StatusPermanentRedirect)
		return
	}
	h.mux.ServeHTTP(w, r)
}

// IsLoopback reports whether a Host header names this machine.
func IsLoopback(host string) bool {
	name := (&url.URL{Host: host}).Hostname()
	address, err := netip.ParseAddr(name)
	isLoopbackAddr := err == nil && address.IsLoopback()
	return name == "localhost" || strings.HasSuffix(name, ".localhost") || isLoopbackAddr
}

// Origin returns the scheme and host at which the sender of r reached the pages. Plain HTTP for
// another host than this machine comes from a proxy that terminates TLS.
func Origin(r *http.Request) string {
	if r.TLS == nil && IsLoopback(r.Host) {
		return "http://" + r.Host
	}
	return "https://" + r.Host
}

// Config holds the dependencies that every [Site] has. All fields are required.
type Config struct {
	// APITransport returns a transport that calls the API on behalf of the browser at client
	// (host:port). Each transport serves one page.
	APITransport func(client string) http.RoundTripper
	// Appearance returns the platform's branding. Visitors without a token cannot ask the API.
	Appearance func() api.Appearance
	// Logger receives server-side errors.
	Logger *slog.Logger
	// Catalog holds the translations of the text that customers read.
	Catalog *i18n.Catalog
	// Now returns the current time.
	Now func() time.Time
}

// Language returns the language that r asks for in its query, or else in Accept-Language.
func (c Config) Language(r *http.Request) *i18n.Language {
	return c.Catalog.Negotiate(r.URL.Query().Get("language"), r.Header.Get("Accept-Language"))
}

// Client returns a client that calls the API with token on behalf of the sender of r.
func (c Config) Client(r *http.Request, token string) *api.Client {
	client, err := api.NewClient(api.ClientConfig{
		NodeAddresses: []string{"http://localhost"},
		Transport:     c.APITransport(r.RemoteAddr),
		Token:         token,
		UserAgent:     "authd-pages",
		RetryTimeout:  2 * time.Second,
		Language:      c.Language(r).Tag, // for problems, and for the DNS provider's return URL
	})
	if err != nil {
		panic(err) // the node URL above is invalid
	}
	return client
}
