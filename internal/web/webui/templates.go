package webui

import (
	"bytes"
	"fmt"
	"html/template"
	"io/fs"
	"net/http"
	"path"
	"regexp"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"golang.org/x/net/idna"

	"authd/api"
	"authd/api/english"
	"authd/internal/i18n"
	"authd/internal/web/logo"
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
// templates "brand", "mark" and "unicode-name", the shared functions, and funcs.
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

// templateFuncs are available in the templates of every site.
var templateFuncs = template.FuncMap{
	"breakRecordValue": addRecordValueBreakPoints,
	"breakAtDots":      BreakAtDots,
	"displayName":      DisplayNames,
	"initial":          initialLetter,
	"iso":              ISOTime,
	"logo":             newLogoView,
	"unicodeName":      UnicodeName,
}

// UnicodeName returns a domain name as people write it, such as "bücher.example" for
// "xn--bcher-kva.example". It leaves all labels but valid A-labels (RFC 5890) as they are.
func UnicodeName(name string) string {
	labels := strings.Split(name, ".")
	for i, label := range labels {
		// IDNA would reject a whole name for a label such as "_domainkey".
		if text, err := idna.Display.ToUnicode(label); err == nil && strings.HasPrefix(label, "xn--") {
			labels[i] = text
		}
	}
	return strings.Join(labels, ".")
}

// wordPattern matches a word or a value in a text, without the punctuation that follows it.
var wordPattern = regexp.MustCompile(`[!-~]*[[:alnum:]]`)

// hostPattern matches a word that is only a domain name.
var hostPattern = regexp.MustCompile(`^[\w.-]+$`)

// DisplayNames follows each international name in text with its [UnicodeName], in parentheses. It
// skips names inside longer values, such as a DMARC policy. Text to copy must not pass through it.
func DisplayNames(text string) string {
	return wordPattern.ReplaceAllStringFunc(text, func(word string) string {
		if name := UnicodeName(word); name != word && hostPattern.MatchString(word) {
			return word + " (" + name + ")"
		}
		return word
	})
}

// ISOTime formats t in UTC, as in RFC 3339.
func ISOTime(t time.Time) string { return t.UTC().Format(time.RFC3339) }

// BreakAtDots escapes name and allows a line break before each dot.
func BreakAtDots(name string) template.HTML {
	return template.HTML(strings.ReplaceAll(template.HTMLEscapeString(name), ".", "<wbr>."))
}

// addRecordValueBreakPoints escapes a DNS name or value, and allows line breaks only after long
// labels, such as a domain's ID, and around labels such as "_domainkey".
func addRecordValueBreakPoints(value string) template.HTML {
	const longLabelLen = 20
	labels := strings.Split(value, ".")
	text := template.HTMLEscapeString(labels[0])
	for i, label := range labels[1:] {
		previous := labels[i]
		if len(previous) > longLabelLen || strings.HasPrefix(previous, "_") || strings.HasPrefix(label, "_") {
			text += "<wbr>"
		}
		text += "." + template.HTMLEscapeString(label)
	}
	return template.HTML(text)
}

// TruncateValue shortens a long DNS record value for display.
func TruncateValue(value string) string {
	const maxLen = 160 // fits two values and a suffix that a control panel appended
	return english.Truncate(value, maxLen)
}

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
