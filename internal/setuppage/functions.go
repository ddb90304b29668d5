package setuppage

import (
	"html/template"
	"strings"

	"golang.org/x/net/idna"
)

// functions are available in the templates, in addition to those of package webui.
var templateFuncs = template.FuncMap{
	"help":  helpURL,
	"mails": isEmailAddress,
}

// help is where questions go: an e-mail address, or that of a page.
func helpURL(contact string) string {
	if isEmailAddress(contact) {
		return "mailto:" + contact
	}
	return contact
}

func isEmailAddress(contact string) bool {
	return strings.Contains(contact, "@") && !strings.Contains(contact, "/")
}

// written is a name as people write it. DNS has "xn--bcher-kva.example" for "bücher.example".
func unicodeName(name string) string {
	if text, err := idna.Display.ToUnicode(name); err == nil {
		return text
	}
	return name
}
