package snippet

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"authd/api"
	"authd/internal/i18n"
	"authd/internal/web/webui"
)

// renderInstructions returns step-by-step instructions for a DNS control panel. The reader may be a
// colleague of the customer who has no background on the request.
func (rd renderer) renderInstructions(records []record, setupURL string) string {
	var b strings.Builder
	write := func(code string, pairs ...string) { b.WriteString(rd.text(code, pairs...) + "\n") }
	b.WriteString(strings.Join(rd.introduction(), "\n") + "\n\n")
	missing := slices.DeleteFunc(slices.Clone(records), func(r record) bool { return r.found })
	warnings := append(rd.warnings(), rd.replacementNotes(records)...)
	isReady := rd.Domain.Status == api.StatusReady
	done := len(missing) == 0
	if done {
		warnings = nil
	}
	for _, text := range rd.otherProblems() {
		b.WriteString(text + "\n\n")
	}
	switch {
	case isReady && !LacksPolicy(&rd.Setup):
		write("text-done", "zone", rd.Zone)
	case isReady, done:
		write("text-keep", "zone", rd.Zone)
	default:
		write("text-add", "zone", rd.Zone)
	}
	b.WriteString("\n")
	if done || isReady {
		for i, rec := range slices.DeleteFunc(records, func(r record) bool { return !r.found }) {
			rd.writeStep(&b, i+1, rec)
		}
		if !done && LacksPolicy(&rd.Setup) {
			b.WriteString(rd.text("text-add", "zone", rd.Zone) + "\n\n")
		} else if !done { // the other records are optional
			b.WriteString(rd.text("recommendations") + "\n\n")
		}
	}
	if len(warnings) > 0 {
		write("text-before")
		for _, text := range warnings {
			fmt.Fprintf(&b, "- %s\n", text)
		}
		b.WriteString("\n")
	}
	for i, rec := range missing {
		rd.writeStep(&b, i+1, rec)
	}
	if !done {
		rd.writePanelHints(&b, missing)
	}
	help := singleLine(rd.Appearance.HelpContact)
	if !done && setupURL+help != "" {
		b.WriteString("\n")
	}
	if setupURL != "" {
		write("text-check-link", "link", setupURL, "date", rd.LinkExpiresAt.UTC().Format(rd.lang.Text("date")))
	}
	if help != "" {
		fmt.Fprintln(&b, rd.text("questions"), help)
	}
	return b.String()
}

// otherProblems returns the problems that adding or correcting a record does not solve.
func (rd renderer) otherProblems() (list []string) {
	for _, p := range rd.Domain.Problems {
		hasStep := slices.ContainsFunc(rd.Records(), func(r api.Record) bool {
			return r.Name == p.Record && r.Fix != "" && r.Fix != api.FixWait
		})
		matters := p.Severity != api.SeverityTip || i18n.ReportsMissingPolicy(i18n.MessageCode(p.Code))
		if matters && !hasStep && !slices.Contains(list, problemText(p)) {
			list = append(list, problemText(p))
		}
	}
	return list
}

// writePanelHints writes tips for entering the missing records in a DNS control panel.
func (rd renderer) writePanelHints(b *strings.Builder, missing []record) {
	if slices.ContainsFunc(missing, func(l record) bool {
		return !l.inOtherZone && l.RelativeName != l.Name && l.RelativeName != "@"
	}) {
		b.WriteString(rd.lang.Text("text-name", "zone", webui.UnicodeName(rd.Zone)) + "\n")
	}
	hasCNAME := slices.ContainsFunc(missing, func(l record) bool { return l.Type == "CNAME" })
	if rd.DNSProvider == "Cloudflare" && hasCNAME {
		fmt.Fprintln(b, rd.text("text-proxy"))
	}
	fmt.Fprintln(b, rd.text("text-ttl"))
	if rd.ProviderHints != nil && rd.ProviderHints.HelpURL != "" {
		fmt.Fprintf(b, "%s: %s\n", rd.text("dns-help", "provider", rd.DNSProvider), singleLine(rd.ProviderHints.HelpURL))
	}
}

// writeStep writes the numbered instruction for one record, with the fields that a control panel
// asks for.
func (rd renderer) writeStep(b *strings.Builder, number int, r record) {
	value := PanelValue(&rd.Setup, r.Record)
	prefix := strconv.Itoa(number) + "."
	if r.inOtherZone { // name the zone before the record
		fmt.Fprintf(b, "%-3s%s\n", prefix, singleLine(webui.DisplayNames(r.problem.Message)))
		prefix = ""
	}
	// A customer who is told to replace other records still needs the fields.
	if r.nameInUse && !i18n.AdvisesDeletingRecord(i18n.MessageCode(r.problem.Code)) {
		fmt.Fprintf(b, "%-3s%s\n", prefix, problemText(*r.problem))
		b.WriteString("\n")
		return
	}
	writeField := func(code, text string) {
		fmt.Fprintf(b, "%-3s%s: %s\n", prefix, rd.text(code), text)
		prefix = ""
	}
	writeField("type", r.Type)
	writeField("name", r.RelativeName)
	if name := webui.UnicodeName(r.RelativeName); name != r.RelativeName {
		fmt.Fprintf(b, "   (%s)\n", name) // on its own line, so that nobody copies it
	}
	writeField("value", value)
	if r.obstacle != "" {
		fmt.Fprintf(b, "   %s\n", r.obstacle)
	}
	if r.problem != nil && !r.inOtherZone {
		fmt.Fprintf(b, "   %s\n", withValue(problemText(*r.problem), value))
	}
	b.WriteString("\n")
}

// withValue adds a trailing dot to text if text ends with value, but lacks the trailing dot that
// value has. Otherwise it returns text unchanged.
func withValue(text, value string) string {
	if before, ok := strings.CutSuffix(text, strings.TrimSuffix(value, ".")); ok {
		return before + value
	}
	return text
}
