package snippet

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"authd/internal/i18n"
)

// steps tells a person at a DNS panel what to do. The reader may be a colleague of the customer, and know
// nothing of the matter.
func (s setup) steps(lines []snippetLine, o Options) string {
	var b strings.Builder
	l := o.Language
	if l == nil {
		l = i18n.English()
	}
	write := func(code string, pairs ...string) { b.WriteString(l.Text(code, pairs...) + "\n") }
	write("let", "platform", s.platform(), "domain", s.SendsAs)
	if s.IsUnproven() {
		write(s.UnprovenMessageCode(), s.unproven()...)
	}
	b.WriteString("\n")
	there, missing := s.parted(lines)
	before := s.before()
	done := len(missing) == 0
	switch {
	case !done:
		write("text-add", "zone", s.Zone)
	case slices.ContainsFunc(there, func(l snippetLine) bool { return l.spreads }):
		write("spreads")
		write("spreads-lead", "platform", s.platform())
	default:
		write("text-done", "zone", s.Zone)
	}
	if done {
		missing, before = there, nil
	}
	b.WriteString("\n")
	if len(before) > 0 {
		write("text-before")
		for _, m := range before {
			fmt.Fprintf(&b, "- %s\n", oneLine(l.Format(m)))
		}
		b.WriteString("\n")
	}
	for i, line := range missing {
		s.step(&b, l, i+1, line)
	}
	if !done {
		s.panelHints(&b, l, missing)
	}
	if o.SetupURL != "" {
		b.WriteString(either(done, "", "\n"))
		write("text-right", "link", oneLine(o.SetupURL), "date", s.ExpiresAt.UTC().Format(l.Text("date")))
	}
	if help := oneLine(s.Appearance.Help); help != "" {
		fmt.Fprintf(&b, "%s%s %s\n", either(o.SetupURL == "" && !done, "\n", ""), l.Text("questions"), help)
	}
	return b.String()
}

// parted are the records that the customer has, and those that they still have to add: none once all is set.
func (s setup) parted(lines []snippetLine) (there, missing []snippetLine) {
	for _, l := range lines {
		switch {
		case l.found:
			there = append(there, l)
		case !s.Domain.IsSetupComplete(): // of the keys to paste, one is enough
			missing = append(missing, l)
		}
	}
	return there, missing
}

// panelHints are for whoever enters the records at a DNS panel.
func (s setup) panelHints(b *strings.Builder, l *i18n.Language, missing []snippetLine) {
	write := func(code string, pairs ...string) { b.WriteString(l.Text(code, pairs...) + "\n") }
	if slices.ContainsFunc(missing, func(l snippetLine) bool { return l.elsewhere == nil && l.host != l.name && l.host != "@" }) {
		write("text-name", "zone", s.Zone)
	}
	if s.Provider == "Cloudflare" && slices.ContainsFunc(missing, func(l snippetLine) bool { return l.kind == "CNAME" }) {
		write("text-proxy")
	}
	write("text-ttl")
	if s.ProviderHints != nil && s.ProviderHints.HelpURL != "" {
		fmt.Fprintf(b, "%s: %s\n", l.Text("dns-help", "provider", s.Provider), oneLine(s.ProviderHints.HelpURL))
	}
}

// step is one record as a DNS panel asks for it.
func (s setup) step(b *strings.Builder, l *i18n.Language, number int, r snippetLine) {
	value := r.value()
	if r.kind != "TXT" && s.NeedsTrailingDot {
		value += "."
	}
	mark := strconv.Itoa(number) + "."
	if r.elsewhere != nil { // first where, and then what
		where, _ := l.FormatParts(*r.elsewhere)
		fmt.Fprintf(b, "%-3s%s\n", mark, oneLine(where))
		mark = ""
	}
	if r.withheld != nil {
		fmt.Fprintf(b, "%-3s%s\n", mark, oneLine(l.Format(*r.withheld)))
		fmt.Fprintf(b, "   %s\n\n", oneLine(l.Text("wildcard-allows", s.wildcardNote(r)...)))
		return
	}
	line := func(code, text string) {
		fmt.Fprintf(b, "%-3s%s: %s\n", mark, l.Text(code), text)
		mark = ""
	}
	line("type", r.kind)
	line("name", r.host)
	if r.priority != "" {
		line("priority", r.priority)
	}
	line("value", value)
	if r.mistake != nil {
		fmt.Fprintf(b, "   %s\n", oneLine(l.Format(*r.mistake)))
	}
	if r.wildcard {
		fmt.Fprintf(b, "   %s\n", oneLine(l.Text("wildcard-allows", s.wildcardNote(r)...)))
	}
	b.WriteString("\n")
}

func either[T any](first bool, a, b T) T {
	if first {
		return a
	}
	return b
}
