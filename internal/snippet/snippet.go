// Package snippet renders the DNS records that a customer must add as step-by-step instructions,
// zone file lines or Terraform. It sends no queries: [Render] works only from the data of a setup
// page.
package snippet

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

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

// A renderer formats the data of a setup page as snippets.
type renderer struct{ api.Setup }

// Render returns the records that a customer must add, in one of [api.SnippetFormats]. Unknown
// fields of data may be empty. It returns an error for an unknown format, or a record whose name or
// value cannot be written safely.
func Render(data api.Setup, format string, o Options) (string, error) {
	s := renderer{data}
	s.Zone, s.FromDomain = cmp.Or(s.Zone, s.Domain.RegisteredDomain), cmp.Or(s.FromDomain, s.Domain.Domain)
	records, err := s.buildRecords()
	if err != nil {
		return "", fmt.Errorf("render records of %q: %w", s.Domain.Domain, err)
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
	return "", fmt.Errorf("render records of %q: unknown format %q, want one of %s", s.Domain.Domain, format, strings.Join(api.SnippetFormats[:], ", "))
}

// A record is a required DNS record, prepared for rendering. Its name and value are validated, so
// that no format needs to escape them.
type record struct {
	name, relativeHost, rrType string
	ttl                        uint32
	target                     string // without a trailing dot
	found                      bool
	propagating                bool          // found, but not yet on all of the customer's name servers
	otherZoneAdvice            *i18n.Message // advice if the name belongs to another zone, or nil
	correctionAdvice           *i18n.Message // advice on fixing an incorrect existing record, or nil
	withheldReason             *i18n.Message // why adding the record could collide with another; nil if it is safe
}

// buildRecords returns the validated records that the customer must add.
func (s renderer) buildRecords() ([]record, error) {
	var records []record
	for _, r := range s.Domain.Records {
		if r.TXTKey != "" {
			continue // The copy stays until its key is revoked, and a CNAME cannot share its name.
		}
		rec := record{name: strings.TrimSuffix(r.Name, "."), rrType: r.Type, ttl: r.TTL, propagating: r.Fix == api.FixWait}
		rec.found = rec.propagating || r.Status == api.RecordFound && !r.HasUnconfirmedFailure() && !r.SafeToDelete
		rec.target = strings.TrimSuffix(r.Value, ".")
		if !needsNoEscaping(rec.name) || !needsNoEscaping(rec.target) {
			return nil, fmt.Errorf("invalid host name in record %q %s %q", r.Name, r.Type, r.Value)
		}
		rec.relativeHost = r.RelativeName
		if !rec.found {
			rec.otherZoneAdvice = otherZoneAdvice(&r)
			if rec.otherZoneAdvice != nil {
				rec.otherZoneAdvice.Values["type"], rec.otherZoneAdvice.Values["value"] = rec.rrType, rec.target
			} else if slices.Contains([]api.RecordFix{api.FixName, api.FixValue, api.FixType, api.FixOther}, r.Fix) && r.AdviceData != nil {
				rec.correctionAdvice = &i18n.Message{Code: r.AdviceData.MessageCode, Values: r.AdviceData.MessageArgs, Text: r.Advice}
			}
			if rec.correctionAdvice != nil && i18n.ReportsNameInUse(rec.correctionAdvice.Code) {
				rec.withheldReason = rec.correctionAdvice
			}
		}
		records = append(records, rec)
	}
	return records, nil
}

// unprovenNoteArgs returns the arguments of the message that names the account requesting an
// unverified domain.
func (s renderer) unprovenNoteArgs() []string {
	return []string{"platform", s.platformName(), "account", singleLine(s.TenantName), "domain", s.FromDomain}
}

func (s renderer) platformName() string {
	if name := singleLine(s.Appearance.Name); name != "" {
		return name
	}
	return "your mail platform"
}

// singleLine replaces each run of spaces, control characters and line separators in untrusted text
// with one space.
func singleLine(text string) string {
	return strings.Join(strings.FieldsFunc(text, func(c rune) bool {
		return c < ' ' || c == 0x7f || c >= 0x80 && c < 0xa0 || c == ' ' || c == 0x2028 || c == 0x2029
	}), " ")
}

func (s renderer) renderZoneFile(records []record) string {
	var b strings.Builder
	b.WriteString(s.headerComments(";", records))
	for _, rec := range recordsSafeToAdd(records) {
		fmt.Fprintf(&b, "%s.\t%d\tIN\t%s\t%s.\n", rec.name, rec.ttl, rec.rrType, rec.target)
	}
	return b.String()
}

// needsNoEscaping reports whether name needs no escaping in any format.
func needsNoEscaping(name string) bool {
	return name != "" && !strings.ContainsFunc(name, func(c rune) bool {
		return (c < 'a' || c > 'z') && (c < 'A' || c > 'Z') && (c < '0' || c > '9') && c != '-' && c != '_' && c != '.'
	})
}
