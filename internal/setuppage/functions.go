package setuppage

import (
	"html/template"
	"strings"

	"golang.org/x/net/idna"
)

// templateFuncs are available in the templates, in addition to those of package webui.
var templateFuncs = template.FuncMap{
	"helpURL":        helpURL,
	"isEmailAddress": isEmailAddress,
}

// helpURL returns the link target for the platform's help contact, which is an email address or a
// URL.
func helpURL(contact string) string {
	if isEmailAddress(contact) {
		return "mailto:" + contact
	}
	return contact
}

func isEmailAddress(contact string) bool {
	return strings.Contains(contact, "@") && !strings.Contains(contact, "/")
}

// unicodeName decodes an internationalized domain name for display, such as "xn--bcher-kva.example"
// to "bücher.example".
func unicodeName(name string) string {
	if text, err := idna.Display.ToUnicode(name); err == nil {
		return text
	}
	return name
}
