package webui

import (
	"html/template"
	"math"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"authd/internal/i18n"
	"authd/internal/logo"
)

// templateFuncs are available in the templates of every site.
var templateFuncs = template.FuncMap{
	"breakRecordValue": addRecordValueBreakPoints,
	"breakAtDots":      BreakAtDots,
	"initial":          initialLetter,
	"iso":              ISOTime,
	"logo":             newLogoView,
}

// ISOTime formats t in UTC, as in RFC 3339.
func ISOTime(t time.Time) string { return t.UTC().Format(time.RFC3339) }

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

// addRecordValueBreakPoints escapes a DNS name or value, and allows line breaks only after long
// labels, such as a domain's ID, and around labels such as "_domainkey".
func addRecordValueBreakPoints(value string) template.HTML {
	const longLabelLen = 20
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
	const maxLen = 160 // fits two values and a suffix that a control panel appended
	if len(value) <= maxLen {
		return value
	}
	return strings.ToValidUTF8(value[:maxLen], "") + "…"
}

func gammaExpand(x float64) float64 { return math.Pow(x, 2.2) }

// initialLetter returns the first letter of name in upper case.
func initialLetter(name string) string {
	r, _ := utf8.DecodeRuneInString(strings.TrimSpace(name))
	if r == utf8.RuneError {
		return ""
	}
	return string(unicode.ToUpper(r))
}

// A logoView is a logo as templates use it.
type logoView struct {
	URL        template.URL // html/template rejects data URLs in plain strings
	IsWordmark bool
}

// newLogoView parses a logo's data URL. It returns nil if the URL is empty or invalid.
func newLogoView(url string) *logoView {
	l, err := logo.ParseSize(url)
	if err != nil {
		return nil
	}
	return &logoView{template.URL(url), l.IsWordmark()}
}
