package snippet

import (
	"maps"
	"strings"

	"authd/api"
	"authd/internal/i18n"
)

// warnings returns what the customer must know before adding the records: which existing records
// they would hide, and where they would have no effect. Without a preflight result, it assumes that
// a pending domain may hide some.
func (s renderer) warnings() (list []i18n.Message) {
	add := func(notes []string, data []api.AdviceData, include func(code string) bool) {
		for i, text := range notes {
			m := i18n.Message{Text: text}
			if i < len(data) {
				m.Code, m.Values = data[i].MessageCode, data[i].MessageArgs
			}
			if include(m.Code) {
				list = append(list, m)
			}
		}
	}
	switch p := s.Preflight; {
	case p != nil && !p.IsConflictFree():
		add(p.Notes, p.NotesData, func(string) bool { return true })
	case p == nil && s.Domain.Mode == api.ModeDelegated && s.Domain.State == api.DomainPending:
		list = append(list, i18n.NewMessage("preflight-subdomains-unknown", "name", s.Domain.Domain))
	}
	if s.Preflight == nil && s.Domain.MayRelyOnWildcard() {
		list = append(list, i18n.NewMessage("preflight-wildcard-unchecked", "name", s.Domain.Domain))
	}
	add(s.Domain.DNSWarnings, s.Domain.DNSWarningsData, func(code string) bool { return code == "dns-at-other-provider" })
	return list
}

// otherZoneAdvice returns the advice for a record that must be added in a different zone, or nil if
// it belongs in the customer's zone.
func otherZoneAdvice(r *api.Record) *i18n.Message {
	if r.AdviceData == nil || r.AdviceData.MessageCode != "record-at-wrong-provider" || r.AdviceData.MessageArgs["name"] == "" {
		return nil
	}
	return &i18n.Message{Code: r.AdviceData.MessageCode, Values: maps.Clone(r.AdviceData.MessageArgs), Text: r.Advice}
}

// headerComments returns the notes at the top of a machine-readable snippet, as comment lines that
// begin with prefix. User-supplied text cannot break out of its line.
func (s renderer) headerComments(prefix string, lines []record) string {
	var b strings.Builder
	comment := func(text string) { b.WriteString(prefix + " " + singleLine(text) + "\n") }
	comment("These DNS records let " + s.platformName() + " send mail as " + s.FromDomain + ".")
	comment("Add them to the DNS zone " + s.Zone + ", and leave them there.")
	l := i18n.English()
	if s.IsUnproven() {
		comment(l.Text(s.UnprovenMessageCode(), s.unprovenNoteArgs()...))
	}
	for _, m := range s.warnings() {
		if !strings.HasPrefix(m.Code, "provider-") {
			comment(l.Format(m))
		}
	}
	for _, line := range lines {
		if line.otherZoneAdvice != nil {
			comment(l.Format(*line.otherZoneAdvice))
		}
		if line.withheldReason != nil {
			comment("The record " + line.name + " is not included below. " + l.Format(*line.withheldReason))
		}
	}
	return b.String()
}

// recordsSafeToAdd returns the records that can safely be added to the customer's zone. A record
// that belongs in another zone would have no effect, and some programs reject it.
func recordsSafeToAdd(lines []record) (list []record) {
	for _, l := range lines {
		if l.otherZoneAdvice == nil && l.withheldReason == nil {
			list = append(list, l)
		}
	}
	return list
}
