package console

import (
	"html/template"
	"strings"

	"authd/internal/i18n"
)

// functions are available in the templates, in addition to those of package webui.
var templateFuncs = template.FuncMap{
	"changeList": newEventTable,
	"clock":      timestampElement,
	"columns":    columnHeadings,
	"date":       formatDate,
	"many":       i18n.FormatCount,
	"number":     i18n.FormatNumber,
	"sentence":   i18n.ToSentence,
	"typed":      trimDot,
	"vendorMark": vendorBadge,
	"whole":      fitsOnOneLine,
}

// whole says whether a table has a domain's name in one line: most are no longer.
func fitsOnOneLine(domain string) bool { return len(domain) <= 40 }

// typed is a name as people type it: without the final dot.
func trimDot(name string) string { return strings.TrimSuffix(name, ".") }
