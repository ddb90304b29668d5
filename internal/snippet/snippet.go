// Package snippet writes the records that a customer adds as instructions, zone file lines or Terraform.
package snippet

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"authd/api"
	"authd/internal/i18n"
)

// Options are what a snippet can have besides the records.
type Options struct {
	// Paste gives TXT records with keys, for a customer who cannot add CNAMEs.
	UseTXTKeys bool
	// Link is the address of the set-up page. The steps name it.
	SetupURL string
	// Words is the language of the steps; nil: English.
	Language *i18n.Language
}

// setup adds the formats to the data of a set-up page.
type renderer struct{ api.Setup }

// Write writes the records that a customer adds as text, in one of SnippetFormats. What is not known of a
// Setup may be empty. The error says which name or value is none.
func Render(data api.Setup, format string, o Options) (string, error) {
	s := renderer{data}
	s.Zone, s.SendsAs = cmp.Or(s.Zone, s.Domain.RegisteredDomain), cmp.Or(s.SendsAs, s.Domain.Domain)
	records, err := s.buildRecords(o.UseTXTKeys)
	if err != nil {
		return "", fmt.Errorf("writing the records of %q: %w", s.Domain.Domain, err)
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
	return "", fmt.Errorf("writing the records of %q: there is no format %q, only %s", s.Domain.Domain, format, strings.Join(api.SnippetFormats[:], ", "))
}

// snippetLine is a record with the parts of its value. All parts are plain: no format needs more than
// quotes around them.
type record struct {
	name, host, rrType string
	ttl                uint32
	priority           string // of an MX record
	target             string // a name without a final dot; empty: a TXT record
	text               string // of a TXT record
	found              bool
	propagating        bool          // found is true, and not all of the customer's name servers have it yet
	otherZone          *i18n.Message // another company's servers answer for the name; nil: the zone's own do
	correction         *i18n.Message // what is there in its place, and has to change; nil: nothing
	wildcard           bool          // the record is *._domainkey
	withheld           *i18n.Message // why adding the record could collide with another; nil if it is safe
}

// lines are the records to add, checked.
func (s renderer) buildRecords(useTXTKeys bool) ([]record, error) {
	var records []record
	d := s.Domain
	d.UsesTXTKeys = d.UsesTXTKeys || useTXTKeys
	for _, r := range d.CustomerRecords() {
		rec := record{name: strings.TrimSuffix(r.Name, "."), rrType: r.Type, ttl: r.TTL, propagating: r.Fix == "wait"}
		status := r.Status
		if r.OnlyForTXTKeys() {
			status = s.Domain.BounceStatus()
		}
		rec.found = rec.propagating || status == "found" && !r.HasUnconfirmedFailure() && !(r.SafeToRemove && r.Type == "CNAME")
		switch r.Type {
		case "TXT":
			if rec.text = r.UnquotedValue(); r.Purpose == "dkim" {
				rec.text = r.TXTValue
			}
		case "MX":
			rec.priority, rec.target, _ = strings.Cut(r.Value, " ")
		default:
			rec.target = r.Value
		}
		rec.target = strings.TrimSuffix(rec.target, ".")
		if !isPlainName(rec.name) || rec.rrType != "TXT" && !isPlainName(rec.target) || strings.Trim(rec.priority, "0123456789") != "" {
			return nil, fmt.Errorf("%q %s %q is not a record for a host name", r.Name, r.Type, r.Value)
		}
		if strings.ContainsFunc(rec.text, func(c rune) bool { return c < ' ' || c > '~' || c == '"' || c == '\\' }) {
			return nil, fmt.Errorf("the text %q has characters that DNS panels change", rec.text)
		}
		rec.host, rec.wildcard = r.Host, r.IsWildcard()
		if !rec.found {
			if rec.otherZone = otherZoneAdvice(&r); rec.otherZone != nil {
				rec.otherZone.Values["type"], rec.otherZone.Values["value"] = rec.rrType, rec.value()
			} else if slices.Contains([]string{"name", "value", "type", "other"}, r.Fix) && r.AdviceData != nil {
				rec.correction = &i18n.Message{Code: r.AdviceData.Code, Values: r.AdviceData.Values, Text: r.Advice}
			}
			if rec.wildcard && rec.otherZone == nil {
				rec.withheld = s.wildcardConflict(&r, rec.target)
			}
		}
		records = append(records, rec)
	}
	return records, nil
}

// wildcardConflict returns what the customer must read instead of adding r, the wildcard, or nil if
// its name is known to be free. A CNAME cannot share its name with another record (RFC 1034,
// section 3.6.2), and a name server may reject the whole zone if it does.
func (s renderer) wildcardConflict(r *api.Record, target string) *i18n.Message {
	code := "wildcard-unchecked"
	switch {
	case r.Fix == "add", r.Fix == "name" && r.Answer == "":
		return nil
	case r.Fix != "" && r.AdviceData != nil:
		return &i18n.Message{Code: r.AdviceData.Code, Values: r.AdviceData.Values, Text: r.Advice}
	case s.Preflight == nil:
	case len(s.Preflight.Wildcard) == 0, slices.Equal(s.Preflight.Wildcard, []string{"CNAME " + target + "."}):
		return nil
	default:
		code = "wildcard-in-use"
	}
	m := i18n.NewMessage(code, "type", r.Type, "name", r.Host, "value", target)
	return &m
}

// wildcardNote returns the values of the sentence that explains what the wildcard l allows.
func (s renderer) wildcardNoteArgs(rec record) []string {
	return []string{"platform", s.platformName(), "name", rec.host, "domain", s.Domain.Domain}
}

// value is what people copy.
func (rec *record) value() string {
	if rec.rrType == "TXT" {
		return rec.text
	}
	return rec.target
}

// quotedParts are the strings of a TXT record (RFC 1035 section 3.3: at most 255 characters), each in quotes.
func quotedTXTStrings(text string) []string {
	var parts []string
	for part := range slices.Chunk([]byte(text), 255) {
		parts = append(parts, `"`+string(part)+`"`)
	}
	return parts
}

// unproven are the values of the sentence that says which account asks.
func (s renderer) unprovenNoteArgs() []string {
	return []string{"platform", s.platformName(), "account", singleLine(s.Account), "domain", s.SendsAs}
}

func (s renderer) platformName() string {
	if name := singleLine(s.Appearance.Name); name != "" {
		return name
	}
	return "your mail platform"
}

// oneLine is text that somebody chose, without what could begin another line.
func singleLine(text string) string {
	return strings.Join(strings.FieldsFunc(text, func(c rune) bool {
		return c < ' ' || c == 0x7f || c >= 0x80 && c < 0xa0 || c == ' ' || c == 0x2028 || c == 0x2029
	}), " ")
}

func (s renderer) renderZoneFile(records []record) string {
	var b strings.Builder
	b.WriteString(s.headerComments(";", records))
	for _, rec := range recordsToWrite(records) {
		value := rec.target + "."
		switch {
		case rec.rrType == "TXT":
			value = strings.Join(quotedTXTStrings(rec.text), " ")
		case rec.priority != "":
			value = rec.priority + " " + value
		}
		fmt.Fprintf(&b, "%s.\t%d\tIN\t%s\t%s\n", rec.name, rec.ttl, rec.rrType, value)
	}
	return b.String()
}

// plainName says whether a name needs no escapes in any format. Only its first label can be a wildcard.
func isPlainName(name string) bool {
	name = strings.TrimPrefix(name, "*.")
	return name != "" && !strings.ContainsFunc(name, func(c rune) bool {
		return (c < 'a' || c > 'z') && (c < 'A' || c > 'Z') && (c < '0' || c > '9') && c != '-' && c != '_' && c != '.'
	})
}
