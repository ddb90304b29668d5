package setuppage

import (
	"embed"
	"fmt"
	"net/http"

	"authd/api"
	"authd/internal/webui"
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
}

// New returns a setup page. Pass it to [webui.NewHandler] to serve it.
func New(c webui.Config) (*Handler, error) {
	if err := c.Validate(); err != nil {
		return nil, fmt.Errorf("create setup page: %w", err)
	}
	templates, err := webui.ParseTemplates(templateFiles, templateFuncs)
	if err != nil {
		return nil, fmt.Errorf("create setup page: %w", err)
	}
	return &Handler{config: c, templates: templates}, nil
}

// Assets implements [webui.Site].
func (*Handler) Assets() (css, js string) { return styleSheet, script }

// apiClient returns an API client that uses the secret in r's setup link. A link can change only
// its own domain, so the client needs no confirmation for changes that affect many domains.
func (h *Handler) apiClient(r *http.Request) *api.Client {
	return h.config.Client(r, r.PathValue("link"))
}

// page is the data of every template.
type page struct {
	webui.Page
	Languages []languageLink // the choices in the language menu
	Data      any            // specific to the template
}
