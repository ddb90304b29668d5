package snippet

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"authd/internal/i18n"
)

// renderInstructions returns step-by-step instructions for a DNS control panel. The reader may be a
// colleague of the customer who has no background on the request.
func (s renderer) renderInstructions(records []record, o Options) string {
	var b strings.Builder
	l := o.Language
	if l == nil {
		l = i18n.English()
	}
	write := func(code string, pairs ...string) { b.WriteString(l.Text(code, pairs...) + "\n") }
	write("title", "platform", s.platformName(), "domain", s.FromDomain)
	if s.IsUnproven() {
		write(s.UnprovenMessageCode(), s.unprovenNoteArgs()...)
	}
	b.WriteString("\n")
	published, missing := s.splitPublishedAndMissing(records)
	warnings := s.warnings()
	done := len(missing) == 0
	switch {
	case !done:
		write("text-add", "zone", s.Zone)
	case slices.ContainsFunc(published, func(l record) bool { return l.propagating }):
		write("propagating")
		write("propagating-lead", "platform", s.platformName())
	default:
		write("text-done", "zone", s.Zone)
	}
	if done {
		missing, warnings = published, nil
	}
	b.WriteString("\n")
	if len(warnings) > 0 {
		write("text-before")
		for _, m := range warnings {
			fmt.Fprintf(&b, "- %s\n", singleLine(l.Format(m)))
		}
		b.WriteString("\n")
	}
	for i, rec := range missing {
		s.writeStep(&b, l, i+1, rec)
	}
	if !done {
		s.writePanelHints(&b, l, missing)
	}
	if o.SetupURL != "" {
		b.WriteString(choose(done, "", "\n"))
		write("text-check-link", "link", singleLine(o.SetupURL), "date", s.LinkExpiresAt.UTC().Format(l.Text("date")))
	}
	if help := singleLine(s.Appearance.HelpContact); help != "" {
		fmt.Fprintf(&b, "%s%s %s\n", choose(o.SetupURL == "" && !done, "\n", ""), l.Text("questions"), help)
	}
	return b.String()
}

// splitPublishedAndMissing separates the published records from those that must still be added.
// Once setup is complete, none are missing.
func (s renderer) splitPublishedAndMissing(records []record) (published, missing []record) {
	for _, l := range records {
		switch {
		case l.found:
			published = append(published, l)
		case !s.Domain.IsSetupComplete():
			missing = append(missing, l)
		}
	}
	return published, missing
}

// writePanelHints writes tips for entering the missing records in a DNS control panel.
func (s renderer) writePanelHints(b *strings.Builder, l *i18n.Language, missing []record) {
	write := func(code string, pairs ...string) { b.WriteString(l.Text(code, pairs...) + "\n") }
	if slices.ContainsFunc(missing, func(l record) bool {
		return l.otherZoneAdvice == nil && l.relativeHost != l.name && l.relativeHost != "@"
	}) {
		write("text-name", "zone", s.Zone)
	}
	if s.DNSProvider == "Cloudflare" && slices.ContainsFunc(missing, func(l record) bool { return l.rrType == "CNAME" }) {
		write("text-proxy")
	}
	write("text-ttl")
	if s.ProviderHints != nil && s.ProviderHints.HelpURL != "" {
		fmt.Fprintf(b, "%s: %s\n", l.Text("dns-help", "provider", s.DNSProvider), singleLine(s.ProviderHints.HelpURL))
	}
}

// writeStep writes the numbered instruction for one record, with the fields that a control panel
// asks for.
func (s renderer) writeStep(b *strings.Builder, l *i18n.Language, number int, r record) {
	value := r.target
	if s.NeedsTrailingDot {
		value += "."
	}
	prefix := strconv.Itoa(number) + "."
	if r.otherZoneAdvice != nil { // name the zone before the record
		where, _ := l.FormatProblemAndRemedy(*r.otherZoneAdvice)
		fmt.Fprintf(b, "%-3s%s\n", prefix, singleLine(where))
		prefix = ""
	}
	// A customer who is told to replace other records still needs the fields.
	if r.withheldReason != nil && !i18n.AdvisesDeletingRecord(r.withheldReason.Code) {
		fmt.Fprintf(b, "%-3s%s\n", prefix, singleLine(l.Format(*r.withheldReason)))
		b.WriteString("\n")
		return
	}
	writeField := func(code, text string) {
		fmt.Fprintf(b, "%-3s%s: %s\n", prefix, l.Text(code), text)
		prefix = ""
	}
	writeField("type", r.rrType)
	writeField("name", r.relativeHost)
	writeField("value", value)
	if r.correctionAdvice != nil {
		fmt.Fprintf(b, "   %s\n", singleLine(l.Format(*r.correctionAdvice)))
	}
	b.WriteString("\n")
}

func choose[T any](cond bool, a, b T) T {
	if cond {
		return a
	}
	return b
}
