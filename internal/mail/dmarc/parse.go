package dmarc

import (
	"bufio"
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"html"
	"io"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"authd/api"
	"authd/internal/mail/dkimdiag"
)

// These limits bound the work of parsing hostile XML.
const (
	maxElementDepth       = 32
	maxXMLTagsPerMessage  = 4 << 20  // a row has fewer than 80
	maxXMLTokenSize       = 64 << 10 // bytes in one tag and the text before it
	maxDKIMResultsPerRow  = 16       // per row; further results are ignored
	maxMessageCountPerRow = 1 << 40  // per row
)

// A parser extracts a report from a stream of XML tags. Mail Receivers deviate from the schema in
// many ways, so it relies only on element names and their enclosing section. It ignores order,
// namespaces and unknown elements.
type parser struct {
	report           api.DMARCReport
	openElements     []openXMLElement // open elements, outermost first
	textSinceLastTag []byte           // character data since the last tag
	done             bool
	hasMetadata      bool
	extractor        *reportExtractor // counts the tags and rows of the whole message
	numMalformedRows int

	// These fields hold the record that is being parsed.
	currentRow                   api.DMARCReportRow
	rowSourceIP, rowMessageCount string
	currentDKIMResult            api.DMARCReportSignature

	totalsByKey map[api.DMARCReportKeyCounts]api.DMARCReportKeyCounts // totals by domain and selector
}

// An openXMLElement is an open XML element and its innermost section, which may be the element
// itself.
type openXMLElement struct{ name, section string }

// parseXML parses an uncompressed aggregate report.
func (e *reportExtractor) parseXML(r *bufio.Reader) (api.DMARCReport, error) {
	scanner := tagScanner{in: &utf8Reader{r: r}}
	p := &parser{extractor: e, totalsByKey: map[api.DMARCReportKeyCounts]api.DMARCReportKeyCounts{}}
	for !p.done {
		next, err := scanner.next()
		e.numTags++
		if e.numTags > maxXMLTagsPerMessage {
			return api.DMARCReport{}, fmt.Errorf("message has more than %d tags", maxXMLTagsPerMessage)
		}
		if err == io.EOF {
			err = errors.New("report is truncated")
			if len(p.openElements) == 0 {
				err = errNotReport
			}
		}
		if err == nil {
			err = p.handleTag(next, scanner.textBeforeTag)
		}
		if err != nil {
			return api.DMARCReport{}, err
		}
	}
	return p.finish()
}

// handleTag processes a tag and the text that precedes it.
func (p *parser) handleTag(next tag, text []byte) error {
	p.textSinceLastTag = append(p.textSinceLastTag, text...)
	name := next.name
	if next.isStart {
		if len(p.openElements) == 0 && name != "feedback" && name != "schema" { // IKEA's reports start with <schema>
			return fmt.Errorf("%w: root element is <%s>", errNotReport, dkimdiag.Sanitize(name))
		}
		if len(p.openElements) == maxElementDepth {
			return fmt.Errorf("report has more than %d nested elements", maxElementDepth)
		}
		if name == "report_metadata" {
			if p.hasMetadata { // the rows of both would count under the second ID and domain
				return errors.New("second report begins before the first one ends")
			}
			p.hasMetadata = true
		}
		p.textSinceLastTag = p.textSinceLastTag[:0]
		p.startElement(name)
		section := p.currentSection()
		if sectionElements[name] {
			section = name
		}
		p.openElements = append(p.openElements, openXMLElement{name, section})
	}
	if !next.isEnd {
		return nil
	}
	i := len(p.openElements) - 1
	for i >= 0 && p.openElements[i].name != name {
		i--
	}
	if i < 0 {
		return nil // ignore an end tag without a start tag
	}
	p.openElements = p.openElements[:i] // also closes elements that were left open
	p.done = name == "feedback"
	value := dkimdiag.Sanitize(string(p.textSinceLastTag))
	p.textSinceLastTag = p.textSinceLastTag[:0]
	return p.endElement(name, value)
}

// sectionElements is the set of elements that determine the meaning of their descendants.
var sectionElements = map[string]bool{
	"report_metadata": true, "date_range": true, "policy_published": true, "row": true,
	"policy_evaluated": true, "reason": true, "identifiers": true, "identities": true,
	"auth_results": true, "dkim": true, "spf": true,
}

// currentSection returns the innermost open section, or "" if there is none.
func (p *parser) currentSection() string {
	if len(p.openElements) == 0 {
		return ""
	}
	return p.openElements[len(p.openElements)-1].section
}

func (p *parser) startElement(name string) {
	switch p.currentSection() + " " + name { // ignore tags inside free text such as names and comments
	case " record":
		p.currentRow = api.DMARCReportRow{}
		p.rowSourceIP, p.rowMessageCount = "", ""
	case "auth_results dkim":
		p.currentDKIMResult = api.DMARCReportSignature{Result: "none"}
	}
}

// endElement stores the value of the element that has just been closed.
func (p *parser) endElement(name, value string) (err error) {
	lower := strings.ToLower(value)
	domain := strings.TrimSuffix(lower, ".")
	switch p.currentSection() + " " + name {
	case "report_metadata report_id":
		p.report.ID = strings.Trim(value, "<>")
	case "date_range begin":
		p.report.Begin, err = parseUnixTime(value)
	case "date_range end":
		p.report.End, err = parseUnixTime(value)
	case "policy_published domain":
		p.report.Domain = domain

	case "row source_ip":
		p.rowSourceIP = value
	case "row count":
		p.rowMessageCount = value
	case "policy_evaluated dkim":
		p.currentRow.DKIMAligns = lower == "pass"
	case "policy_evaluated spf":
		p.currentRow.SPFAligns = lower == "pass"
	case "identifiers header_from", "identities header_from":
		p.currentRow.FromDomain = domain

	case "dkim domain":
		p.currentDKIMResult.Domain = domain
	case "dkim selector":
		p.currentDKIMResult.Selector = domain
	case "dkim result":
		p.currentDKIMResult.Result = normalizeDKIMResult(lower)
	case "auth_results dkim":
		if p.currentDKIMResult.Domain != "" && len(p.currentRow.DKIMSignatures) < maxDKIMResultsPerRow {
			p.currentRow.DKIMSignatures = append(p.currentRow.DKIMSignatures, p.currentDKIMResult)
		}
	case " record":
		return p.endRow()
	}
	return err
}

// normalizeDKIMResult maps a nonstandard DKIM result to its RFC 8601 equivalent.
func normalizeDKIMResult(lower string) string {
	switch lower {
	case "":
		return "none"
	case "hardfail", "invalid":
		return "fail"
	}
	return lower
}

// endRow adds the current record to the report. It skips a malformed record, so that the others
// still count.
func (p *parser) endRow() error {
	if p.rowSourceIP == "" && (p.rowMessageCount == "" || p.rowMessageCount == "0") {
		return nil // some receivers send an empty record when there was no mail
	}
	p.extractor.numRows++
	if p.extractor.numRows > maxRowsPerMessage {
		return fmt.Errorf("message has more than %d rows", maxRowsPerMessage)
	}
	source, addrErr := netip.ParseAddr(p.rowSourceIP)
	count, err := strconv.ParseUint(p.rowMessageCount, 10, 64)
	if addrErr != nil || err != nil || count > maxMessageCountPerRow {
		p.numMalformedRows++
		return nil //nolint:nilerr // the row is left out
	}
	p.currentRow.SourceIP = source.Unmap().WithZone("").String()
	p.currentRow.MessageCount = count
	p.report.Rows = append(p.report.Rows, p.currentRow)
	p.report.MessageCount += count
	p.addRowToKeyTotals()
	return nil
}

// DKIMResultsByKey maps each key that signed the messages in row to whether its signature passed.
// If a key has several signatures, one pass is enough.
func DKIMResultsByKey(row *api.DMARCReportRow) map[api.DMARCReportKeyCounts]bool {
	passed := map[api.DMARCReportKeyCounts]bool{}
	for _, signature := range row.DKIMSignatures {
		if signature.Result != "none" { // "none" means that there was no signature
			key := api.DMARCReportKeyCounts{Domain: signature.Domain, Selector: signature.Selector}
			passed[key] = passed[key] || signature.Result == "pass"
		}
	}
	return passed
}

// addRowToKeyTotals adds the current row's message count to the totals of its keys.
func (p *parser) addRowToKeyTotals() {
	for key, ok := range DKIMResultsByKey(&p.currentRow) {
		totals := cmp.Or(p.totalsByKey[key], key)
		if ok {
			totals.Passed += p.currentRow.MessageCount
		} else {
			totals.Failed += p.currentRow.MessageCount
		}
		p.totalsByKey[key] = totals
	}
}

// finish validates the required fields and returns the report, with the most used keys first.
func (p *parser) finish() (api.DMARCReport, error) {
	r := &p.report
	switch {
	case r.Domain == "":
		return api.DMARCReport{}, errors.New("report has no policy domain")
	case r.Begin.IsZero() || r.End.IsZero():
		return api.DMARCReport{}, errors.New("report has no date range")
	case r.End.Before(r.Begin):
		return api.DMARCReport{}, fmt.Errorf("report ends at %s, before it begins", r.End.Format(time.RFC3339))
	}
	if n := p.numMalformedRows; n > 0 {
		p.extractor.reject(fmt.Errorf("report %q: %w: %d of %d", r.ID, errMalformedRows, n, n+len(r.Rows)))
	}
	for i := range r.Rows {
		r.Rows[i].FromDomain = cmp.Or(r.Rows[i].FromDomain, r.Domain)
	}
	r.Keys = slices.SortedFunc(maps.Values(p.totalsByKey), func(a, b api.DMARCReportKeyCounts) int {
		return cmp.Or(cmp.Compare(b.Passed+b.Failed, a.Passed+a.Failed), cmp.Compare(a.Domain, b.Domain),
			cmp.Compare(a.Selector, b.Selector))
	})
	return *r, nil
}

// parseUnixTime parses a time in Unix seconds. It ignores the fraction that some receivers add.
func parseUnixTime(text string) (time.Time, error) {
	seconds, _, _ := strings.Cut(text, ".")
	n, err := strconv.ParseInt(seconds, 10, 64)
	if err != nil || n <= 0 || n >= 1<<37 {
		return time.Time{}, fmt.Errorf("invalid Unix time %q", text)
	}
	return time.Unix(n, 0).UTC(), nil
}

// A utf8Reader converts a report from UTF-8 or Latin-1 to UTF-8, and drops characters that
// XML forbids. Other encodings work too, because everything significant in a report is ASCII.
type utf8Reader struct {
	r                 *bufio.Reader
	pending           []byte // unread bytes of the current character
	bytesSinceLastTag int    // bytes since the last tag
}

func (u *utf8Reader) ReadByte() (byte, error) {
	u.bytesSinceLastTag++
	if u.bytesSinceLastTag > maxXMLTokenSize {
		return 0, fmt.Errorf("more than %d KiB without a tag", maxXMLTokenSize>>10)
	}
	for len(u.pending) == 0 {
		switch b, err := u.r.ReadByte(); {
		case err != nil:
			return 0, err
		case (b >= ' ' && b < utf8.RuneSelf) || b == '\n' || b == '\t':
			return b, nil // fast path for ASCII, which dominates the running time
		}
		_ = u.r.UnreadByte() // cannot fail after ReadByte
		r, err := u.readRune()
		if err != nil {
			return 0, err
		}
		if (r >= ' ' && r < 0xfffe) || r == '\n' || r == '\t' || r > 0xffff { // the characters that XML allows
			u.pending = utf8.AppendRune(u.pending, r)
		}
	}
	b := u.pending[0]
	u.pending = u.pending[1:]
	return b, nil
}

func (u *utf8Reader) readRune() (rune, error) {
	r, size, err := u.r.ReadRune()
	if r == utf8.RuneError && size == 1 && u.r.UnreadRune() == nil {
		b, err := u.r.ReadByte() // treat invalid UTF-8 as Latin-1
		return rune(b), err
	}
	return r, err
}

// A tagScanner splits a report into XML tags and the text between them. It treats anything that is
// not a valid tag as text, whereas encoding/xml would reject the whole report for one stray "<" in
// a receiver's name.
type tagScanner struct {
	in            *utf8Reader
	textBeforeTag []byte // the text before the most recent tag
	buf           []byte // the bytes read since the last "<"
}

// A tag is an XML start tag, end tag or self-closing tag, which is both.
type tag struct {
	name           string
	isStart, isEnd bool
}

// next returns the next tag and leaves the text that precedes it in s.textBeforeTag.
func (s *tagScanner) next() (tag, error) {
	s.in.bytesSinceLastTag, s.textBeforeTag = 0, s.textBeforeTag[:0]
	for {
		b, err := s.in.ReadByte()
		if err != nil {
			return tag{}, err
		}
		if b != '<' {
			s.textBeforeTag = append(s.textBeforeTag, b)
			continue
		}
		if t, err := s.scanTag(); t.name != "" || err != nil {
			if bytes.IndexByte(s.textBeforeTag, '&') >= 0 {
				s.textBeforeTag = []byte(html.UnescapeString(string(s.textBeforeTag)))
			}
			return t, err
		}
	}
}

// scanTag reads the input after a "<". It returns a tag without a name for a comment, a CDATA
// section, a declaration or plain text.
func (s *tagScanner) scanTag() (tag, error) {
	for s.buf = s.buf[:0]; ; {
		b, err := s.in.ReadByte()
		if err != nil {
			return tag{}, err
		}
		comment := bytes.HasPrefix(s.buf, []byte("!--"))
		cdata := bytes.HasPrefix(s.buf, []byte("![CDATA["))
		switch {
		case b == '<' && !comment && !cdata: // the previous "<" did not start a tag
			s.textBeforeTag = append(append(s.textBeforeTag, '<'), s.buf...)
			s.buf = s.buf[:0]
			continue
		case b != '>', comment && !bytes.HasSuffix(s.buf, []byte("--")), cdata && !bytes.HasSuffix(s.buf, []byte("]]")):
			s.buf = append(s.buf, b)
			continue
		case cdata:
			inside := s.buf[len("![CDATA[") : len(s.buf)-len("]]")]
			s.textBeforeTag = append(s.textBeforeTag, html.EscapeString(string(inside))...) // next unescapes it again
			return tag{}, nil
		case len(s.buf) > 0 && (s.buf[0] == '!' || s.buf[0] == '?'):
			return tag{}, nil
		}
		t := parseTag(string(s.buf))
		if t.name == "" {
			s.textBeforeTag = append(append(append(s.textBeforeTag, '<'), s.buf...), '>')
		}
		return t, nil
	}
}

// parseTag parses the text between "<" and ">", ignoring attributes. It returns a tag without a
// name if the text is not a valid tag.
func parseTag(text string) (t tag) {
	text, isEndTag := strings.CutPrefix(text, "/")
	text, selfClosing := strings.CutSuffix(text, "/")
	name, attributes, _ := strings.Cut(strings.NewReplacer("\t", " ", "\n", " ").Replace(text), " ")
	attributes = strings.TrimSpace(attributes)
	if attributes != "" && !strings.Contains(attributes, "=") {
		return t
	}
	name = strings.ToLower(name[strings.IndexByte(name, ':')+1:])
	for i, c := range []byte(name) {
		mayStart := (c >= 'a' && c <= 'z') || c == '_'
		mayFollow := (c >= '0' && c <= '9') || c == '-' || c == '.'
		if !mayStart && (i == 0 || !mayFollow) {
			return t
		}
	}
	return tag{name, !isEndTag, isEndTag || selfClosing}
}
