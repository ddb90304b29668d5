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
type setup struct{ api.Setup }

// Write writes the records that a customer adds as text, in one of SnippetFormats. What is not known of a
// Setup may be empty. The error says which name or value is none.
func Render(data api.Setup, format string, o Options) (string, error) {
	s := setup{data}
	s.Zone, s.SendsAs = cmp.Or(s.Zone, s.Domain.RegisteredDomain), cmp.Or(s.SendsAs, s.Domain.Domain)
	lines, err := s.lines(o.UseTXTKeys)
	if err != nil {
		return "", fmt.Errorf("writing the records of %q: %w", s.Domain.Domain, err)
	}
	switch format {
	case "text":
		return s.steps(lines, o), nil
	case "zone":
		return s.zoneLines(lines), nil
	case "cloudflare":
		return s.cloudflare(lines), nil
	case "route53":
		return s.route53(lines), nil
	}
	return "", fmt.Errorf("writing the records of %q: there is no format %q, only %s", s.Domain.Domain, format, strings.Join(api.SnippetFormats[:], ", "))
}

// snippetLine is a record with the parts of its value. All parts are plain: no format needs more than
// quotes around them.
type snippetLine struct {
	name, host, kind string
	ttl              uint32
	priority         string // of an MX record
	target           string // a name without a final dot; empty: a TXT record
	text             string // of a TXT record
	found            bool
	spreads          bool          // found is true, and not all of the customer's name servers have it yet
	elsewhere        *i18n.Message // another company's servers answer for the name; nil: the zone's own do
	mistake          *i18n.Message // what is there in its place, and has to change; nil: nothing
	wildcard         bool          // the record is *._domainkey
	withheld         *i18n.Message // why adding the record could collide with another; nil if it is safe
}

// lines are the records to add, checked.
func (s setup) lines(paste bool) ([]snippetLine, error) {
	var lines []snippetLine
	d := s.Domain
	d.UsesTXTKeys = d.UsesTXTKeys || paste
	for _, r := range d.CustomerRecords() {
		l := snippetLine{name: strings.TrimSuffix(r.Name, "."), kind: r.Type, ttl: r.TTL, spreads: r.Fix == "wait"}
		status := r.Status
		if r.OnlyForTXTKeys() {
			status = s.Domain.BounceStatus()
		}
		l.found = l.spreads || status == "found" && !r.HasUnconfirmedFailure() && !(r.SafeToRemove && r.Type == "CNAME")
		switch r.Type {
		case "TXT":
			if l.text = r.UnquotedValue(); r.Purpose == "dkim" {
				l.text = r.TXTValue
			}
		case "MX":
			l.priority, l.target, _ = strings.Cut(r.Value, " ")
		default:
			l.target = r.Value
		}
		l.target = strings.TrimSuffix(l.target, ".")
		if !plainName(l.name) || l.kind != "TXT" && !plainName(l.target) || strings.Trim(l.priority, "0123456789") != "" {
			return nil, fmt.Errorf("%q %s %q is not a record for a host name", r.Name, r.Type, r.Value)
		}
		if strings.ContainsFunc(l.text, func(c rune) bool { return c < ' ' || c > '~' || c == '"' || c == '\\' }) {
			return nil, fmt.Errorf("the text %q has characters that DNS panels change", l.text)
		}
		l.host, l.wildcard = r.Host, r.IsWildcard()
		if !l.found {
			if l.elsewhere = elsewhere(&r); l.elsewhere != nil {
				l.elsewhere.Values["type"], l.elsewhere.Values["value"] = l.kind, l.value()
			} else if slices.Contains([]string{"name", "value", "type", "other"}, r.Fix) && r.AdviceData != nil {
				l.mistake = &i18n.Message{Code: r.AdviceData.Code, Values: r.AdviceData.Values, Text: r.Advice}
			}
			if l.wildcard && l.elsewhere == nil {
				l.withheld = s.wildcardConflict(&r, l.target)
			}
		}
		lines = append(lines, l)
	}
	return lines, nil
}

// wildcardConflict returns what the customer must read instead of adding r, the wildcard, or nil if
// its name is known to be free. A CNAME cannot share its name with another record (RFC 1034,
// section 3.6.2), and a name server may reject the whole zone if it does.
func (s setup) wildcardConflict(r *api.Record, target string) *i18n.Message {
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
func (s setup) wildcardNote(l snippetLine) []string {
	return []string{"platform", s.platform(), "name", l.host, "domain", s.Domain.Domain}
}

// value is what people copy.
func (l *snippetLine) value() string {
	if l.kind == "TXT" {
		return l.text
	}
	return l.target
}

// quotedParts are the strings of a TXT record (RFC 1035 section 3.3: at most 255 characters), each in quotes.
func quotedParts(text string) []string {
	var parts []string
	for part := range slices.Chunk([]byte(text), 255) {
		parts = append(parts, `"`+string(part)+`"`)
	}
	return parts
}

// unproven are the values of the sentence that says which account asks.
func (s setup) unproven() []string {
	return []string{"platform", s.platform(), "account", oneLine(s.Account), "domain", s.SendsAs}
}

func (s setup) platform() string {
	if name := oneLine(s.Appearance.Name); name != "" {
		return name
	}
	return "your mail platform"
}

// oneLine is text that somebody chose, without what could begin another line.
func oneLine(text string) string {
	return strings.Join(strings.FieldsFunc(text, func(c rune) bool {
		return c < ' ' || c == 0x7f || c >= 0x80 && c < 0xa0 || c == ' ' || c == 0x2028 || c == 0x2029
	}), " ")
}

func (s setup) zoneLines(lines []snippetLine) string {
	var b strings.Builder
	b.WriteString(s.comments(";", lines))
	for _, l := range here(lines) {
		value := l.target + "."
		switch {
		case l.kind == "TXT":
			value = strings.Join(quotedParts(l.text), " ")
		case l.priority != "":
			value = l.priority + " " + value
		}
		fmt.Fprintf(&b, "%s.\t%d\tIN\t%s\t%s\n", l.name, l.ttl, l.kind, value)
	}
	return b.String()
}

// plainName says whether a name needs no escapes in any format. Only its first label can be a wildcard.
func plainName(name string) bool {
	name = strings.TrimPrefix(name, "*.")
	return name != "" && !strings.ContainsFunc(name, func(c rune) bool {
		return (c < 'a' || c > 'z') && (c < 'A' || c > 'Z') && (c < '0' || c > '9') && c != '-' && c != '_' && c != '.'
	})
}
