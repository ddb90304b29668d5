package zone

import (
	"bytes"
	"encoding/hex"
	"errors"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/miekg/dns"
)

// Type is an RR type (RFC 1035 section 3.2.2).
type Type uint16

// The types that authd serves, or has a rule for.
const (
	TypeA     Type = 1
	TypeNS    Type = 2
	TypeCNAME Type = 5
	TypeSOA   Type = 6
	TypePTR   Type = 12
	TypeMX    Type = 15
	TypeTXT   Type = 16
	TypeAAAA  Type = 28
	TypeSRV   Type = 33
	TypeDS    Type = 43
	TypeTLSA  Type = 52
	TypeSVCB  Type = 64
	TypeHTTPS Type = 65
	typeSPF   Type = 99
	TypeANY   Type = 255
	TypeCAA   Type = 257
)

// ParseType reads a mnemonic or TYPEnnn (RFC 3597 section 5).
func ParseType(text string) (Type, error) {
	upper := strings.ToUpper(text)
	if t, ok := dns.StringToType[upper]; ok && upper != "NONE" && upper != "RESERVED" {
		return Type(t), nil
	}
	if number, ok := strings.CutPrefix(upper, "TYPE"); ok {
		t, err := strconv.ParseUint(number, 10, 16)
		if err == nil && t != 0 && number[0] != '+' {
			return Type(t), nil
		}
	}
	return 0, fmt.Errorf("parsing record type %s: neither a known type nor TYPE1 to TYPE65535", quoteInput(text))
}

// String is the mnemonic, or TYPEnnn where the library has none.
func (t Type) String() string {
	if s, ok := dns.TypeToString[uint16(t)]; ok && s != "None" && s != "Reserved" {
		return s
	}
	return "TYPE" + strconv.Itoa(int(t))
}

// RRset is one owner's records of one type: data in wire form, uncompressed,
// sorted and without duplicates. It must not be modified once made.
type RRset struct {
	Owner Name     `cbor:"1,keyasint"`
	Type  Type     `cbor:"2,keyasint"`
	TTL   uint32   `cbor:"3,keyasint"` // seconds
	Data  [][]byte `cbor:"4,keyasint"` // RDATA, one element a record
}

// maxRecords bounds the records of one RRset and maxRRset the octets of their
// RDATA, so that an answer over TCP always has room for one.
const (
	maxRRsetRecords = 256
	maxRRsetSize    = 32768
)

// ParseRRset reads records from presentation form. Values are RDATA text (RFC
// 1035 section 5.1, RFC 3597 \# form included); a TXT value that is not quoted
// is taken as one text and split into strings of at most 255 octets. It refuses
// what CheckRecord refuses, a TTL outside MinTTL to MaxTTL, no values, and values
// that cannot stand together. The error names the value. Names in values are
// absolute, with or without the final dot, and folded to lower case. parseTXT says
// which texts are read as they were meant.
func ParseRRset(owner Name, t Type, ttl uint32, values []string) (RRset, error) {
	set := RRset{Owner: owner, Type: t, TTL: ttl}
	if owner == "" {
		return RRset{}, fmt.Errorf("reading records: no owner name")
	}
	if err := CheckType(t); err != nil {
		return RRset{}, err
	}
	if len(values) > maxRRsetRecords {
		return RRset{}, fmt.Errorf("reading %s records: %d values, at most %d", t, len(values), maxRRsetRecords)
	}
	for _, v := range values {
		data, err := parseRDATA(t, v)
		if err == nil {
			err = CheckRecord(owner, t, data)
		}
		if err != nil {
			return RRset{}, fmt.Errorf("reading %s value %s: %w", t, quoteInput(v), err)
		}
		set.Data = append(set.Data, data)
	}
	set.Data = sortRDATA(set.Data)
	if err := checkStoredRRset(set); err != nil {
		return RRset{}, err
	}
	return set, nil
}

// checkStoredRRset refuses an RRset that no node can serve. The replicated machine calls it
// (through Render), so all releases must agree on it: a stricter rule needs a higher Plan.StorageVersion.
// Rules about what people should write belong in CheckRecord.
func checkStoredRRset(s RRset) error {
	size := 0
	for i, d := range s.Data {
		if err := checkStoredRDATA(s.Type, d); err != nil {
			return fmt.Errorf("checking %s %s: %w", s.Owner, s.Type, err)
		}
		if i > 0 && bytes.Compare(s.Data[i-1], d) >= 0 {
			return fmt.Errorf("checking %s %s: data not sorted, or twice the same", s.Owner, s.Type)
		}
		size += len(d)
	}
	switch {
	case len(s.Data) == 0:
		return fmt.Errorf("checking %s %s: no values", s.Owner, s.Type)
	case s.Type == TypeCNAME && len(s.Data) > 1:
		return fmt.Errorf("checking %s %s: a name has at most one (RFC 2181 section 10.1)", s.Owner, s.Type)
	case len(s.Data) > maxRRsetRecords || size > maxRRsetSize:
		return fmt.Errorf("checking %s %s: %d records of %d octets, at most %d of %d", s.Owner, s.Type, len(s.Data), size, maxRRsetRecords, maxRRsetSize)
	case s.TTL < MinTTL || s.TTL > MaxTTL:
		return fmt.Errorf("checking %s %s: TTL %d, must be %d to %d", s.Owner, s.Type, s.TTL, MinTTL, MaxTTL)
	}
	return checkRRsetConflicts(s)
}

// checkStoredData refuses RDATA that the look-up could not read. The look-up follows names
// and relies on the length of addresses; of other types it reads nothing.
func checkStoredRDATA(t Type, data []byte) error {
	if len(data) > maxRRsetSize {
		return fmt.Errorf("%d octets of data, at most %d", len(data), maxRRsetSize)
	}
	switch t {
	case TypeA, TypeAAAA:
		if want := map[Type]int{TypeA: 4, TypeAAAA: 16}[t]; len(data) != want {
			return fmt.Errorf("an address of %d octets, not %d", len(data), want)
		}
	case TypeTXT:
		off := 0
		for off < len(data) {
			off += int(data[off]) + 1
		}
		if off != len(data) || off == 0 {
			return fmt.Errorf("data are not strings")
		}
	default:
		off, ok := targetOffset(t)
		if !ok {
			return nil
		}
		if off > len(data) {
			return fmt.Errorf("data too short")
		}
		n, ok := readName(data[off:])
		if !ok || len(n) != len(data)-off && !t.isService() || string(n) != string(data[off:off+len(n)]) {
			return fmt.Errorf("data have no name in lower case where one belongs, or more after it")
		}
	}
	return nil
}

// targetOffset says where in the RDATA of a type the name is that an answer follows, or whose
// addresses it adds. The data end with the name, but for services.
func targetOffset(t Type) (int, bool) {
	switch t {
	case TypeNS, TypeCNAME, TypePTR:
		return 0, true
	case TypeMX, TypeSVCB, TypeHTTPS:
		return 2, true
	case TypeSRV:
		return 6, true
	}
	return 0, false
}

// isService says whether a type has the layout of SVCB: parameters follow the name (RFC 9460 section 2.2).
func (t Type) isService() bool { return t == TypeSVCB || t == TypeHTTPS }

// parseData reads one value of a record in presentation form.
func parseRDATA(t Type, value string) ([]byte, error) {
	text := strings.TrimSpace(value)
	switch {
	case text == "":
		return nil, fmt.Errorf("empty")
	case strings.HasPrefix(text, `\#`):
		return parseGenericRDATA(t, strings.Fields(text[2:]))
	case t == TypeTXT:
		return parseTXT(text)
	case t == TypeA || t == TypeAAAA:
		return parseAddress(t, text)
	}
	text = straightenQuotes(text)
	if err := checkSingleRecord(text); err != nil {
		return nil, err
	}
	return parseRDATAWithMiekg(t, text)
}

// parseAddress reads the value of an A or AAAA record.
func parseAddress(t Type, text string) ([]byte, error) {
	a, err := netip.ParseAddr(text)
	switch {
	case err != nil || a.Zone() != "":
		return nil, fmt.Errorf("not an address: write one like %s, or a CNAME record for another name", rdataLayouts[t].example)
	case t == TypeA && !a.Is4():
		return nil, fmt.Errorf("an IPv6 address: write an AAAA record")
	case t == TypeAAAA && a.Is4():
		return nil, fmt.Errorf("an IPv4 address: write an A record")
	}
	return a.AsSlice(), nil
}

// libraryData reads RDATA as the library does.
func parseRDATAWithMiekg(t Type, text string) ([]byte, error) {
	rr, err := dns.NewRR(". 60 IN " + t.String() + " " + text)
	if err != nil || rr == nil || rr.Header().Rrtype != uint16(t) {
		return nil, invalidDataError(t)
	}
	return packRDATA(t, rr)
}

// unlike says that a text is not a value of a type, and how one is written.
func invalidDataError(t Type) error {
	return fmt.Errorf("not %s data: write it like %s", t, rdataLayouts[t].example)
}

// plainStrings reads quoted strings of printable characters without escapes, which
// is what nearly all TXT values are: the library takes fifty times as long, and it
// is on the path of each change of a record. Anything else is left to it.
func parsePlainTXT(text string) ([]byte, bool) {
	data := make([]byte, 0, len(text))
	for {
		if text == "" || text[0] != '"' {
			return nil, false
		}
		end := 1
		for end < len(text) && isPlainTXTChar(text[end]) {
			end++
		}
		if end == len(text) || text[end] != '"' || end == 1 || end > 256 {
			return nil, false
		}
		data = append(append(data, byte(end-1)), text[1:end]...)
		if end+1 == len(text) {
			return data, true
		}
		if text = text[end+1:]; text[0] != ' ' {
			return nil, false
		}
		text = strings.TrimLeft(text, " ")
	}
}

// plainText is the inverse of plainStrings.
func formatPlainTXT(data []byte) (string, bool) {
	text := make([]byte, 0, len(data)+8)
	for len(data) > 0 {
		end := int(data[0]) + 1
		if end == 1 || end > len(data) {
			return "", false
		}
		for _, c := range data[1:end] {
			if !isPlainTXTChar(c) {
				return "", false
			}
		}
		if len(text) > 0 {
			text = append(text, ' ')
		}
		text = append(append(append(text, '"'), data[1:end]...), '"')
		data = data[end:]
	}
	return string(text), len(text) > 0
}

// plainCharacter is one that stands for itself within quotes.
func isPlainTXTChar(c byte) bool { return c >= ' ' && c <= '~' && c != '"' && c != '\\' }

// genericData reads the generic form (RFC 3597 section 5): a length and the octets
// in hexadecimal. The library would parse and rewrite data of a type it knows, which
// loses octets that its form of them cannot show.
func parseGenericRDATA(t Type, fields []string) ([]byte, error) {
	if len(fields) == 0 {
		return nil, fmt.Errorf(`\# needs a length`)
	}
	length, err := strconv.ParseUint(fields[0], 10, 16)
	if err != nil {
		return nil, fmt.Errorf(`\# needs a length, not %s`, quoteInput(fields[0]))
	}
	data, err := hex.DecodeString(strings.Join(fields[1:], ""))
	if err != nil {
		return nil, fmt.Errorf(`\# needs octets in hexadecimal: %w`, err)
	}
	if uint64(len(data)) != length {
		return nil, fmt.Errorf(`\# says %d octets, there are %d`, length, len(data))
	}
	foldRDATANames(t, data)
	if err := checkStoredRDATA(t, data); err != nil {
		return nil, err
	}
	return data, nil
}

// checkLine refuses what would make the zone parser read more or less than one
// record's data: line ends, comments and the origin outside quotes.
func checkSingleRecord(text string) error {
	quoted := false
	for i := 0; i < len(text); i++ {
		switch c := text[i]; {
		case c == '\n' || c == '\r':
			return fmt.Errorf("a line end inside: write a value in one line, and each record as a value of its own")
		case c == '\\':
			i++
		case c == '"':
			quoted = !quoted
		case quoted:
		case c == ';':
			return fmt.Errorf("a ; outside quotes begins a comment: leave it out, or put the text into quotes")
		case c == '(' || c == ')':
			return fmt.Errorf("parentheses outside quotes: leave them out")
		case c == '@' && (i == 0 || text[i-1] == ' ') && (i+1 == len(text) || text[i+1] == ' '):
			return fmt.Errorf("@ has no meaning here, write the name")
		}
	}
	if quoted {
		return fmt.Errorf("a quote is not closed")
	}
	return nil
}

// packData is the RDATA of a parsed record, uncompressed, its target folded.
func packRDATA(t Type, rr dns.RR) ([]byte, error) {
	buf := make([]byte, 512) // enough for nearly all, and cleared in no time
	end, err := dns.PackRR(rr, buf, 0, nil, false)
	if err != nil {
		buf = make([]byte, maxRRsetSize+64)
		end, err = dns.PackRR(rr, buf, 0, nil, false)
	}
	if err != nil {
		return nil, invalidDataError(t)
	}
	const headerLen = 1 + 10 // the root as owner, type, class, TTL, length
	data := slices.Clone(buf[headerLen:end])
	foldRDATANames(t, data)
	if err := checkStoredRDATA(t, data); err != nil {
		return nil, err
	}
	return data, nil
}

// sortData sorts RDATA in canonical order (RFC 4034 section 6.3) and drops
// duplicates.
func sortRDATA(data [][]byte) [][]byte {
	slices.SortFunc(data, bytes.Compare)
	return slices.CompactFunc(data, bytes.Equal)
}

// Values is the presentation form of the data, in the order kept. ParseRRset
// reads every value back to the same octets.
func (s RRset) Values() []string {
	values := make([]string, len(s.Data))
	for i, d := range s.Data {
		values[i] = formatRDATA(s.Type, d)
	}
	return values
}

// dataText is RDATA in the type's own form or, where that would not be read
// back as the same octets, in the generic one (RFC 3597 section 5).
func formatRDATA(t Type, data []byte) string {
	if t == TypeTXT {
		if text, ok := formatPlainTXT(data); ok {
			return text
		}
	}
	if text, ok := formatTypedRDATA(t, data); ok {
		if parsed, err := parseRDATA(t, text); err == nil && bytes.Equal(parsed, data) {
			return text
		}
	}
	return fmt.Sprintf(`\# %d %s`, len(data), hex.EncodeToString(data))
}

// ownText writes RDATA in the type's own form, so that every program reads it.
func formatTypedRDATA(t Type, data []byte) (string, bool) {
	if text, ok := formatNameRDATA(t, data); ok {
		return text, true
	}
	h := dns.RR_Header{Name: ".", Rrtype: uint16(t), Class: dns.ClassINET, Rdlength: uint16(len(data))}
	rr, end, err := dns.UnpackRRWithHeader(h, data, 0)
	if err != nil || end != len(data) || rr == nil {
		return "", false
	}
	text := strings.TrimPrefix(rr.String(), rr.Header().String())
	if t.isService() {
		text = plainSvcValuePattern.ReplaceAllString(strings.ReplaceAll(text, `=""`, ""), "=$1")
	}
	return text, true
}

// plainValue is the value of a service parameter that needs no quotes. PowerDNS 4.7 reads no number within quotes.
var plainSvcValuePattern = regexp.MustCompile(`="([^"\\ ]+)"`)

// namesText writes RDATA that are numbers of two octets, and names. The library leaves
// characters in names unescaped that other servers do not read.
func formatNameRDATA(t Type, data []byte) (string, bool) {
	l := rdataLayouts[t]
	if !slices.Contains(l.fields, fieldName) {
		return "", false
	}
	var words []string
	err := l.forEachField(data, func(f rdataField, field []byte) error {
		switch {
		case f == fieldName:
			words = append(words, Name(field).String())
		case f < 0 || f%2 != 0:
			return errors.ErrUnsupported
		}
		for ; f > 0; f -= 2 {
			words, field = append(words, strconv.Itoa(bigEndian16(field))), field[2:]
		}
		return nil
	})
	return strings.Join(words, " "), err == nil
}

// TextRRset is a TXT RRset of one record whose text is cut into strings of at
// most 255 octets (RFC 7208 section 3.3, RFC 6376 section 3.6.2.2).
func TextRRset(owner Name, ttl uint32, text string) RRset {
	return RRset{Owner: owner, Type: TypeTXT, TTL: ttl, Data: [][]byte{encodeTXT(text)}}
}

// textData cuts a text into strings; an empty text is one empty string.
func encodeTXT(text string) []byte {
	data := make([]byte, 0, len(text)+len(text)/255+1)
	for {
		n := min(len(text), 255)
		data = append(data, byte(n))
		data = append(data, text[:n]...)
		if text = text[n:]; text == "" {
			return data
		}
	}
}

// joinText joins the strings of one TXT record.
func joinTXTStrings(data string) string {
	var b strings.Builder
	for len(data) > 0 {
		n := min(int(data[0])+1, len(data))
		b.WriteString(data[1:n])
		data = data[n:]
	}
	return b.String()
}
