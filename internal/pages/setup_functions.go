package pages

import (
	"html/template"
	"net"
	"net/netip"
	"strings"
	"time"

	"golang.org/x/net/idna"
)

// setupFunctions are those of the set-up pages' templates.
var setupFunctions = template.FuncMap{
	"breaks": breaks,
	"dots":   dots,
	"until":  until,
	"help":   help,
	"mails":  mails,
}

// until shows when something happens next.
func until(now, t time.Time) template.HTML {
	text := "in a moment"
	if d := t.Sub(now).Truncate(time.Second); d >= time.Second {
		text = "in " + span(d)
	}
	return template.HTML(`<time datetime="` + iso(t) + `" data-counts="down">` + text + `</time>`)
}

// help is where questions go: an e-mail address, or that of a page.
func help(to string) string {
	if mails(to) {
		return "mailto:" + to
	}
	return to
}

func mails(to string) bool { return strings.Contains(to, "@") && !strings.Contains(to, "/") }

// dots lets a browser break a large name before each dot.
func dots(name string) template.HTML {
	return template.HTML(strings.ReplaceAll(template.HTMLEscapeString(name), ".", "<wbr>."))
}

// breaks lets a browser break a name behind the domain's ID and around "_domainkey", and not within a word.
func breaks(value string) template.HTML {
	const long = 20 // characters of a label
	var b strings.Builder
	labels := strings.Split(value, ".")
	for i, label := range labels {
		if i > 0 && (len(labels[i-1]) > long || strings.HasPrefix(label, "_") || strings.HasPrefix(labels[i-1], "_")) {
			b.WriteString("<wbr>")
		}
		if i > 0 {
			b.WriteByte('.')
		}
		b.WriteString(template.HTMLEscapeString(label))
	}
	return template.HTML(b.String())
}

// written is a name as people write it. DNS has "xn--bcher-kva.example" for "bücher.example".
func written(name string) string {
	if text, err := idna.Display.ToUnicode(name); err == nil {
		return text
	}
	return name
}

// loopback says whether a Host header names this machine.
func loopback(host string) bool {
	name, _, err := net.SplitHostPort(host)
	if err != nil {
		name = host
	}
	address, err := netip.ParseAddr(strings.Trim(name, "[]"))
	return name == "localhost" || strings.HasSuffix(name, ".localhost") || err == nil && address.IsLoopback()
}
