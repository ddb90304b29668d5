package setuppage

import (
	"html/template"
	"net/http"
	"strconv"
	"time"

	"authd/api"
	"authd/internal/i18n"
	"authd/internal/webui"
)

// The page's language is the one in the URL, which the customer chose or the link specified, or
// else the browser's preference.

// A languageLink points to the setup page in another language.
type languageLink struct{ Tag, Name, URL string }

// newPage returns the template data for a page in the customer's language, including the language
// menu.
func (h *Handler) newPage(r *http.Request, brand api.Appearance, data any) page {
	params := parsePageParams(r.URL.Query())
	p := page{Page: webui.Page{Language: h.config.Language(r), Brand: brand, Now: h.config.Now()}, Data: data}
	for _, l := range h.config.Catalog.Languages {
		params.Language = l.Tag
		p.Languages = append(p.Languages, languageLink{l.Tag, l.Text("language"), setupPath(r, params)})
	}
	return p
}

// RichText is like T, but returns HTML in which domain names are highlighted, and values may wrap
// before each dot.
func (p page) RichText(code string, pairs ...string) template.HTML {
	values := map[string]string{}
	for i := 0; i+1 < len(pairs); i += 2 {
		switch name, text := pairs[i], pairs[i+1]; name {
		case "domain", "zone":
			values[name] = `<span class="name">` + string(webui.BreakAtDots(text)) + `</span>`
		default:
			values[name] = string(webui.BreakAtDots(text))
		}
	}
	return template.HTML(i18n.Expand(template.HTMLEscapeString(p.Language.Template(code)), values))
}

// FormatDate formats the UTC date of t in the page's language.
func (p page) FormatDate(t time.Time) string { return t.UTC().Format(p.T("date")) }

// TimeUntil returns a time element for a future time. The page's script keeps it up to date, in the
// page's language.
func (p page) TimeUntil(t time.Time) template.HTML {
	text := template.HTMLEscapeString(p.T("in-a-moment"))
	if d := t.Sub(p.Now); d >= time.Second {
		text = formatShortDuration(d)
	}
	return template.HTML(`<time datetime="` + webui.ISOTime(t) + `" data-relative>` + text + `</time>`)
}

// formatShortDuration formats d in its largest whole unit, with a symbol that needs no translation,
// such as "3 h".
func formatShortDuration(d time.Duration) string {
	for _, u := range []struct {
		length time.Duration
		name   string
	}{{24 * time.Hour, "d"}, {time.Hour, "h"}, {time.Minute, "min"}} {
		if d >= u.length {
			return strconv.Itoa(int(d/u.length)) + " " + u.name
		}
	}
	return strconv.Itoa(int(d/time.Second)) + " s"
}
