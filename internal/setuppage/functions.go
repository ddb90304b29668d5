package setuppage

import (
	"html/template"
	"strings"

	"golang.org/x/net/idna"
)

// functions are available in the templates, in addition to those of package webui.
var functions = template.FuncMap{
	"help":  help,
	"mails": mails,
}

// help is where questions go: an e-mail address, or that of a page.
func help(to string) string {
	if mails(to) {
		return "mailto:" + to
	}
	return to
}

func mails(to string) bool { return strings.Contains(to, "@") && !strings.Contains(to, "/") }

// written is a name as people write it. DNS has "xn--bcher-kva.example" for "bücher.example".
func written(name string) string {
	if text, err := idna.Display.ToUnicode(name); err == nil {
		return text
	}
	return name
}
