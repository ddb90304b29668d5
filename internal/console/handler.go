package console

import (
	"context"
	"embed"
	"errors"
	"fmt"
	"net/http"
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
	if err := c.Validate(); err != nil {
		return nil, fmt.Errorf("create console: %w", err)
	}
	if c.DeriveKey == nil || c.SessionEnded == nil || c.EndSession == nil {
		return nil, errors.New("create console: DeriveKey, SessionEnded and EndSession are required")
	}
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
func (h *Handler) render(w http.ResponseWriter, status int, name string, brand api.Appearance, frame *consoleFrame, data any) {
	now := h.config.Now()
	if frame != nil {
		now = now.In(frame.TimeZone)
	}
	shared := webui.Page{Language: i18n.English(), Brand: brand, Now: now}
	h.templates.Render(w, status, name, page{Page: shared, Data: data, Console: frame})
}
