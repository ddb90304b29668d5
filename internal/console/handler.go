package console

import (
	"context"
	"embed"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	"authd/api"
	"authd/internal/i18n"
	"authd/internal/webui"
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
	// Key is the key for a purpose, the same on all nodes: a session goes on at another node. Required.
	DeriveKey func(purpose string) ([32]byte, error)
	// Ended says whether somebody has logged out of a session, and End logs out of one, on all nodes. session is the SHA-256 of its
	// cookie, and until is when the cookie expires. Required.
	SessionEnded func(session [32]byte) bool
	EndSession   func(ctx context.Context, session [32]byte, until time.Time) error
	// Once gives the access token for a code that logs in to the console once, such as authd dev prints;
	// nil: there are no such codes.
	RedeemLoginCode func(code string) (token string, ok bool)
	// Provider logs people in at the platform's own provider; nil: only tokens log in.
	Provider IdentityProvider
}

// A Handler is the console, as a [webui.Site]. It is safe for concurrent use.
type Handler struct {
	config       Config
	templates    webui.Templates
	loginLimiter loginLimiter // login attempts at the provider
}

// New returns a console. Pass it to [webui.NewHandler] to serve it.
func New(c Config) (*Handler, error) {
	if err := c.Validate(); err != nil {
		return nil, fmt.Errorf("create console: %w", err)
	}
	if c.DeriveKey == nil || c.SessionEnded == nil || c.EndSession == nil {
		return nil, errors.New("create console: Key, Ended and End are required")
	}
	templates, err := webui.ParseTemplates(templateFiles, templateFuncs)
	if err != nil {
		return nil, fmt.Errorf("create console: %w", err)
	}
	return &Handler{config: c, templates: templates}, nil
}

// Assets implements [webui.Site].
func (*Handler) Assets() (css, js string) { return styleSheet, script }

// confirmThreshold is the number of affected domains from which a change needs confirmation.
const confirmThreshold = 10

// client returns an API client that uses token. It rejects a change that affects many domains
// unless the form in r confirms that change.
func (h *Handler) client(r *http.Request, token string) *api.Client {
	confirm := func(effect string) error {
		if summary, _, _ := strings.Cut(effect, "\n"); r.PostFormValue("sure") != summary {
			return &api.Problem{Status: http.StatusConflict, Code: api.CodeConfirmationRequired, Detail: effect}
		}
		return nil
	}
	return h.config.Client(r, token, &api.ConfirmOptions{Threshold: confirmThreshold, Warn: func(string) {}, Confirm: confirm})
}

// page is the data of every template.
type page struct {
	webui.Page
	Data    any           // specific to the template
	Console *consoleFrame // nil on the login pages
}

// show renders the named template. frame is nil if the visitor is not logged in.
func (h *Handler) render(w http.ResponseWriter, status int, name string, brand api.Appearance, frame *consoleFrame, data any) {
	now := h.config.Now()
	if frame != nil {
		now = now.In(frame.TimeZone)
	}
	shared := webui.Page{Language: i18n.English(), Brand: brand, Now: now}
	h.templates.Render(w, status, name, page{Page: shared, Data: data, Console: frame})
}
