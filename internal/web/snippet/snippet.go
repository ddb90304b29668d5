// Package snippet renders the DNS records that a customer must add as step-by-step instructions,
// zone file lines or Terraform. It sends no queries: [Render] works only from the data of a setup
// page.
package snippet

import (
	"cmp"
	"fmt"
	"strings"
	"unicode"

	"authd/api"
	"authd/internal/i18n"
)

// Options configures [Render].
type Options struct {
	// SetupURL is the URL of the setup page, which the instructions mention if it is set.
	SetupURL string
	// Language is the language of the instructions. If it is nil, English is used.
	Language *i18n.Language
}

// Formats lists the formats of [Render]. The first is meant for people.
var Formats = [...]string{"text", "zone", "cloudflare", "route53"}

// A renderer formats the data of a setup page as snippets.
type renderer struct{ api.Setup }

// Render returns the records that a customer must add, in one of [Formats]. It returns an
// error for an unknown format, or a record whose name or value cannot be written safely.
func Render(data api.Setup, format string, o Options) (string, error) {
	s := renderer{data}
	records, err := s.buildRecords()
	if err != nil {
		return "", fmt.Errorf("render records of %q: %w", s.Domain.Name, err)
	}
	switch format {
	case "text":
		return s.renderInstructions(records, o), nil
	case "zone":
		return s.renderZoneFile(records), nil
	case "cloudflare":
		return s.renderCloudflare(records), nil
	case "route53":
		return s.renderRoute53(records), nil
	}
	return "", fmt.Errorf("render records of %q: unknown format %q, want one of %s",
		s.Domain.Name, format, strings.Join(Formats[:], ", "))
}

// A record is a required DNS record, prepared for rendering. Its name and value are validated, so
// that no format needs to escape them.
type record struct {
	name, relativeHost, rrType string
	ttl                        uint32
	target                     string             // without a trailing dot
	found                      bool               // on at least some of the customer's name servers
	problem                    *api.DomainProblem // nil if the record was found, or only has to be added
	inOtherZone                bool               // its name is delegated to another provider
	nameInUse                  bool               // adding it could collide with another record
}

// buildRecords returns the validated records that the customer must add.
func (rd renderer) buildRecords() ([]record, error) {
	var records []record
	for _, r := range rd.Domain.Records {
		rec := record{
			name:         strings.TrimSuffix(r.Name, "."),
			relativeHost: r.RelativeName,
			rrType:       r.Type,
			ttl:          r.TTL,
			target:       strings.TrimSuffix(r.Value, "."),
			found:        r.Status == api.RecordFound || r.Fix == api.FixWait,
		}
		if !needsNoEscaping(rec.name) || !needsNoEscaping(rec.target) {
			return nil, fmt.Errorf("invalid host name in record %q %s %q", r.Name, r.Type, r.Value)
		}
		needsCorrection := !rec.found && r.Fix != "" && r.Fix != api.FixAdd
		if p := rd.Domain.ProblemOf(r); p != nil && needsCorrection {
			rec.problem = p
			rec.inOtherZone = p.Code == api.ProblemRecordAtWrongProvider
			rec.nameInUse = i18n.ReportsNameInUse(i18n.MessageCode(p.Code))
		}
		records = append(records, rec)
	}
	return records, nil
}

// unprovenNote returns the message that names the account requesting an unverified domain.
func (rd renderer) unprovenNote(l *i18n.Language) string {
	return l.Text(rd.UnprovenMessageCode(),
		"platform", rd.platformName(), "account", singleLine(rd.TenantName), "domain", rd.FromDomain)
}

func (rd renderer) platformName() string {
	return cmp.Or(singleLine(rd.Appearance.Name), "your mail platform")
}

// singleLine replaces each run of spaces, control characters and line separators in untrusted text
// with one space.
func singleLine(text string) string {
	return strings.Join(strings.FieldsFunc(text, func(c rune) bool {
		return unicode.IsControl(c) || c == ' ' || c == 0x2028 || c == 0x2029
	}), " ")
}

func (rd renderer) renderZoneFile(records []record) string {
	var b strings.Builder
	b.WriteString(rd.headerComments(";", records))
	for _, rec := range recordsSafeToAdd(records) {
		fmt.Fprintf(&b, "%s.\t%d\tIN\t%s\t%s.\n", rec.name, rec.ttl, rec.rrType, rec.target)
	}
	return b.String()
}

// needsNoEscaping reports whether name needs no escaping in any format.
func needsNoEscaping(name string) bool {
	const safe = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_."
	return name != "" && strings.Trim(name, safe) == ""
}

// warnings returns what the customer must know before adding the records: which existing records
// they would hide, and where they would have no effect.
func (rd renderer) warnings() (list []string) {
	for _, p := range rd.Domain.Problems {
		if p.IsAboutExistingRecords() || p.Code == api.ProblemDNSAtOtherProvider {
			list = append(list, p.Text())
		}
	}
	return list
}

// headerComments returns the notes at the top of a machine-readable snippet, as comment lines that
// begin with prefix. User-supplied text cannot break out of its line.
func (rd renderer) headerComments(prefix string, lines []record) string {
	var b strings.Builder
	comment := func(text string) { b.WriteString(prefix + " " + singleLine(text) + "\n") }
	comment("These DNS records let " + rd.platformName() + " send mail as " + rd.FromDomain + ".")
	comment("Add them to the DNS zone " + rd.Zone + ", and leave them there.")
	if rd.IsUnproven() {
		comment(rd.unprovenNote(i18n.English()))
	}
	for _, text := range append(rd.warnings(), rd.offers()...) {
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
