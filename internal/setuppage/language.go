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

// Customers read the set-up pages in their language: the one that they chose, or that of the link, or else that of their
// browser.

// languageLink points to the set-up page in another language.
type languageLink struct{ Tag, Name, URL string }

// spoken is a page in the language that a customer reads.
func (h *Handler) newPage(r *http.Request, brand api.Appearance, data any) page {
	params := parsePageParams(r.URL.Query())
	p := page{Page: webui.Page{Language: h.config.Language(r), Brand: brand, Now: h.config.Now()}, Data: data}
	for _, l := range h.config.Catalog.Languages {
		params.Language = l.Tag
		p.Languages = append(p.Languages, languageLink{l.Tag, l.Text("language"), setupPath(r, params)})
	}
	return p
}

// Rich is a text whose names stand out, and may be broken before each dot.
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

// Date is a date as the customer writes it.
func (p page) FormatDate(t time.Time) string { return t.UTC().Format(p.T("date")) }

// Ago is a moment that has passed, and Soon one to come. The script counts on, in whole words.
func (p page) TimeAgo(t time.Time) template.HTML {
	if p.Lang() == "en" {
		return webui.RelativeTime(p.Now, t)
	}
	return p.timeElement(t, p.Now.Sub(t), "", "just-now")
}

func (p page) TimeUntil(t time.Time) template.HTML {
	if p.Lang() == "en" {
		return webui.Countdown(p.Now, t)
	}
	return p.timeElement(t, t.Sub(p.Now), "down", "in-a-moment")
}

func (p page) timeElement(t time.Time, d time.Duration, direction, nowCode string) template.HTML {
	text := template.HTMLEscapeString(p.T(nowCode))
	if d >= time.Second {
		text = formatShortDuration(d)
	}
	return template.HTML(`<time datetime="` + webui.ISOTime(t) + `" data-counts="` + direction + `">` + text + `</time>`)
}

// unit is a duration in its largest unit, as all languages write it.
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

// sentences are advice in the customer's language.
func translateAdvice(l *i18n.Language, texts []string, data []api.AdviceData) (list []string) {
	for i, text := range texts {
		m := i18n.Message{Text: text}
		if i < len(data) {
			m.Code, m.Values = data[i].Code, data[i].Values
		}
		list = append(list, l.Format(m))
	}
	return list
}
