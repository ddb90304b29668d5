// Package snippet renders the DNS records that a customer must add as step-by-step instructions,
// zone file lines or Terraform. It sends no queries: [Render] works only from the data of a setup
// page.
package snippet

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"unicode"

	"authd/api"
	"authd/internal/i18n"
	"authd/internal/web/webui"
)

// Options configures [Render].
type Options struct {
	// SetupURL is the URL of the setup page, which the instructions mention if it is set.
	SetupURL string
	// Language is the language of all text, and must be that of the problems. Nil means English.
	Language *i18n.Language
}

// Formats lists the formats of [Render]. The first is meant for people.
var Formats = [...]string{"text", "zone", "cloudflare", "route53"}

// A renderer formats the data of a setup page as snippets.
type renderer struct {
	api.Setup
	lang *i18n.Language
}

// Render returns the records that a customer must add, in one of [Formats]. It returns an
// error for an unknown format, or a record whose name or value cannot be written safely.
func Render(data api.Setup, format string, o Options) (string, error) {
	s := renderer{data, cmp.Or(o.Language, i18n.English())}
	records, err := s.buildRecords()
	if err != nil {
		return "", fmt.Errorf("render records of %q: %w", s.Domain.Name, err)
	}
	switch format {
	case "text":
		return s.renderInstructions(records, o.SetupURL), nil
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

// A record is a DNS record to add, prepared for rendering. Its name and value are validated, so
// that no format needs to escape them. The value of a TXT record needs only quotes.
type record struct {
	api.Record // its name and value have no trailing dot

	found       bool               // on at least some of the customer's name servers
	problem     *api.DomainProblem // nil if the record was found, or only has to be added
	obstacle    string             // what DNS has in its place, if that is no attempt at this record
	replaces    []string           // the records that must go before it is added, each as "name type value"
	inOtherZone bool               // its name is delegated to another provider
	nameInUse   bool               // adding it could collide with another record
}

// buildRecords returns the validated records that the customer must add.
func (rd renderer) buildRecords() ([]record, error) {
	var records []record
	for _, r := range rd.Records() {
		rec := record{Record: r, found: r.Status == api.RecordFound || r.Fix == api.FixWait}
		rec.Name = strings.TrimSuffix(r.Name, ".")
		rec.Value = strings.TrimSuffix(r.Value, ".")
		value := rec.Value
		if r.Type == "TXT" {
			value = policySeparators.Replace(value)
		}
		if !needsNoEscaping(rec.Name) || !needsNoEscaping(value) {
			return nil, fmt.Errorf("invalid host name in record %q %s %q", r.Name, r.Type, r.Value)
		}
		needsCorrection := !rec.found && r.Fix != "" && r.Fix != api.FixAdd
		if p := rd.Domain.ProblemOf(r); p != nil && needsCorrection {
			rec.problem = p
			if r.Fix == api.FixOther && r.Observed != "" {
				rec.obstacle = rd.text("dns-answer", "text", webui.TruncateValue(r.Observed))
			}
			rec.inOtherZone = p.Code == api.ProblemRecordAtWrongProvider
			rec.nameInUse = i18n.ReportsNameInUse(i18n.MessageCode(p.Code))
		}
		if p := rd.Domain.ProblemOf(r); r.Purpose == api.PurposeDMARC && r.Zone != rd.Zone && r.Zone != "" {
			rec.problem, rec.inOtherZone = p, p != nil
		}
		rec.replaces = rd.recordsReplacedBy(r)
		records = append(records, rec)
	}
	return records, nil
}

// policySeparators removes the punctuation of a DMARC policy, which is safe between quotes.
var policySeparators = strings.NewReplacer("=", "", ";", "", " ", "")

// recordsReplacedBy returns the customer's existing records that must be deleted when r is added. A
// downloaded file of records can only add, so it must name them. For example, an old NS record
// beside the new ones would keep the delegation from working.
func (rd renderer) recordsReplacedBy(r api.Record) (list []string) {
	isNS := strings.HasPrefix(r.Observed, "NS ")
	hasWrongNSToo := r.Fix == api.FixName && isNS
	isReplacement := r.Fix == api.FixValue || r.Fix == api.FixType || hasWrongNSToo
	if !isReplacement || r.Observed == "" {
		return nil
	}
	observed := []string{r.Observed}
	if isNS {
		observed = strings.Split(r.Observed, ", ")
	} else if strings.HasPrefix(r.Observed, "CNAME ") {
		observed = strings.Split(r.Observed, ", ")[:1] // the rest belongs to the alias's target
	}
	for _, text := range observed {
		isRequired := func(other api.Record) bool { return other.Name == r.Name && text == other.Type+" "+other.Value }
		if !slices.ContainsFunc(rd.Records(), isRequired) {
			list = append(list, r.Name+" "+text)
		}
	}
	return list
}

// replacementNotes returns a line for each record that must go before records are added.
func (rd renderer) replacementNotes(records []record) (notes []string) {
	for _, r := range recordsSafeToAdd(records) {
		for _, old := range r.replaces {
			if note := singleLine(rd.lang.Text("code-replaces", "value", old)); !slices.Contains(notes, note) {
				notes = append(notes, note)
			}
		}
	}
	return notes
}

// zoneFileValue returns the value of r in the syntax of a zone file.
func (r record) zoneFileValue() string {
	if r.Type == "TXT" {
		return `"` + r.Value + `"`
	}
	return r.Value + "."
}

// text returns a message as one line, in which an international name has both of its forms.
func (rd renderer) text(code string, pairs ...string) string {
	return webui.DisplayNames(singleLine(rd.lang.Text(code, pairs...)))
}

// problemText returns the message and the remedy of p as one line. In the message, each
// international name is followed by its Unicode form. The remedy gets no such additions, because
// customers copy values from it.
func problemText(p api.DomainProblem) string {
	p.Message = webui.DisplayNames(p.Message)
	return singleLine(p.Text())
}

// introduction returns the first lines of every format: who asks for the records, and whether mail
// has stopped.
func (rd renderer) introduction() []string {
	values := []string{"platform", rd.Appearance.Name, "account", rd.TenantName, "domain", rd.FromDomain}
	lines := []string{rd.text("title", values...)}
	if rd.IsUnproven() {
		lines = append(lines, rd.text(rd.UnprovenMessageCode(), values...))
	}
	if HasMailStopped(&rd.Setup) {
		lines = append(lines, rd.text("cannot-send", values...))
	}
	return lines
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
		fmt.Fprintf(&b, "%s.\t%d\tIN\t%s\t%s\n", rec.Name, rec.TTL, rec.Type, rec.zoneFileValue())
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
			list = append(list, problemText(p))
		}
	}
	return list
}

// headerComments returns the notes at the top of a machine-readable snippet, as comment lines that
// begin with prefix. User-supplied text cannot break out of its line.
func (rd renderer) headerComments(prefix string, records []record) string {
	notes := append(rd.introduction(), rd.text("code-add", "zone", rd.Zone))
	notes = slices.Concat(notes, rd.otherProblems(), rd.warnings(), rd.replacementNotes(records))
	for _, r := range records {
		switch {
		case r.nameInUse:
			notes = append(notes, r.obstacle, rd.text("code-omitted", "name", r.Name)+" "+problemText(*r.problem))
		case r.inOtherZone, r.obstacle != "":
			notes = append(notes, r.obstacle, problemText(*r.problem))
		case r.problem != nil && r.Fix == api.FixName:
			notes = append(notes, singleLine(r.problem.Summary())+" "+rd.text("code-misplaced"))
		}
	}
	var b strings.Builder
	for i, note := range notes {
		if note != "" && slices.Index(notes, note) == i { // NS records share their problem
			b.WriteString(prefix + " " + singleLine(note) + "\n")
		}
	}
	return b.String()
}

// recordsSafeToAdd returns the records that can safely be added to the customer's zone. A record
// that belongs in another zone would have no effect, and some programs reject it.
func recordsSafeToAdd(records []record) []record {
	return slices.DeleteFunc(slices.Clone(records), func(r record) bool { return r.inOtherZone || r.nameInUse })
}
