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
	Skipped  []BadLine // the records that authd would never serve, except those of DNSSEC
	BadLines []BadLine // the lines that are invalid, or whose meaning is not certain
	// NumDNSSECRecords counts the records of DNSSEC, which are skipped too. A signed zone has several
	// for each name.
	NumDNSSECRecords int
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
// it refuses each line that one of them could have meant differently. It skips the records that belong
// to the old name servers, whatever their data. It leaves conflicts with other records to the API.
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
		return cmp.Or(e.err, e.wordErr, p.applyDirective(e.words))
	}
	if !e.inheritsOwner {
		p.owner = p.expandFinalAt(e.words[0])
		e.words = e.words[1:]
	}
	isTTLOrClass := func(word string) bool { return word[0] <= '9' || dns.StringToClass[strings.ToUpper(word)] != 0 }
	typeIndex := slices.IndexFunc(e.words, func(word string) bool { return !isTTLOrClass(word) })
	if e.err != nil || typeIndex < 0 || typeIndex == len(e.words)-1 {
		return cmp.Or(e.err, e.wordErr, errors.New("incomplete record: write its name, type and value on one line"))
	}
	if strings.EqualFold(e.words[typeIndex], "AWS") { // the class that cli53 gives to aliases
		return errors.New("this is an alias of Route 53, which DNS does not have: " +
			"replace it with a CNAME, or with the target's records")
	}
	rrType, err := dnsdata.ParseType(e.words[typeIndex])
	if err != nil {
		return cmp.Or(e.wordErr, err)
	}
	if uint16(rrType) == dns.TypeTSIG { // its owner is the name of a key
		p.Skipped = append(p.Skipped, BadLine{e.line, "skipped TSIG, which only signs the transfer"})
		return nil
	}
	owner, err := p.applyHeader(e.words[:typeIndex], rrType)
	if err != nil {
		return cmp.Or(e.wordErr, err)
	}
	switch {
	case owner == p.apex && (rrType == dnsdata.TypeSOA || rrType == dnsdata.TypeNS):
		p.Skipped = append(p.Skipped, BadLine{e.line, fmt.Sprintf("skipped %s %s, which authd manages", owner, rrType)})
		return nil
	case isDNSSECType(rrType), owner == p.apex && rrType == dnsdata.TypeDS:
		p.NumDNSSECRecords++
		return nil
	case rrType == dnsdata.TypeSOA: // the file's relative names would move into the wrong zone
		return fmt.Errorf("this is the SOA record of %s, not of %s: import the file into its own zone", owner, p.apex)
	}
	data := e.words[typeIndex+1:]
	err = cmp.Or(e.wordErr, dnsdata.CheckApexCNAME(owner, p.apex, rrType),
		checkQuoting(e, rrType, data), checkProviderComment(e.comments))
	if err != nil {
		return err
	}
	var target string
	if _, hasTarget := dnsdata.TargetOffset(rrType); hasTarget {
		i := len(data) - 1
		if rrType.HasSVCBLayout() {
			i = min(1, i)
		}
		data[i] = p.expandFinalAt(data[i])
		target = data[i]
	}
	rr, err := p.parse(p.owner + " " + strings.Join(e.words, " "))
	if err != nil {
		return err
	}
	if err := p.addRecord(e.line, owner, rr); err != nil {
		return err
	}
	if !dns.IsFqdn(target) && dns.CountLabel(target) > 1 {
		p.dottedTargets = append(p.dottedTargets, dottedTarget{e.line, target, p.origin})
	}
	return nil
}

// expandFinalAt replaces the last label of name with the origin if that label is "@". GoDaddy writes
// names such as _sip._tls.@.
func (p *zoneParser) expandFinalAt(name string) string {
	if before, ok := strings.CutSuffix(name, "@"); ok && dns.IsFqdn(before) {
		return before + strings.TrimPrefix(p.origin, ".") // the root has no label
	}
	return name
}

// applyHeader parses the TTL and class in words, which belong to a record of type t, and returns
// the record's full owner name. It remembers the owner and the TTL, because later lines of the zone
// file may inherit them, even if this record is skipped.
func (p *zoneParser) applyHeader(words []string, t dnsdata.Type) (dnsdata.Name, error) {
	// Cloudflare writes the owner of the SOA record without its final dot.
	isManagedAtApex := t == dnsdata.TypeSOA || t == dnsdata.TypeNS
	if isManagedAtApex && strings.EqualFold(p.owner+".", p.apex.String()) {
		p.owner += "."
	}
	probe, err := p.parse(p.owner + " " + strings.Join(words, " ") + " TXT probe")
	if err != nil {
		return "", err
	}
	p.owner = probe.Header().Name
	if !p.hasTTLDirective {
		p.ttl = probe.Header().Ttl
	}
	return dnsdata.ParseName(p.owner)
}

// isDNSSECType reports whether a name server generates the records of type t when it signs a zone.
func isDNSSECType(t dnsdata.Type) bool {
	const typeSigningState = 65534 // in which BIND records its progress
	switch uint16(t) {
	case dns.TypeDNSKEY, dns.TypeCDNSKEY, dns.TypeCDS, dns.TypeRRSIG, dns.TypeNSEC, dns.TypeNSEC3, dns.TypeNSEC3PARAM,
		typeSigningState:
		return true
	}
	return false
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

// applyDirective applies $ORIGIN or $TTL, and rejects all other directives. That includes
// $GENERATE, because the parser of miekg/dns ignores $TTL for it, and can expand it without bound
// before it yields a record.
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

// checkQuoting returns an error if the text of a TXT or CAA record has words outside quotation
// marks whose meaning depends on which provider wrote the zone file.
//
// DigitalOcean writes a text as it is, without quotes. In RFC 1035, however, "k=rsa; p=MIG" ends at
// the semicolon, and the words of "v=spf1 mx" are separate strings, which receivers join without a
// space. So checkQuoting rejects both. It accepts what cPanel writes, which follows the RFC: cPanel
// divides a text into strings of 255 bytes, quotes only those with a space, and escapes the
// semicolons of the others.
func checkQuoting(e entry, t dnsdata.Type, data []string) error {
	const numFieldsBeforeCAAValue, maxStringLen = 2, 255
	switch {
	case t == dnsdata.TypeCAA && len(data) > numFieldsBeforeCAAValue:
		data = data[numFieldsBeforeCAAValue:]
	case t != dnsdata.TypeTXT:
		return nil
	}
	mayBeAsItIs := data[0][0] != '"' // so a parenthesis or a backslash may be part of the text
	for i, word := range data {
		if word[0] == '"' {
			continue
		}
		text := strings.ReplaceAll(word, `\;`, ";")
		isLast := i == len(data)-1
		mayBeCut := isLast && e.comments != ""
		mayLoseSpace := !isLast && len(text) != maxStringLen
		mayBeAltered := mayBeAsItIs && (e.isGrouped || strings.Contains(text, `\`))
		if mayBeCut || mayLoseSpace || mayBeAltered || strings.Contains(text, `"`) {
			return fmt.Errorf("the %s value has text outside quotation marks: put the whole text in one pair of them", t)
		}
	}
	return nil
}

// checkProviderComment returns an error if a record's comment in the zone file shows that the old
// DNS provider did not serve the record as written. Cloudflare marks proxied names in that way, and
// exports from Route 53 mark routing policies.
func checkProviderComment(comment string) error {
	switch {
	case strings.Contains(comment, "cf-proxied:true"):
		return errors.New("this name has the addresses of Cloudflare's proxy: " +
			"to publish the value on this line instead, delete the comment")
	case strings.Contains(comment, "AWS routing="): // as cli53 writes it
		return errors.New("a routing policy of Route 53 decides who gets this record, but authd gives all records " +
			"to everyone: remove the line, or delete the comment to publish its value")
	}
	return nil
}

// addRecord adds rr, whose name is owner, to its RRset.
func (p *zoneParser) addRecord(line int, owner dnsdata.Name, rr dns.RR) error {
	h := rr.Header()
	value := strings.TrimPrefix(rr.String(), h.String())
	key := zone.Question{Name: owner, Type: dnsdata.Type(h.Rrtype)}
	i, isKnown := p.indexes[key]
	ttl := h.Ttl
	if ttl == cloudflareAutoTTL {
		ttl = cloudflareServedTTL
	}
	switch {
	case h.Class != dns.ClassINET:
		return fmt.Errorf("class %s is not supported, only IN: remove the line", dns.Class(h.Class))
	case !owner.In(p.apex):
		return fmt.Errorf("%s is outside %s: remove the line, or import it into its own zone", owner, p.apex)
	case ttl < dnsdata.MinTTL || ttl > dnsdata.MaxTTL:
		return fmt.Errorf("the TTL is missing or out of range: use a value from %d to %d", dnsdata.MinTTL, dnsdata.MaxTTL)
	case isKnown && ttl != p.RRsets[i].TTL:
		return fmt.Errorf("TTL %d differs from TTL %d on line %d: give records with the same name and type one TTL",
			ttl, p.RRsets[i].TTL, p.Lines[i][0])
	}
	_, err := dnsdata.ParseRRset(owner, key.Type, ttl, []string{value})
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

// checkDottedTargets adds a bad line for each record whose target, such as web.eu, has a dot but no
// final dot. Such a target may be a relative name, or a full name that lacks its final dot. It is
// accepted as relative only if the zone file has records at the relative name web.eu, or at *.eu.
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
