package snippet

import (
	"maps"
	"strings"

	"authd/api"
	"authd/internal/i18n"
)

// Somebody who copies the records reads first what they would end, and where they have no effect.

// before is what to know before adding the records. What nobody looked for may be there.
func (s renderer) warnings() (list []i18n.Message) {
	add := func(notes []string, data []api.AdviceData, include func(code string) bool) {
		for i, text := range notes {
			m := i18n.Message{Text: text}
			if i < len(data) {
				m.Code, m.Values = data[i].Code, data[i].Values
			}
			if include(m.Code) {
				list = append(list, m)
			}
		}
	}
	switch p := s.Preflight; {
	case p != nil && !p.IsConflictFree():
		add(p.Notes, p.NotesData, func(string) bool { return true })
	case p == nil && s.Domain.Mode == "delegated" && s.Domain.State == "pending":
		list = append(list, i18n.NewMessage("before-unseen", "name", s.Domain.Domain))
	}
	add(s.Domain.Notes, s.Domain.NotesData, func(code string) bool { return code == "dns-elsewhere" })
	return list
}

// elsewhere is the advice for a record that another company's servers answer; nil: the servers of the customer's zone do.
func otherZoneAdvice(r *api.Record) *i18n.Message {
	if r.AdviceData == nil || r.AdviceData.Code != "record-add-there" || r.AdviceData.Values["name"] == "" {
		return nil
	}
	return &i18n.Message{Code: r.AdviceData.Code, Values: maps.Clone(r.AdviceData.Values), Text: r.Advice}
}

// comments are what a program's reader needs to know first, as lines that begin with a mark. Names that people chose stay on their line.
func (s renderer) headerComments(prefix string, lines []record) string {
	var b strings.Builder
	comment := func(text string) { b.WriteString(prefix + " " + singleLine(text) + "\n") }
	comment("These DNS records let " + s.platformName() + " send mail as " + s.SendsAs + ".")
	comment("Add them to the DNS zone " + s.Zone + ", and leave them there.")
	l := i18n.English()
	if s.IsUnproven() {
		comment(l.Text(s.UnprovenMessageCode(), s.unprovenNoteArgs()...))
	}
	for _, m := range s.warnings() {
		if !strings.HasPrefix(m.Code, "panel-") {
			comment(l.Format(m))
		}
	}
	for _, line := range lines {
		if line.otherZone != nil {
			comment(l.Format(*line.otherZone))
		}
		if line.wildcard {
			comment(l.Text("wildcard-allows", s.wildcardNoteArgs(line)...))
		}
		if line.withheld != nil {
			comment("The record " + line.name + " is not included below. " + l.Format(*line.withheld))
		}
	}
	return b.String()
}

// here are the lines that belong into the customer's zone. Where another company's servers answer, a record in this zone has no effect, and
// some programs refuse it.
func recordsToWrite(lines []record) (list []record) {
	for _, l := range lines {
		if l.otherZone == nil && l.withheld == nil {
			list = append(list, l)
		}
	}
	return list
}
