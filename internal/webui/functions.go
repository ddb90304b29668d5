package webui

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

// functions are available in the templates of every site.
var templateFuncs = template.FuncMap{
	"breaks":  breakRecordValue,
	"counts":  RelativeTime,
	"dots":    BreakAtDots,
	"initial": initialLetter,
	"iso":     ISOTime,
	"logo":    newLogoView,
	"until":   Countdown,
}

// ISOTime formats t in UTC, as in RFC 3339.
func ISOTime(t time.Time) string { return t.UTC().Format(time.RFC3339) }

// RelativeTime returns a time element such as "3 hours ago" or "in 2 days". The script updates it.
func RelativeTime(now, t time.Time) template.HTML {
	text := "just now"
	switch d := now.Sub(t).Truncate(time.Second); {
	case d >= time.Second:
		text = FormatDuration(d) + " ago"
	case d <= -time.Second:
		text = "in " + FormatDuration(-d)
	}
	return template.HTML(`<time datetime="` + ISOTime(t) + `" data-counts>` + text + `</time>`)
}

// Countdown returns a time element such as "in 40 seconds", or "in a moment" once t has passed.
func Countdown(now, t time.Time) template.HTML {
	text := "in a moment"
	if d := t.Sub(now).Truncate(time.Second); d >= time.Second {
		text = "in " + FormatDuration(d)
	}
	return template.HTML(`<time datetime="` + ISOTime(t) + `" data-counts="down">` + text + `</time>`)
}

// FormatDuration formats d in English, in its largest whole unit, such as "3 hours".
func FormatDuration(d time.Duration) string {
	unit, name := time.Second, "second"
	switch {
	case d >= 24*time.Hour:
		unit, name = 24*time.Hour, "day"
	case d >= time.Hour:
		unit, name = time.Hour, "hour"
	case d >= time.Minute:
		unit, name = time.Minute, "minute"
	}
	return i18n.FormatCount(int(d/unit), name)
}

// BreakAtDots escapes name and allows a line break before each dot.
func BreakAtDots(name string) template.HTML {
	return template.HTML(strings.ReplaceAll(template.HTMLEscapeString(name), ".", "<wbr>."))
}

// breaks lets a browser break a name behind the domain's ID and around "_domainkey", and not within a word.
func breakRecordValue(value string) template.HTML {
	const longLabelLen = 20 // characters of a label
	var b strings.Builder
	labels := strings.Split(value, ".")
	for i, label := range labels {
		if i > 0 && (len(labels[i-1]) > longLabelLen || strings.HasPrefix(label, "_") || strings.HasPrefix(labels[i-1], "_")) {
			b.WriteString("<wbr>")
		}
		if i > 0 {
			b.WriteByte('.')
		}
		b.WriteString(template.HTMLEscapeString(label))
	}
	return template.HTML(b.String())
}

// TruncateValue shortens a long DNS record value for display.
func TruncateValue(value string) string {
	const maxLen = 160 // two values, with what a DNS panel added to them
	if len(value) <= maxLen {
		return value
	}
	return strings.ToValidUTF8(value[:maxLen], "") + "…"
}

func gammaExpand(x float64) float64 { return math.Pow(x, 2.2) }

// initial is the first letter of a name, as a capital.
func initialLetter(name string) string {
	r, _ := utf8.DecodeRuneInString(strings.TrimSpace(name))
	if r == utf8.RuneError {
		return ""
	}
	return string(unicode.ToUpper(r))
}

// shownLogo is a logo for a template.
type logoView struct {
	URL        template.URL // templates allow no data URLs by themselves
	IsWordmark bool
}

// logo reads a data URL; nil: there is no logo, or it is something else.
func newLogoView(url string) *logoView {
	l, err := api.ParseLogoSize(url)
	if err != nil {
		return nil
	}
	return &logoView{template.URL(url), l.IsWordmark()}
}
