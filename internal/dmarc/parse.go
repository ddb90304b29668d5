package dmarc

import (
	"bufio"
	"cmp"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf16"
	"unicode/utf8"

	"authd/api"
	"authd/internal/dkimdiag"
)

// Bounds of the XML.
const (
	maxOpen    = 32       // elements within elements
	maxTags    = 4 << 20  // tags. A row has fewer than 80
	maxToken   = 64 << 10 // bytes of one tag with the text before it
	maxResults = 16       // DKIM results of a row. The rest is left out
	maxCount   = 1 << 40  // messages in a row
)

// parser reads the elements of a report. Receivers have written them in many ways, so it goes by the names of elements
// and by what they are in. Order, namespaces and all other elements don't matter.
type parser struct {
	report api.DMARCReport
	open   []element // that have begun, from the outermost
	text   []byte    // since the last tag
	ended  bool
	tags   int
	rows   int // also those that nobody can read

	// The record that is being read.
	row           api.ReportRow
	source, count string
	dkim          api.ReportSignature

	keys map[api.ReportKey]*api.ReportKey // by domain and selector
}

// element is one that has begun, and the section that it is in. A section is in itself.
type element struct{ name, section string }

// parse reads a report's XML.
func parse(from *bufio.Reader, f form) (api.DMARCReport, error) {
	in := &characters{from: from}
	switch f {
	case xmlLittleEndian:
		in.wide = func(b [2]byte) rune { return rune(b[0]) | rune(b[1])<<8 }
	case xmlBigEndian:
		in.wide = func(b [2]byte) rune { return rune(b[1]) | rune(b[0])<<8 }
	}
	all := tags{in: in}
	p := &parser{keys: map[api.ReportKey]*api.ReportKey{}}
	for !p.ended {
		next, err := all.next()
		if p.tags++; p.tags > maxTags {
			return api.DMARCReport{}, fmt.Errorf("more than %d tags: no receiver sends such a report", maxTags)
		}
		if err == io.EOF {
			err = errors.New("it ends in the middle")
			if p.report.Domain == "" {
				err = errNoReport
			}
		}
		if err == nil {
			err = p.take(next, all.text)
		}
		if err != nil {
			return api.DMARCReport{}, err
		}
	}
	return p.finish()
}

// take takes a tag, and the text before it.
func (p *parser) take(next tag, text []byte) error {
	p.text = append(p.text, text...)
	name := next.name
	if next.begins {
		if len(p.open) == 0 && name != "feedback" && name != "schema" { // IKEA begins with one of these
			return fmt.Errorf("%w: it begins with <%s>", errNoReport, dkimdiag.Sanitize(name))
		}
		if len(p.open) == maxOpen {
			return fmt.Errorf("more than %d nested elements", maxOpen)
		}
		p.text = p.text[:0]
		p.begin(name)
		section := p.section()
		if sections[name] {
			section = name
		}
		p.open = append(p.open, element{name, section})
	}
	if !next.ends {
		return nil
	}
	at := len(p.open) - 1
	for at >= 0 && p.open[at].name != name {
		at--
	}
	if at < 0 {
		return nil // it never began
	}
	p.open = p.open[:at] // some receivers forget to end others
	p.ended = name == "feedback"
	value := dkimdiag.Sanitize(string(p.text))
	p.text = p.text[:0]
	return p.end(name, value)
}

// sections are the elements that say what the ones in them mean.
var sections = map[string]bool{
	"report_metadata": true, "date_range": true, "policy_published": true, "row": true, "policy_evaluated": true, "reason": true,
	"identifiers": true, "identities": true, "auth_results": true, "dkim": true, "spf": true,
}

// section is the innermost section that is open.
func (p *parser) section() string {
	if len(p.open) == 0 {
		return ""
	}
	return p.open[len(p.open)-1].section
}

func (p *parser) begin(name string) {
	switch p.section() + " " + name { // one within a person's name or a comment begins nothing
	case " record":
		p.row = api.ReportRow{}
		p.source, p.count = "", ""
	case "auth_results dkim":
		p.dkim = api.ReportSignature{Result: "none"}
	}
}

// end takes the value of an element.
func (p *parser) end(name, value string) (err error) {
	word := strings.ToLower(value)
	domain := strings.TrimSuffix(word, ".")
	switch p.section() + " " + name {
	case "report_metadata report_id":
		p.report.ID = strings.Trim(value, "<>")
	case "date_range begin":
		p.report.Begin, err = moment(value)
	case "date_range end":
		p.report.End, err = moment(value)
	case "policy_published domain":
		p.report.Domain = domain

	case "row source_ip":
		p.source = value
	case "row count":
		p.count = value
	case "policy_evaluated dkim":
		p.row.DKIMAligns = word == "pass"
	case "policy_evaluated spf":
		p.row.SPFAligns = word == "pass"
	case "identifiers header_from", "identities header_from":
		p.row.From = domain

	case "dkim domain":
		p.dkim.Domain = domain
	case "dkim selector":
		p.dkim.Selector = domain
	case "dkim result":
		p.dkim.Result = result(word)
	case "auth_results dkim":
		if p.dkim.Domain != "" && len(p.row.DKIM) < maxResults {
			p.row.DKIM = append(p.row.DKIM, p.dkim)
		}
	case " record":
		return p.endRow()
	}
	return err
}

// result is a result in the words of RFC 8601.
func result(word string) string {
	switch word {
	case "":
		return "none"
	case "hardfail", "invalid":
		return "fail"
	}
	return word
}

// endRow counts a row. One that nobody can read does not spoil the others.
func (p *parser) endRow() error {
	if p.source == "" && (p.count == "" || p.count == "0") {
		return nil // some receivers send a report about no mail
	}
	if p.rows++; p.rows > maxRows {
		return fmt.Errorf("more than %d rows: no receiver sends such a report", maxRows)
	}
	source, wrong := netip.ParseAddr(p.source)
	count, err := strconv.ParseUint(p.count, 10, 64)
	if wrong != nil || err != nil || count > maxCount {
		return nil //nolint:nilerr // the row is left out
	}
	p.row.Source, p.row.Count = source.Unmap().WithZone("").String(), count
	p.report.Rows = append(p.report.Rows, p.row)
	p.report.Messages += count
	p.countKeys()
	return nil
}

// SignedWith are the keys with which the messages of a row were signed, and whether they passed. If a message has two signatures with one key,
// the better one counts.
func DKIMResultsByKey(row *api.ReportRow) map[api.ReportKey]bool {
	passed := map[api.ReportKey]bool{}
	for _, signature := range row.DKIM {
		if signature.Result != "none" { // none: there was no signature
			key := api.ReportKey{Domain: signature.Domain, Selector: signature.Selector}
			passed[key] = passed[key] || signature.Result == "pass"
		}
	}
	return passed
}

// countKeys adds the row to the sums of its keys.
func (p *parser) countKeys() {
	for key, ok := range DKIMResultsByKey(&p.row) {
		sum := p.keys[key]
		if sum == nil {
			sum = &api.ReportKey{Domain: key.Domain, Selector: key.Selector}
			p.keys[key] = sum
		}
		if ok {
			sum.Passed += p.row.Count
		} else {
			sum.Failed += p.row.Count
		}
	}
}

// finish checks what every report must have.
func (p *parser) finish() (api.DMARCReport, error) {
	r := &p.report
	switch {
	case r.Domain == "":
		return api.DMARCReport{}, errors.New("the report does not say which domain it is about")
	case r.Begin.IsZero() || r.End.IsZero():
		return api.DMARCReport{}, errors.New("the report does not say which days it is about")
	case r.End.Before(r.Begin):
		return api.DMARCReport{}, fmt.Errorf("the report ends at %s, before it begins", r.End.Format(time.RFC3339))
	}
	for i := range r.Rows {
		r.Rows[i].From = cmp.Or(r.Rows[i].From, r.Domain)
	}
	r.Keys = make([]api.ReportKey, 0, len(p.keys))
	for _, key := range p.keys {
		r.Keys = append(r.Keys, *key)
	}
	slices.SortFunc(r.Keys, func(a, b api.ReportKey) int {
		return cmp.Or(cmp.Compare(b.Passed+b.Failed, a.Passed+a.Failed), cmp.Compare(a.Domain, b.Domain), cmp.Compare(a.Selector, b.Selector))
	})
	return *r, nil
}

// moment reads seconds since 1970. Some receivers add a fraction.
func moment(text string) (time.Time, error) {
	seconds, _, _ := strings.Cut(text, ".")
	n, err := strconv.ParseInt(seconds, 10, 64)
	if err != nil || n <= 0 || n >= 1<<37 {
		return time.Time{}, fmt.Errorf("%q is not a time in seconds since 1970", text)
	}
	return time.Unix(n, 0).UTC(), nil
}

// characters gives a report as UTF-8, whatever its encoding is. All that counts in a report is ASCII, which is
// the same in nearly all of them. Other characters may only be in names of receivers.
type characters struct {
	from  *bufio.Reader
	wide  func([2]byte) rune // reads a character of UTF-16; nil: it is something else
	rest  []byte             // of the last character
	token int                // bytes since the last tag
}

func (c *characters) ReadByte() (byte, error) {
	if c.token++; c.token > maxToken {
		return 0, fmt.Errorf("more than %d KiB without a tag", maxToken>>10)
	}
	for len(c.rest) == 0 {
		if c.wide == nil { // nearly all are ASCII, and most of the time goes here
			switch b, err := c.from.ReadByte(); {
			case err != nil:
				return 0, err
			case b >= ' ' && b < utf8.RuneSelf || b == '\n' || b == '\t':
				return b, nil
			}
			_ = c.from.UnreadByte() // it was just read
		}
		r, err := c.next()
		if err != nil {
			return 0, err
		}
		if r >= ' ' && r < 0xfffe || r == '\n' || r == '\t' || r > 0xffff { // XML has no others
			c.rest = utf8.AppendRune(c.rest, r)
		}
	}
	b := c.rest[0]
	c.rest = c.rest[1:]
	return b, nil
}

func (c *characters) next() (rune, error) {
	if c.wide == nil {
		r, size, err := c.from.ReadRune()
		if r == utf8.RuneError && size == 1 && c.from.UnreadRune() == nil {
			b, err := c.from.ReadByte() // not UTF-8: taken for Latin-1
			return rune(b), err
		}
		return r, err
	}
	var b [2]byte
	if _, err := io.ReadFull(c.from, b[:]); err != nil {
		return 0, io.EOF
	}
	if r := c.wide(b); !utf16.IsSurrogate(r) {
		return r, nil
	}
	return utf8.RuneError, nil
}
