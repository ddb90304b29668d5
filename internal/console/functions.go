package console

import (
	"html/template"
	"strings"

	"authd/internal/i18n"
)

// templateFuncs are available in the templates, in addition to those of package webui.
var templateFuncs = template.FuncMap{
	"eventTable":    newEventTable,
	"timestamp":     timestampElement,
	"columns":       columnHeadings,
	"date":          formatDate,
	"formatCount":   i18n.FormatCount,
	"number":        i18n.FormatNumber,
	"sentence":      i18n.ToSentence,
	"trimDot":       trimTrailingDot,
	"fitsOnOneLine": fitsOnOneLine,
}

// fitsOnOneLine reports whether a domain name is short enough for a table cell that does not wrap.
func fitsOnOneLine(domain string) bool { return len(domain) <= 40 }

// trimTrailingDot removes the trailing dot of a DNS name.
func trimTrailingDot(name string) string { return strings.TrimSuffix(name, ".") }
