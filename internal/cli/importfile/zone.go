package importfile

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/miekg/dns"

	"authd/api"
	"authd/internal/textfile"
	"authd/zone"
	"authd/zone/dnsdata"
)

const (
	// maxZoneFileSize leaves room for comments beside the records that fit into one request.
	maxZoneFileSize = 2 * api.MaxBodySize
	// Cloudflare exports its setting "Auto" as the TTL 1, and serves such records with a TTL of 300.
	cloudflareAutoTTL, cloudflareServedTTL = 1, 300
)

// A Zone holds the records of a zone file, grouped into RRsets.
type Zone struct {
	RRsets   []api.RecordChange
	Lines    [][]int   // Lines[i] lists the lines on which the records of RRsets[i] begin
	Skipped  []BadLine // the records that authd manages
	BadLines []BadLine // the lines that are invalid, or whose meaning is not certain
}

// A zoneParser holds the state of [ReadZone].
type zoneParser struct {
	Zone
	apex            dnsdata.Name
	origin, owner   string // the current origin, and the owner of the previous record
	ttl             uint32 // of a record that has none
	hasTTLDirective bool
	indexes         map[zone.Question]int // in RRsets
	// dottedTargets are the relative targets of several labels, such as web.eu.
	dottedTargets []dottedTarget
}

type dottedTarget struct {
	line         int
	text, origin string
}

// ReadZone parses a zone file (RFC 1035, section 5). DNS providers export dialects of that format, so
// it refuses each line that one of them could have meant differently. It leaves conflicts with other
// records to the API.
//
// Invalid lines are reported in the result; an error means that the whole file is unusable.
func ReadZone(in io.Reader, apex dnsdata.Name) (Zone, error) {
	text, err := io.ReadAll(io.LimitReader(textfile.NewReader(in), maxZoneFileSize+1))
	if err != nil {
		return Zone{}, err
	}
	if len(text) > maxZoneFileSize {
		return Zone{}, fmt.Errorf("larger than %d MiB: import it in parts", maxZoneFileSize>>20)
	}
	p := zoneParser{apex: apex, origin: apex.String(), owner: "@", indexes: map[zone.Question]int{}}
	for _, e := range splitEntries(string(text)) {
		if err := p.addEntry(e); err != nil {
			p.BadLines = append(p.BadLines, BadLine{e.line, err.Error()})
		}
	}
	p.checkDottedTargets()
	if len(p.RRsets)+len(p.BadLines) == 0 {
		return Zone{}, errors.New("found no records to import")
	}
	return p.Zone, nil
}

func (p *zoneParser) addEntry(e entry) error {
	if len(e.words) == 0 {
		return e.err
	}
	if !e.inheritsOwner && e.words[0][0] == '$' {
		return cmp.Or(e.err, p.applyDirective(e.words))
	}
	if !e.inheritsOwner {
		p.owner = e.words[0]
		e.words = e.words[1:]
	}
	isTTLOrClass := func(word string) bool { return word[0] <= '9' || dns.StringToClass[strings.ToUpper(word)] != 0 }
	typeIndex := slices.IndexFunc(e.words, func(word string) bool { return !isTTLOrClass(word) })
	if e.err != nil || typeIndex < 0 || typeIndex == len(e.words)-1 {
		return cmp.Or(e.err, errors.New("incomplete record: write its name, type and value on one line"))
	}
	data := e.words[typeIndex+1:]
	rrType, err := dnsdata.ParseType(e.words[typeIndex])
	if err != nil {
		return err
	}
	if err := checkQuoting(e, rrType, data); err != nil {
		return err
	}
	rr, err := p.parse(p.owner + " " + strings.Join(e.words, " "))
	if err != nil {
		return err
	}
	p.owner = rr.Header().Name
	if !p.hasTTLDirective {
		p.ttl = rr.Header().Ttl
	}
	if strings.Contains(e.comments, "cf-proxied:true") {
		return errors.New("this name has the addresses of Cloudflare's proxy: " +
			"to publish the value on this line instead, delete the comment")
	}
	if err := p.addRecord(e.line, rr); err != nil {
		return err
	}
	if _, hasTarget := dnsdata.TargetOffset(rrType); hasTarget {
		target := data[len(data)-1]
		if rrType.HasSVCBLayout() {
			target = data[min(1, len(data)-1)]
		}
		if !dns.IsFqdn(target) && dns.CountLabel(target) > 1 {
			p.dottedTargets = append(p.dottedTargets, dottedTarget{e.line, target, p.origin})
		}
	}
	return nil
}

// parse returns the record in text.
func (p *zoneParser) parse(text string) (dns.RR, error) {
	// Without a blank last line, the parser accepts or drops an incomplete record.
	parser := dns.NewZoneParser(strings.NewReader(text+"\n\n"), p.origin, "")
	parser.SetDefaultTTL(p.ttl)
	if rr, ok := parser.Next(); ok {
		return rr, nil
	}
	// The parser's position is not the one in the file. Some mistakes stop it without an error.
	reason, _, _ := strings.Cut(fmt.Sprint(cmp.Or(parser.Err(), errors.New("syntax error"))), " at line: ")
	return nil, fmt.Errorf("%s: correct the line, or remove it", Truncate(strings.TrimPrefix(reason, "dns: ")))
}

// applyDirective applies $ORIGIN or $TTL. The parser's $GENERATE ignores $TTL, and can expand without
// bound before it yields a record.
func (p *zoneParser) applyDirective(words []string) error {
	name := strings.ToUpper(words[0])
	if name != "$ORIGIN" && name != "$TTL" {
		return fmt.Errorf("%q is not supported: expand it with named-compilezone", Truncate(words[0]))
	}
	if len(words) != 2 {
		return fmt.Errorf("%s needs one value: correct the line, or remove it", name)
	}
	probe, err := p.parse(name + " " + words[1] + "\n@ TXT probe") // shows the directive's effect
	if err != nil {
		return err
	}
	p.origin = probe.Header().Name
	p.ttl = probe.Header().Ttl
	p.hasTTLDirective = p.hasTTLDirective || name == "$TTL"
	return nil
}

// checkQuoting returns an error unless the text in the data of a TXT or CAA record is quoted, or is a
// single plain word.
//
// DigitalOcean writes such text as it is. In RFC 1035, however, "k=rsa; p=MIG" ends at the semicolon,
// and the words of "v=spf1 mx" are separate strings, which receivers join without a space.
func checkQuoting(e entry, t dnsdata.Type, data []string) error {
	const numFieldsBeforeCAAValue = 2
	switch {
	case t == dnsdata.TypeCAA && len(data) > numFieldsBeforeCAAValue:
		data = data[numFieldsBeforeCAAValue:]
	case t != dnsdata.TypeTXT:
		return nil
	}
	isQuoted := !slices.ContainsFunc(data, func(word string) bool { return word[0] != '"' })
	isPlainWord := len(data) == 1 && e.comments == "" && !e.isGrouped && !strings.ContainsAny(data[0], `\"`)
	if !isQuoted && !isPlainWord {
		return fmt.Errorf("the %s value has text outside quotation marks: put the whole text in one pair of them", t)
	}
	return nil
}

// addRecord adds rr to its RRset.
func (p *zoneParser) addRecord(line int, rr dns.RR) error {
	h := rr.Header()
	value := strings.TrimPrefix(rr.String(), h.String())
	owner, err := dnsdata.ParseName(h.Name)
	key := zone.Question{Name: owner, Type: dnsdata.Type(h.Rrtype)}
	i, isKnown := p.indexes[key]
	ttl := h.Ttl
	if ttl == cloudflareAutoTTL {
		ttl = cloudflareServedTTL
	}
	switch {
	case err != nil:
		return err
	case h.Class != dns.ClassINET:
		return fmt.Errorf("class %s is not supported, only IN: remove the line", dns.Class(h.Class))
	case owner == p.apex && (key.Type == dnsdata.TypeSOA || key.Type == dnsdata.TypeNS):
		p.Skipped = append(p.Skipped, BadLine{line, fmt.Sprintf("skipped %s %s, which authd manages", owner, key.Type)})
		return nil
	case !owner.In(p.apex):
		return fmt.Errorf("%s is outside %s: remove the line, or import it into its own zone", owner, p.apex)
	case ttl < dnsdata.MinTTL || ttl > dnsdata.MaxTTL:
		return fmt.Errorf("the TTL is missing or out of range: use a value from %d to %d", dnsdata.MinTTL, dnsdata.MaxTTL)
	case isKnown && ttl != p.RRsets[i].TTL:
		return fmt.Errorf("TTL %d differs from TTL %d on line %d: give records with the same name and type one TTL",
			ttl, p.RRsets[i].TTL, p.Lines[i][0])
	}
	_, err = dnsdata.ParseRRset(owner, key.Type, ttl, []string{value})
	if err := cmp.Or(CheckRepeatedApex(h.Name, p.apex.String()), err); err != nil {
		return err
	}
	if !isKnown {
		i = len(p.RRsets)
		p.indexes[key] = i
		name := strings.ReplaceAll(owner.String(), "*", `\*`) // The API takes a bare * only as a wildcard.
		p.RRsets = append(p.RRsets, api.RecordChange{Name: name, Type: key.Type.String(), TTL: ttl})
		p.Lines = append(p.Lines, nil)
	}
	p.RRsets[i].Values = append(p.RRsets[i].Values, value)
	p.Lines[i] = append(p.Lines[i], line)
	return nil
}

// checkDottedTargets refuses the targets that may be full names without their final dot. A target such
// as web.eu counts as relative only if the file has records at that name, or at *.eu.
func (p *zoneParser) checkDottedTargets() {
	exists := map[dnsdata.Name]bool{}
	for key := range p.indexes {
		exists[key.Name] = true
	}
	for _, t := range p.dottedTargets {
		origin := strings.TrimPrefix(t.origin, ".") // the root has no label
		name, err := dnsdata.ParseName(t.text + "." + origin)
		if err == nil && !exists[name] {
			name, err = name.Parent().Child("*")
		}
		if err != nil || !exists[name] {
			p.BadLines = append(p.BadLines, BadLine{t.line, fmt.Sprintf("%s may be a full name or a relative one: "+
				`write "%[1]s.", with the final dot, or "%[1]s.%s"`, Truncate(t.text), origin)})
		}
	}
}

// CheckRepeatedApex returns an error if name ends in apex twice. That is what becomes of a full name
// without its final dot. Both names must have that dot.
func CheckRepeatedApex(name, apex string) error {
	before, ok := strings.CutSuffix(strings.ToLower(name), strings.ToLower(apex+apex))
	if ok && (before == "" || strings.HasSuffix(before, ".")) {
		return fmt.Errorf("%s has the zone's name twice: write %q, with the final dot", name, name[:len(name)-len(apex)])
	}
	return nil
}
