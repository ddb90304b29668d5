package webui

import (
	"embed"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"runtime/debug"
	"strings"
	"text/template"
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
}

type handler struct {
	logger         *slog.Logger
	mux            *http.ServeMux
	brandTemplates *template.Template // files that contain the platform's color
	assets         map[string]asset   // by file name
}

// NewHandler returns a handler that serves the pages of sites, and their static files under
// /static/. It sets the security headers, limits request bodies to [MaxBodyBytes], and logs panics.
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
	return h, nil
}

// ContentSecurityPolicy returns a policy that lets a page load resources only from its own origin.
// frameAncestors is the source list of the origins that may embed the page.
func ContentSecurityPolicy(frameAncestors string) string {
	return "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; form-action 'self'; " +
		"base-uri 'none'; frame-ancestors " + frameAncestors + "; require-trusted-types-for 'script'; trusted-types 'none'"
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
			h.logger.Error("panic while serving a page", "method", r.Method, "page", r.Pattern, "panic", recovered, "stack", string(debug.Stack()))
			http.Error(w, "Internal server error. See the node's log for details.", http.StatusInternalServerError)
		}
	}()
	h.mux.ServeHTTP(w, r)
}

// IsLoopback reports whether a Host header names this machine.
func IsLoopback(host string) bool {
	name, _, err := net.SplitHostPort(host)
	if err != nil {
		name = host
	}
	address, err := netip.ParseAddr(strings.Trim(name, "[]"))
	return name == "localhost" || strings.HasSuffix(name, ".localhost") || err == nil && address.IsLoopback()
}
