package pages

import (
	"bytes"
	"context"
	"embed"
	"errors"
	"fmt"
	"html/template"
	"io/fs"
	"log/slog"
	"net/http"
	"runtime/debug"
	"strings"
	texttemplate "text/template"
	"time"

	"authd/api"
	"authd/internal/i18n"
)

//go:embed templates static
var files embed.FS

// Config is what New needs.
type Config struct {
	// API carries calls to the API in the name of a browser at an address, with a port. Required.
	API func(client string) http.RoundTripper
	// Key is the key for a purpose, the same on all nodes: a session goes on at another node. Required.
	Key func(purpose string) ([32]byte, error)
	// Ended says whether somebody has logged out of a session, and End logs out of one, on all nodes. session is the SHA-256 of its
	// cookie, and until is when the cookie expires. Required.
	Ended func(session [32]byte) bool
	End   func(ctx context.Context, session [32]byte, until time.Time) error
	// Once gives the access token for a code that logs in to the console once, such as authd dev prints;
	// nil: there are no such codes.
	Once func(code string) (token string, ok bool)
	// Provider logs people in at the platform's own provider; nil: only tokens log in.
	Provider Provider
	// Logger takes our own faults. Required.
	Logger *slog.Logger
	// Words are the languages of the customers' pages. Required.
	Words *i18n.Catalog
	// Now is the clock for sessions. Required.
	Now func() time.Time
}

// Handler serves all pages. It is safe for concurrent use.
type Handler struct {
	config    Config
	mux       *http.ServeMux
	templates map[string]*template.Template // by the name of the page's file
	colored   *texttemplate.Template        // files with the platform's colour
	assets    map[string]asset              // by name
	tries     tries                         // to log in at the provider
}

// New makes the handler.
func New(c Config) (*Handler, error) {
	if c.API == nil || c.Key == nil || c.Ended == nil || c.End == nil || c.Logger == nil || c.Words == nil || c.Now == nil {
		return nil, errors.New("making the pages: the API, a source of keys, what knows of log-outs, a logger, words and a clock are required")
	}
	h := &Handler{config: c, mux: http.NewServeMux()}
	var err error
	if h.templates, err = parseTemplates(); err != nil {
		return nil, fmt.Errorf("making the pages: %w", err)
	}
	if h.colored, err = texttemplate.ParseFS(files, "templates/brand.css", "templates/icon.svg"); err != nil {
		return nil, fmt.Errorf("making the pages: %w", err)
	}
	if h.assets, err = readAssets(); err != nil {
		return nil, fmt.Errorf("making the pages: %w", err)
	}
	h.mux.HandleFunc("GET /static/{file}", h.asset)
	h.mux.HandleFunc("GET /static/brand.css", h.branded("brand.css"))
	h.mux.HandleFunc("GET /static/icon.svg", h.branded("icon.svg"))
	h.registerSetup()
	h.registerConsole()
	return h, nil
}

// policy lets a page load what is here, and nothing else. frames says who may show the page within
// another.
func policy(frames string) string {
	return "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; form-action 'self'; " +
		"base-uri 'none'; frame-ancestors " + frames + "; require-trusted-types-for 'script'; trusted-types 'none'"
}

// ServeHTTP implements http.Handler.
func (h *Handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	head := w.Header()
	head.Set("Content-Security-Policy", policy("'none'"))
	head.Set("Referrer-Policy", "no-referrer") // a set-up link is a secret
	head.Set("X-Content-Type-Options", "nosniff")
	head.Set("Cache-Control", "no-store")
	head.Set("X-Robots-Tag", "noindex")
	r.Body = http.MaxBytesReader(w, r.Body, maxForm) // before any page reads a form: that would keep megabytes
	defer func() {
		if fault := recover(); fault != nil {
			if err, ok := fault.(error); ok && errors.Is(err, http.ErrAbortHandler) {
				panic(fault)
			}
			h.config.Logger.Error("a page hit a defect", "method", r.Method, "page", r.Pattern, "fault", fault, "stack", string(debug.Stack()))
			http.Error(w, "Something went wrong here. The node's log says more.", http.StatusInternalServerError)
		}
	}()
	h.mux.ServeHTTP(w, r)
}

// askFrom is how many domains a change concerns at least, so that a person is asked first.
const askFrom = 10

// client calls the API with a secret, in the name of whoever made a request.
func (h *Handler) client(r *http.Request, secret string) *api.Client {
	c, err := api.NewClient(api.Config{
		Nodes: []string{"http://localhost"}, Transport: h.config.API(r.RemoteAddr), Token: secret, UserAgent: "authd-pages", Patience: 2 * time.Second,
		Careful: &api.Careful{From: askFrom, Warn: func(string) {}, Agree: func(does string) error {
			if numbers, _, _ := strings.Cut(does, "\n"); r.PostFormValue("sure") != numbers {
				return &api.Problem{Status: http.StatusConflict, Code: api.CodeMany, Detail: does}
			}
			return nil
		}},
		Language: h.language(r).Tag, // the way back from the DNS provider keeps it
	})
	if err != nil {
		panic(err) // the address above is wrong
	}
	return c
}

// page is what each template gets. language.go has its words.
type page struct {
	// Words is the customer's language; nil: English.
	Words *i18n.Language
	// Languages are those to choose from.
	Languages []languageLink
	Brand     api.Appearance
	Now       time.Time
	// Data is the page's own.
	Data any
	// Console is set on pages of the staff.
	Console *consoleFrame
}

// brand is how the platform looks; the plain one where nobody can be asked.
func (h *Handler) brand(ctx context.Context, c *api.Client) api.Appearance {
	a, err := c.Appearance(ctx)
	if err != nil {
		return api.Appearance{Name: "Mail DNS", Color: "#1d56c9"}
	}
	return a
}

// show writes a page: the template of that name, whole or not at all.
func (h *Handler) show(w http.ResponseWriter, status int, name string, p page) {
	p.Now = h.config.Now()
	if p.Console != nil {
		p.Now = p.Now.In(p.Console.Zone)
	}
	var out bytes.Buffer
	if err := h.templates[name].ExecuteTemplate(&out, "page", p); err != nil {
		panic(fmt.Errorf("the template %s: %w", name, err))
	}
	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	w.WriteHeader(status)
	_, _ = w.Write(out.Bytes()) // the browser is gone
}

// parseTemplates reads each page with what all share: frame.html and the files that begin with "part-".
func parseTemplates() (map[string]*template.Template, error) {
	all, err := fs.Glob(files, "templates/*.html")
	if err != nil {
		return nil, err
	}
	shared, err := template.New("").Funcs(functions).Funcs(setupFunctions).ParseFS(files, "templates/frame.html", "templates/part-*.html")
	if err != nil {
		return nil, err
	}
	out := map[string]*template.Template{}
	for _, path := range all {
		t, err := shared.Clone()
		if err == nil {
			t, err = t.ParseFS(files, path)
		}
		if err != nil {
			return nil, err
		}
		out[path[len("templates/"):len(path)-len(".html")]] = t
	}
	return out, nil
}
