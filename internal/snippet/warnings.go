package snippet

import (
	"strings"

	"authd/internal/i18n"
)

// warnings returns what the customer must know before adding the records: which existing records
// they would hide, and where they would have no effect.
func (s renderer) warnings() (list []string) {
	for _, p := range s.Domain.Problems {
		if p.IsAboutExistingRecords() || p.Code == "dns_at_other_provider" {
			list = append(list, p.Text())
		}
	}
	return list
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
	for _, text := range s.warnings() {
		comment(text)
	}
	for _, line := range lines {
		if line.inOtherZone {
			comment(line.problem.Text())
		}
		if line.nameInUse {
			comment("The record " + line.name + " is not included below. " + line.problem.Text())
		}
	}
	return b.String()
}

// recordsSafeToAdd returns the records that can safely be added to the customer's zone. A record
// that belongs in another zone would have no effect, and some programs reject it.
func recordsSafeToAdd(lines []record) (list []record) {
	for _, l := range lines {
		if !l.inOtherZone && !l.nameInUse {
			list = append(list, l)
		}
	}
	return list
}
