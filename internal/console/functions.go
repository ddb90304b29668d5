package console

import (
	"html/template"
	"strings"

	"authd/internal/i18n"
)

// functions are available in the templates, in addition to those of package webui.
var functions = template.FuncMap{
	"changeList": changeList,
	"clock":      clock,
	"columns":    columns,
	"date":       date,
	"many":       i18n.FormatCount,
	"number":     i18n.FormatNumber,
	"sentence":   i18n.ToSentence,
	"typed":      typed,
	"vendorMark": vendorMark,
	"whole":      whole,
}

// whole says whether a table has a domain's name in one line: most are no longer.
func whole(domain string) bool { return len(domain) <= 40 }

// typed is a name as people type it: without the final dot.
func typed(name string) string { return strings.TrimSuffix(name, ".") }
