package dnsdata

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

// A Type is a resource record type (RFC 1035, section 3.2.2).
type Type uint16

// Record types that authd serves or treats specially.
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

// ParseType parses a type mnemonic such as "MX", or the generic form TYPEnnn (RFC 3597, section 5).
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
	return 0, fmt.Errorf("parsing record type %s: neither a known type nor TYPE1 to TYPE65535", QuoteInput(text))
}

// String returns the mnemonic of t, or TYPEnnn if it has none.
func (t Type) String() string {
	if s, ok := dns.TypeToString[uint16(t)]; ok && s != "None" && s != "Reserved" {
		return s
	}
	return "TYPE" + strconv.Itoa(int(t))
}

// An RRset holds the records of one owner name and type. Its data is in uncompressed wire format,
// sorted and without duplicates. An RRset must not be modified after it is created.
type RRset struct {
	Owner Name     `cbor:"1,keyasint"`
	Type  Type     `cbor:"2,keyasint"`
	TTL   uint32   `cbor:"3,keyasint"` // in seconds
	Data  [][]byte `cbor:"4,keyasint"` // the RDATA of each record
}

// The lowest and highest TTL of an [RRset], in seconds.
const (
	MinTTL = 60
	MaxTTL = 86400
)

// MaxRRsetRecords limits the records in an RRset, and MaxRRsetSize the total bytes of their RDATA,
// so that any RRset fits into a TCP reply.
const (
	MaxRRsetRecords = 256
	MaxRRsetSize    = 32768
)

// ParseRRset parses an RRset from values in presentation format (RFC 1035, section 5.1), including
// the generic \# form of RFC 3597. An unquoted TXT value is a single text, which is split into
// strings of at most 255 bytes; common copy-and-paste artifacts in it are corrected. Names in
// values are absolute, with or without a trailing dot, and are converted to lower case.
//
// It returns an error if [CheckRecord] rejects a value, if there are no values or they conflict, or
// if ttl is not between [MinTTL] and [MaxTTL]. The error quotes an invalid value.
func ParseRRset(owner Name, t Type, ttl uint32, values []string) (RRset, error) {
	set := RRset{Owner: owner, Type: t, TTL: ttl}
	if owner == "" {
		return RRset{}, fmt.Errorf("reading records: no owner name")
	}
	if err := CheckType(t); err != nil {
		return RRset{}, err
	}
	if len(values) > MaxRRsetRecords {
		return RRset{}, fmt.Errorf("reading %s records: %d values exceed the limit of %d",
			t, len(values), MaxRRsetRecords)
	}
	for _, v := range values {
		data, err := ParseRDATA(t, v)
		if err == nil {
			err = CheckRecord(owner, t, data)
		}
		if err != nil {
			return RRset{}, fmt.Errorf("reading %s value %s: %w", t, QuoteInput(v), err)
		}
		set.Data = append(set.Data, data)
	}
	set.Data = SortRDATA(set.Data)
	if err := CheckStoredRRset(set); err != nil {
		return RRset{}, err
	}
	return set, nil
}

// CheckStoredRRset returns an error if s cannot be served. The state machine calls it through
// [authd/zone.Render], so all releases must agree on it, and a stricter rule requires a new
// [authd/zone.Plan.StorageVersion]. Rules for user input belong in [CheckRecord].
func CheckStoredRRset(s RRset) error {
	size := 0
	for i, d := range s.Data {
		if err := checkStoredRDATA(s.Type, d); err != nil {
			return fmt.Errorf("checking %s %s: %w", s.Owner, s.Type, err)
		}
		if i > 0 && bytes.Compare(s.Data[i-1], d) >= 0 {
			return fmt.Errorf("checking %s %s: values are unsorted or duplicated", s.Owner, s.Type)
		}
		size += len(d)
	}
	switch {
	case len(s.Data) == 0:
		return fmt.Errorf("checking %s %s: no values", s.Owner, s.Type)
	case s.Type == TypeCNAME && len(s.Data) > 1:
		return fmt.Errorf("checking %s %s: a name can have only one CNAME record (RFC 2181 section 10.1)",
			s.Owner, s.Type)
	case len(s.Data) > MaxRRsetRecords || size > MaxRRsetSize:
		return fmt.Errorf("checking %s %s: record set is too large (count %d, %d bytes): "+
			"the limits are %d records and %d bytes", s.Owner, s.Type, len(s.Data), size, MaxRRsetRecords, MaxRRsetSize)
	case s.TTL < MinTTL || s.TTL > MaxTTL:
		return fmt.Errorf("checking %s %s: TTL %d, must be %d to %d", s.Owner, s.Type, s.TTL, MinTTL, MaxTTL)
	}
	return checkRRsetConflicts(s)
}

// checkStoredRDATA returns an error if the server could not process data safely. It checks only
// what the server relies on: the length of addresses, the strings of TXT records, and target names.
func checkStoredRDATA(t Type, data []byte) error {
	if len(data) > MaxRRsetSize {
		return fmt.Errorf("record data of %d bytes exceeds the limit of %d", len(data), MaxRRsetSize)
	}
	switch t {
	case TypeA, TypeAAAA:
		if want := map[Type]int{TypeA: 4, TypeAAAA: 16}[t]; len(data) != want {
			return fmt.Errorf("address has %d bytes, want %d", len(data), want)
		}
	case TypeTXT:
		if _, ok := rdataFieldStrings.size(data); !ok {
			return fmt.Errorf("record data is not a sequence of character strings")
		}
	default:
		off, ok := TargetOffset(t)
		if !ok {
			return nil
		}
		if off > len(data) {
			return fmt.Errorf("data too short")
		}
		n, ok := ReadName(data[off:])
		hasTrailingBytes := len(n) != len(data)-off && !t.HasSVCBLayout()
		if !ok || hasTrailingBytes || string(n) != string(data[off:off+len(n)]) {
			return fmt.Errorf("record data lacks a lowercase domain name, or has trailing bytes")
		}
	}
	return nil
}

// TargetOffset returns the offset of the target name in RDATA of type t, and reports whether
// the type has one. The name ends the RDATA, except in SVCB and HTTPS records.
func TargetOffset(t Type) (int, bool) {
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

// HasSVCBLayout reports whether t has the SVCB layout, in which parameters follow the target name
// (RFC 9460, section 2.2).
func (t Type) HasSVCBLayout() bool { return t == TypeSVCB || t == TypeHTTPS }

// ParseRDATA converts one record value from presentation format to wire format.
func ParseRDATA(t Type, value string) ([]byte, error) {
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

// parseAddress converts the value of an A or AAAA record to RDATA.
func parseAddress(t Type, text string) ([]byte, error) {
	a, err := netip.ParseAddr(text)
	switch {
	case err != nil || a.Zone() != "":
		return nil, fmt.Errorf("not an IP address: use an address such as %s, or a CNAME record to point to a name",
			rdataLayouts[t].example)
	case t == TypeA && !a.Is4():
		return nil, fmt.Errorf("this is an IPv6 address: use an AAAA record")
	case t == TypeAAAA && a.Is4():
		return nil, fmt.Errorf("this is an IPv4 address: use an A record")
	}
	return a.AsSlice(), nil
}

// parseRDATAWithMiekg converts text to RDATA with the zone file parser of miekg/dns.
func parseRDATAWithMiekg(t Type, text string) ([]byte, error) {
	rr, err := dns.NewRR(". 60 IN " + t.String() + " " + text)
	if err != nil || rr == nil || rr.Header().Rrtype != uint16(t) {
		return nil, invalidDataError(t)
	}
	wire := make([]byte, dns.Len(rr)+1) // the library needs a spare byte after an empty string
	end, err := dns.PackRR(rr, wire, 0, nil, false)
	if err != nil {
		return nil, invalidDataError(t)
	}
	const fixedSize = 10 // type, class, TTL and length
	data := wire[len(Root)+fixedSize : end]
	lowercaseRDATANames(t, data)
	return data, checkStoredRDATA(t, data)
}

// invalidDataError returns the error for an invalid value of type t. It includes an example of a
// valid one.
func invalidDataError(t Type) error {
	return fmt.Errorf("invalid %s data: expected a value such as %s", t, rdataLayouts[t].example)
}

// parseGenericRDATA parses the generic form of RFC 3597, section 5: a length followed by
// hexadecimal data. It does not use miekg/dns, which re-encodes known types and can lose bytes in
// doing so.
func parseGenericRDATA(t Type, fields []string) ([]byte, error) {
	if len(fields) == 0 {
		return nil, fmt.Errorf(`\# needs a length`)
	}
	length, err := strconv.ParseUint(fields[0], 10, 16)
	if err != nil {
		return nil, fmt.Errorf(`\# needs a length, not %s`, QuoteInput(fields[0]))
	}
	data, err := hex.DecodeString(strings.Join(fields[1:], ""))
	if err != nil {
		return nil, fmt.Errorf(`\# needs hexadecimal data: %w`, err)
	}
	if uint64(len(data)) != length {
		return nil, fmt.Errorf(`\# length is %d, but the data length is %d`, length, len(data))
	}
	lowercaseRDATANames(t, data)
	return data, checkStoredRDATA(t, data)
}

// checkSingleRecord returns an error if a zone file parser would not read text as the data of
// exactly one record. It rejects line breaks and unclosed quotes, and comments, parentheses and @
// outside quotes.
func checkSingleRecord(text string) error {
	quoted := false
	for i := 0; i < len(text); i++ {
		switch c := text[i]; {
		case c == '\n' || c == '\r':
			return fmt.Errorf("the value contains a line break: use one line per value and one value per record")
		case c == '\\':
			i++
		case c == '"':
			quoted = !quoted
		case quoted:
		case c == ';':
			return fmt.Errorf("a ; outside quotes begins a comment: delete it, or quote the text")
		case c == '(' || c == ')':
			return fmt.Errorf("parentheses are not allowed outside quotes")
		case c == '@' && (i == 0 || text[i-1] == ' ') && (i+1 == len(text) || text[i+1] == ' '):
			return fmt.Errorf("@ is not allowed in a value: use the full name")
		}
	}
	if quoted {
		return fmt.Errorf("unterminated quote")
	}
	return nil
}

// SortRDATA puts data in canonical order (RFC 4034, section 6.3) without duplicates, in place.
func SortRDATA(data [][]byte) [][]byte {
	slices.SortFunc(data, bytes.Compare)
	return slices.CompactFunc(data, bytes.Equal)
}

// Values returns the data of each record in presentation format. [ParseRRset] parses each value
// back to the same bytes.
func (s RRset) Values() []string {
	values := make([]string, len(s.Data))
	for i, d := range s.Data {
		values[i] = formatRDATA(s.Type, d)
	}
	return values
}

// genericValuePattern matches an element of a list that has the generic form of RFC 3597.
var genericValuePattern = regexp.MustCompile(`(^|, )\\# \d+ [0-9a-f]+`)

// ExpandGenericValues makes a list of record values from the audit log readable. The log stores
// most types in the generic hexadecimal form of RFC 3597, because that text cannot change with a
// dependency. This function rewrites such values in their usual form, as [RRset.Values] does. field
// names their owner and type, as in "www.shop.example CAA". For a field of any other form, list is
// returned as it is.
func ExpandGenericValues(field, list string) string {
	_, typeName, _ := strings.Cut(field, " ")
	t, err := ParseType(typeName)
	if err != nil {
		return list
	}
	return genericValuePattern.ReplaceAllStringFunc(list, func(element string) string {
		value := strings.TrimPrefix(element, ", ")
		data, err := ParseRDATA(t, value)
		if err != nil {
			return element // the log has cut it off
		}
		return strings.TrimSuffix(element, value) + formatRDATA(t, data)
	})
}

// formatRDATA returns data in the presentation format of type t. If that would not parse back to
// the same bytes, it uses the generic form (RFC 3597, section 5).
func formatRDATA(t Type, data []byte) string {
	if text, ok := formatPlainTXT(data); ok && t == TypeTXT {
		return text
	}
	if text, ok := formatTypedRDATA(t, data); ok {
		if parsed, err := ParseRDATA(t, text); err == nil && bytes.Equal(parsed, data) {
			return text
		}
	}
	return fmt.Sprintf(`\# %d %s`, len(data), hex.EncodeToString(data))
}

// formatPlainTXT formats short TXT data that needs no escapes, such as a DKIM key, and reports
// false for other data. It is a fast path: the general formatter must parse its result again to
// check it, which takes most of its time.
func formatPlainTXT(data []byte) (string, bool) {
	if len(data) == 0 || len(data) > 1024 {
		return "", false
	}
	var quoted []string
	for len(data) > 0 {
		end := 1 + int(data[0])
		needsEscape := func(c byte) bool { return c < ' ' || c > '~' || c == '"' || c == '\\' }
		if end > len(data) || slices.ContainsFunc(data[1:end], needsEscape) {
			return "", false
		}
		quoted, data = append(quoted, `"`+string(data[1:end])+`"`), data[end:]
	}
	return strings.Join(quoted, " "), true
}

// formatTypedRDATA returns data in the presentation format of type t, in a spelling that all common
// name servers accept. It returns false if data cannot be decoded.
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
	if t.HasSVCBLayout() {
		text = plainSvcValuePattern.ReplaceAllString(strings.ReplaceAll(text, `=""`, ""), "=$1")
	}
	return text, true
}

// plainSvcValuePattern matches a quoted service parameter value that needs no quotes. PowerDNS 4.7
// rejects quoted numbers.
var plainSvcValuePattern = regexp.MustCompile(`="([^"\\ ]+)"`)

// formatNameRDATA formats RDATA that consists only of 16-bit numbers and names, and returns false
// for any other layout. It does not use miekg/dns, which leaves characters in names unescaped that
// other servers reject.
func formatNameRDATA(t Type, data []byte) (string, bool) {
	l := rdataLayouts[t]
	if !slices.Contains(l.fields, rdataFieldName) {
		return "", false
	}
	var words []string
	err := l.forEachField(data, func(f rdataField, field []byte) error {
		switch {
		case f == rdataFieldName:
			words = append(words, Name(field).String())
		case f < 0 || f%2 != 0:
			return errors.ErrUnsupported
		}
		for ; f > 0; f -= 2 {
			words = append(words, strconv.Itoa(leadingUint16(field)))
			field = field[2:]
		}
		return nil
	})
	return strings.Join(words, " "), err == nil
}

// TextRRset returns a TXT RRset with one record that holds text, split into strings of at most 255
// bytes (RFC 7208, section 3.3; RFC 6376, section 3.6.2.2).
func TextRRset(owner Name, ttl uint32, text string) RRset {
	return RRset{Owner: owner, Type: TypeTXT, TTL: ttl, Data: [][]byte{EncodeTXT(text)}}
}

// EncodeTXT returns TXT RDATA that holds text in strings of at most 255 bytes. An empty text
// becomes one empty string.
func EncodeTXT(text string) []byte {
	data := make([]byte, 0, len(text)+len(text)/255+1)
	for {
		n := min(len(text), 255)
		data = append(data, byte(n))
		data = append(data, text[:n]...)
		text = text[n:]
		if text == "" {
			return data
		}
	}
}

// JoinTXTStrings returns the concatenated strings of one TXT record's RDATA.
func JoinTXTStrings(data string) string {
	var b strings.Builder
	b.Grow(len(data))
	for len(data) > 0 {
		n := min(int(data[0])+1, len(data))
		b.WriteString(data[1:n])
		data = data[n:]
	}
	return b.String()
}

// checkRRsetConflicts returns an error if the records of s are invalid in combination, such as two
// SPF records, or if s is a CNAME to itself. Two users may each add a record that is valid alone,
// so the state machine has to check this, through [authd/zone.Render]. A new rule therefore
// requires a new [authd/zone.Plan.StorageVersion].
func checkRRsetConflicts(s RRset) error {
	switch s.Type {
	case TypeMX:
		for _, d := range s.Data {
			if len(s.Data) > 1 && string(d[2:]) == string(Root) {
				return fmt.Errorf("%s MX: a null MX cannot be combined with other MX records (RFC 7505 section 3): "+
					"delete either 0 . or the other hosts", s.Owner)
			}
		}
	case TypeCNAME:
		if len(s.Data) == 1 && Name(s.Data[0]) == s.Owner {
			return fmt.Errorf("%s CNAME: the record points to itself: use another target", s.Owner)
		}
	case TypeTXT:
		return checkDuplicateMailPolicies(s)
	}
	return nil
}

// checkDuplicateMailPolicies returns an error if the TXT RRset s has more than one SPF record or
// DMARC policy.
func checkDuplicateMailPolicies(s RRset) error {
	if len(s.Data) < 2 {
		return nil
	}
	numSPF, numDMARC := 0, 0
	for _, d := range s.Data {
		text := JoinTXTStrings(string(d))
		if IsSPF(text) {
			numSPF++
		}
		if s.Owner.FirstLabel() == LabelDMARC && strings.HasPrefix(text, dmarcVersion) {
			numDMARC++
		}
	}
	if numSPF > 1 {
		return fmt.Errorf("%s TXT: only one SPF record is allowed (RFC 7208 section 4.5): merge them", s.Owner)
	}
	if numDMARC > 1 {
		return fmt.Errorf("%s TXT: receivers ignore multiple DMARC policies at one name (RFC 7489 section 6.6.3): "+
			"keep only one", s.Owner)
	}
	return nil
}
