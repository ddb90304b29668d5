package pages

import (
	"html/template"
	"math"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"authd/api"
	"authd/internal/i18n"
)

// functions are those of the templates.
var functions = template.FuncMap{
	"changeList": changeList,
	"clock":      clock,
	"columns":    columns,
	"counts":     counts,
	"date":       date,
	"initial":    initial,
	"iso":        iso,
	"logo":       logo,
	"many":       i18n.Count,
	"number":     i18n.Number,
	"sentence":   i18n.Sentence,
	"typed":      typed,
	"vendorMark": vendorMark,
	"whole":      whole,
}

// whole says whether a table has a domain's name in one line: most are no longer.
func whole(domain string) bool { return len(domain) <= 40 }

// typed is a name as people type it: without the final dot.
func typed(name string) string { return strings.TrimSuffix(name, ".") }

func iso(t time.Time) string { return t.UTC().Format(time.RFC3339) }

// counts shows a moment as seen from now. Where there is a script, it counts on: see pages.js.
func counts(now, t time.Time) template.HTML {
	text := "just now"
	switch d := now.Sub(t).Truncate(time.Second); {
	case d >= time.Second:
		text = span(d) + " ago"
	case d <= -time.Second:
		text = "in " + span(-d)
	}
	return template.HTML(`<time datetime="` + iso(t) + `" data-counts>` + text + `</time>`)
}

// span is a duration in its largest unit.
func span(d time.Duration) string {
	unit, name := time.Second, "second"
	switch {
	case d >= 24*time.Hour:
		unit, name = 24*time.Hour, "day"
	case d >= time.Hour:
		unit, name = time.Hour, "hour"
	case d >= time.Minute:
		unit, name = time.Minute, "minute"
	}
	return i18n.Count(int(d/unit), name)
}

func gamma(x float64) float64 { return math.Pow(x, 2.2) }

// initial is the first letter of a name, as a capital.
func initial(name string) string {
	r, _ := utf8.DecodeRuneInString(strings.TrimSpace(name))
	if r == utf8.RuneError {
		return ""
	}
	return string(unicode.ToUpper(r))
}

// shownLogo is a logo for a template.
type shownLogo struct {
	URL      template.URL // templates allow no data URLs by themselves
	Wordmark bool
}

// logo reads a data URL; nil: there is no logo, or it is something else.
func logo(url string) *shownLogo {
	l, err := api.LogoSize(url)
	if err != nil {
		return nil
	}
	return &shownLogo{template.URL(url), l.Wordmark()}
}
