package webui

import (
	"bytes"
	"fmt"
	"html/template"
	"io/fs"
	"net/http"
	"path"
	"strings"
	"time"

	"authd/api"
	"authd/internal/i18n"
)

// A Page holds the data that the shared frame needs. Each site embeds it in its template data.
type Page struct {
	Language *i18n.Language // the page's language; must not be nil
	Brand    api.Appearance
	Now      time.Time
}

// Lang returns the page's language tag.
func (p Page) Lang() string { return p.Language.Tag }

// T returns the message with the given code, filled in from pairs of names and values.
func (p Page) T(code string, pairs ...string) string { return p.Language.Text(code, pairs...) }

// Templates holds the pages of a site, by file name without ".html".
type Templates map[string]*template.Template

// ParseTemplates parses templates/*.html in site. Each file is a page that defines "title" and
// "body", except partials.html, whose definitions all pages can use. Pages can also use the shared
// templates "brand" and "mark", the shared functions, and funcs.
func ParseTemplates(site fs.FS, funcs template.FuncMap) (Templates, error) {
	const partials = "templates/partials.html"
	shared, err := template.New("").Funcs(templateFuncs).Funcs(funcs).ParseFS(templateFiles, "templates/*.html")
	if err != nil {
		return nil, err
	}
	if _, err := shared.ParseFS(site, partials); err != nil {
		return nil, err
	}
	names, err := fs.Glob(site, "templates/*.html")
	if err != nil {
		return nil, err
	}
	pages := Templates{}
	for _, name := range names {
		if name == partials {
			continue
		}
		t, err := shared.Clone()
		if err != nil {
			return nil, err
		}
		if _, err := t.ParseFS(site, name); err != nil {
			return nil, err
		}
		pages[strings.TrimSuffix(path.Base(name), ".html")] = t
	}
	return pages, nil
}

// Render writes the named page. data must embed a [Page]. If the template fails, which is a bug,
// Render panics before it has written anything.
func (t Templates) Render(w http.ResponseWriter, status int, name string, data any) {
	var out bytes.Buffer
	if err := t[name].ExecuteTemplate(&out, "page", data); err != nil {
		panic(fmt.Errorf("execute template %s: %w", name, err))
	}
	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	w.WriteHeader(status)
	_, _ = w.Write(out.Bytes()) // an error means that the browser has disconnected
}
