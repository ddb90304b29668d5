package dnsdata

import (
	"encoding/binary"
	"fmt"
	"maps"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/miekg/dns"
)

// CheckRecord returns an error if resolvers could not parse a record or its consumers could not use
// it. It checks the data of each supported type, and detects addresses or URLs in place of names,
// and SPF and DMARC records that receivers would ignore. All code that converts user input to
// records must call it, as [ParseRRset] does.
//
// The state machine must never call it. That allows later releases to make it stricter while nodes
// of both releases still apply commands identically. The rules that the state machine enforces are
// in CheckStoredRRset.
func CheckRecord(owner Name, t Type, data []byte) error {
	if err := CheckType(t); err != nil {
		return err
	}
	l := rdataLayouts[t]
	err := l.forEachField(data, func(f rdataField, field []byte) error {
		if f != rdataFieldName {
			return nil
		}
		n, ok := ReadName(field)
		if !ok {
			return fmt.Errorf("missing or invalid domain name")
		}
		return checkTargetName(t, n)
	})
	if err == nil && l.check != nil {
		err = l.check(data)
	}
	switch {
	case err != nil:
		return err
	case t == TypeTXT:
		return checkMailTXT(owner, JoinTXTStrings(string(data)))
	case strings.HasPrefix(formatRDATA(t, data), `\#`): // PowerDNS rejects known types in the generic format
		return invalidDataError(t)
	}
	return nil
}

// CheckType returns an error unless users may add records of type t. Only the types that a mail
// platform needs are supported.
func CheckType(t Type) error {
	if _, ok := rdataLayouts[t]; ok {
		return nil
	}
	var supported []string
	for _, t := range SupportedTypes() {
		supported = append(supported, t.String())
	}
	slices.Sort(supported)
	reason := "unsupported type: authd supports only " + strings.Join(supported, ", ")
	switch t {
	case TypeSOA:
		reason = "the SOA record is managed by authd"
	case typeSPF:
		reason = "receivers read SPF only from TXT records (RFC 7208 section 3.1): use a TXT record with the same value"
	}
	return fmt.Errorf("adding %s records: %s", t, reason)
}

// CheckApexCNAME returns an error if a record of type t at owner would be a CNAME at the apex of its
// zone. Some providers accept such a record, and serve its target's addresses in its place.
func CheckApexCNAME(owner, apex Name, t Type) error {
	if t == TypeCNAME && owner == apex {
		return fmt.Errorf("%s is the apex of its zone, where a CNAME is never allowed (RFC 1034 section 3.6.2): "+
			"use A and AAAA records with the target's addresses", owner)
	}
	return nil
}

// SupportedTypes returns the types that [CheckType] accepts, in ascending order.
func SupportedTypes() []Type { return slices.Sorted(maps.Keys(rdataLayouts)) }

// An rdataField describes one field of RDATA. A positive value is a fixed size in bytes.
type rdataField int

// Variable-length fields.
const (
	rdataFieldName         rdataField = -1 - iota // an uncompressed host name
	rdataFieldString                              // a character string of at most 255 bytes
	rdataFieldStrings                             // one or more character strings
	rdataFieldNonEmptyRest                        // the remaining data, at least one byte
	rdataFieldRest                                // the remaining data, possibly empty
)

// An rdataLayout describes the RDATA of one record type.
type rdataLayout struct {
	example string // a valid value to show in error messages
	fields  []rdataField
	check   func(data []byte) error // optional further validation, called only if all fields are present
}

// rdataLayouts lists the record types that users can add. A secondary rejects a whole zone because
// of one malformed record, so every type is validated, and a test loads the accepted records into
// four name servers.
var rdataLayouts = map[Type]rdataLayout{
	TypeA:     {"192.0.2.7", []rdataField{4}, nil},
	TypeAAAA:  {"2001:db8::7", []rdataField{16}, checkAAAA},
	TypeNS:    {"ns1.other.example.", []rdataField{rdataFieldName}, nil},
	TypeCNAME: {"www.other.example.", []rdataField{rdataFieldName}, nil},
	TypePTR:   {"mx1.other.example.", []rdataField{rdataFieldName}, nil},
	TypeMX:    {"10 mx1.other.example.", []rdataField{2, rdataFieldName}, checkNullMX},
	TypeSRV:   {"0 5 443 www.other.example.", []rdataField{6, rdataFieldName}, nil},
	TypeTXT:   {`"any text"`, []rdataField{rdataFieldStrings}, nil},
	TypeDS:    {"12345 13 2 (a SHA-256 digest in hexadecimal)", []rdataField{4, rdataFieldNonEmptyRest}, checkDS},
	TypeTLSA:  {"3 1 1 (a SHA-256 digest in hexadecimal)", []rdataField{3, rdataFieldNonEmptyRest}, checkTLSA},
	TypeSVCB:  {"1 www.other.example. alpn=h2", []rdataField{2, rdataFieldName, rdataFieldRest}, checkSVCB},
	TypeHTTPS: {"1 . alpn=h2,h3", []rdataField{2, rdataFieldName, rdataFieldRest}, checkSVCB},
	TypeCAA:   {`0 issue "ca.example"`, []rdataField{1, rdataFieldString, rdataFieldRest}, CheckCAA},
}

// forEachField splits data into the fields of l and calls visit for each. It returns an error if
// data is too short or too long, or if visit does.
func (l rdataLayout) forEachField(data []byte, visit func(f rdataField, field []byte) error) error {
	off := 0
	for _, f := range l.fields {
		size, ok := f.size(data[off:])
		if !ok {
			return fmt.Errorf("record data is too short (%d bytes)", len(data))
		}
		if err := visit(f, data[off:off+size]); err != nil {
			return err
		}
		off += size
	}
	if off != len(data) {
		return fmt.Errorf("record data of %d bytes is too long by %d", len(data), len(data)-off)
	}
	return nil
}

// size returns the length of field f at the start of data, and reports whether the field is
// complete.
func (f rdataField) size(data []byte) (n int, ok bool) {
	switch {
	case f >= 0:
		return int(f), int(f) <= len(data)
	case f == rdataFieldName:
		n = NameLength(data)
		return n, n > 0
	case f == rdataFieldString:
		if len(data) == 0 {
			return 0, false
		}
		n = int(data[0]) + 1
		return n, n <= len(data)
	case f == rdataFieldStrings:
		for n < len(data) {
			n += int(data[n]) + 1
		}
		return len(data), n > 0 && n == len(data)
	}
	return len(data), f == rdataFieldRest || len(data) > 0
}

// lowercaseRDATANames converts the names in data to lower case, in place. It does nothing for
// unsupported types.
func lowercaseRDATANames(t Type, data []byte) {
	// Ignore errors here, because CheckRecord rejects truncated data.
	_ = rdataLayouts[t].forEachField(data, func(f rdataField, field []byte) error {
		if f == rdataFieldName {
			for i := range field {
				field[i] = ToLowerASCII(field[i])
			}
		}
		return nil
	})
}

// checkTargetName returns an error if n cannot be the target of a record of type t.
func checkTargetName(t Type, n Name) error {
	if n == Root {
		if t == TypeNS || t == TypeCNAME || t == TypePTR {
			return fmt.Errorf("the target must be a host name, not the root")
		}
		return nil // the root means "no service" or "the owner name"
	}
	text := n.unescapedString()
	if err := checkLooksLikeName(text); err != nil {
		return fmt.Errorf("%s: %w", QuoteInput(text), err)
	}
	for i := range len(text) {
		// A wildcard also matches its literal name, and RFC 2317 names contain a slash.
		if c := text[i]; !isHostChar(c) && c != '*' && c != '/' {
			return fmt.Errorf("%s: %q is not allowed in a host name", QuoteInput(text), c)
		}
	}
	return nil
}

// isHostChar reports whether c may appear in a host name, including as the dot between labels.
func isHostChar(c byte) bool {
	isLetter := ToLowerASCII(c) >= 'a' && ToLowerASCII(c) <= 'z'
	return c == '.' || c == '-' || c == '_' || isDigit(c) || isLetter
}

// checkAAAA rejects IPv4-mapped IPv6 addresses, which are not routable.
func checkAAAA(data []byte) error {
	if a := netip.AddrFrom16([16]byte(data)); a.Is4In6() {
		return fmt.Errorf("%s is an IPv4-mapped address: use an A record with %s", a, a.Unmap())
	}
	return nil
}

func checkNullMX(data []byte) error {
	if preference := leadingUint16(data); string(data[2:]) == string(Root) && preference != 0 {
		return fmt.Errorf("a null MX must have preference 0 (RFC 7505 section 3): use 0 . instead")
	}
	return nil
}

func leadingUint16(data []byte) int { return int(binary.BigEndian.Uint16(data)) }

// checkDigestLength returns an error if length differs from want[algorithm]. It accepts any length
// for an algorithm that is not in want.
func checkDigestLength(name string, length int, want map[byte]int, algorithm byte) error {
	if n := want[algorithm]; n != 0 && n != length {
		return fmt.Errorf("%s %d must have %d bytes, not %d: copy the whole digest", name, algorithm, n, length)
	}
	return nil
}

func checkDS(data []byte) error {
	lengths := map[byte]int{1: 20, 2: 32, 4: 48}
	if lengths[data[3]] == 0 {
		return fmt.Errorf("unsupported digest type %d: "+
			"use the child zone's DS record with type 2 (SHA-256) or 4 (SHA-384)", data[3])
	}
	return checkDigestLength("a digest of type", len(data)-4, lengths, data[3])
}

func checkTLSA(data []byte) error {
	for i, field := range []struct {
		name  string
		limit byte
	}{{"usage", 3}, {"selector", 1}, {"matching type", 2}} {
		if data[i] > field.limit && data[i] != 255 {
			return fmt.Errorf("%s %d is not assigned: use 0 to %d (RFC 6698 section 2.1)",
				field.name, data[i], field.limit)
		}
	}
	return checkDigestLength("a digest of matching type", len(data)-3, map[byte]int{1: 32, 2: 64}, data[2])
}

// CheckCAA returns an error if the tag or value of a CAA record is invalid (RFC 8659, section 4).
// It panics unless data has the layout of that type, as the result of [ParseRDATA] does.
func CheckCAA(data []byte) error {
	size := int(data[1])
	tag := strings.ToLower(string(data[2 : 2+size]))
	value := string(data[2+size:])
	if tag == "" || len(tag) > 15 || strings.Trim(tag, "abcdefghijklmnopqrstuvwxyz0123456789") != "" {
		return fmt.Errorf("tag %s: must be 1 to 15 letters and digits, such as issue, "+
			"issuewild or iodef (RFC 8659 section 4.1)", QuoteInput(tag))
	}
	switch tag {
	case "issue", "issuewild":
		issuer, _, _ := strings.Cut(value, ";")
		issuer = strings.TrimSpace(issuer)
		if err := checkLooksLikeName(issuer); issuer != "" && err != nil {
			return fmt.Errorf("issuer %s: %w", QuoteInput(issuer), err)
		}
		if i := strings.IndexFunc(issuer, func(r rune) bool { return !isHostChar(byte(r)) }); i >= 0 {
			return fmt.Errorf(`issuer %s: must be the domain of one CA, such as "ca.example", `+
				`or ";" for none (RFC 8659 section 4.2)`, QuoteInput(issuer))
		}
	case "iodef":
		scheme, rest, _ := strings.Cut(value, ":")
		if !slices.Contains([]string{"mailto", "http", "https"}, strings.ToLower(scheme)) || rest == "" {
			return fmt.Errorf(`iodef %s: must be a URL, `+
				`such as "mailto:security@customer.example" (RFC 8659 section 4.4)`, QuoteInput(value))
		}
	}
	return nil
}

// Service parameter keys (RFC 9460, section 14.3.2).
const (
	svcMandatory = iota
	svcALPN
	svcNoDefaultALPN
	svcPort
	svcIPv4Hint
	svcECH
	svcIPv6Hint // the highest key that all supported secondaries know
)

// checkSVCB validates the RDATA of an SVCB or HTTPS record (RFC 9460, sections 2 and 7).
func checkSVCB(data []byte) error {
	rest := data[2+NameLength(data[2:]):]
	if leadingUint16(data) == 0 && len(rest) > 0 {
		return fmt.Errorf("priority 0 (AliasMode) does not allow parameters (RFC 9460 section 2.4.2): " +
			"use priority 1, or omit them")
	}
	values := make(map[int][]byte)
	for prevKey := -1; len(rest) > 0; {
		if len(rest) < 4 || len(rest) < 4+leadingUint16(rest[2:]) {
			return fmt.Errorf("a parameter is truncated (RFC 9460 section 2.2)")
		}
		key := leadingUint16(rest)
		size := leadingUint16(rest[2:])
		if key <= prevKey || key > svcIPv6Hint {
			return fmt.Errorf("%s is a duplicate or is not supported by all name servers: omit it", svcKeyName(key))
		}
		values[key] = rest[4 : 4+size]
		prevKey = key
		rest = rest[4+size:]
		if err := checkSvcParam(key, values[key]); err != nil {
			return err
		}
	}
	if _, ok := values[svcALPN]; !ok && values[svcNoDefaultALPN] != nil {
		return fmt.Errorf("no-default-alpn requires alpn (RFC 9460 section 7.1.1): add alpn, such as alpn=h2")
	}
	for list, prevKey := values[svcMandatory], 0; len(list) > 0; list = list[2:] {
		key := leadingUint16(list)
		if key <= prevKey {
			return fmt.Errorf("mandatory lists itself, or has duplicate or unordered keys (RFC 9460 section 8)")
		}
		if _, ok := values[key]; !ok {
			return fmt.Errorf("mandatory lists %s, which is missing (RFC 9460 section 8): "+
				"add it, or delete it from mandatory", svcKeyName(key))
		}
		prevKey = key
	}
	return nil
}

func svcKeyName(key int) string { return dns.SVCBKey(key).String() }

// checkSvcParam validates the value of a service parameter with a known key.
func checkSvcParam(key int, value []byte) error {
	ok, want := true, ""
	switch key {
	case svcMandatory:
		ok = len(value) > 0 && len(value)%2 == 0
		want = "at least one key (RFC 9460 section 8)"
	case svcALPN:
		off := 0
		for off < len(value) && value[off] > 0 {
			off += int(value[off]) + 1
		}
		ok = off == len(value) && off > 0
		want = "at least one protocol, such as alpn=h2 (RFC 9460 section 7.1.1)"
	case svcNoDefaultALPN:
		ok, want = len(value) == 0, "no value"
	case svcPort:
		ok = len(value) == 2
		want = "a number, such as port=443 (RFC 9460 section 7.2)"
	case svcIPv4Hint:
		ok = len(value) > 0 && len(value)%4 == 0
		want = "IPv4 addresses (RFC 9460 section 7.3)"
	case svcIPv6Hint:
		ok = len(value) > 0 && len(value)%16 == 0
		want = "IPv6 addresses (RFC 9460 section 7.3)"
	case svcECH:
		ok = len(value) > 2 && leadingUint16(value) == len(value)-2
		want = "the whole configuration list in base64 (RFC 9460 section 7.3)"
	}
	if !ok {
		return fmt.Errorf("%s needs %s", svcKeyName(key), want)
	}
	return nil
}

// parseTXT converts the value of a TXT record to RDATA. The value is either quoted strings, as in a
// zone file, or unquoted text of any length. Users paste values from web pages, shells and exports,
// so it makes these corrections, and no others:
//
//   - It trims surrounding white space, and treats surrounding typographic or single quotes as
//     quoting.
//   - In unquoted text, it reads \; and \" as ; and ", which is how some exports write them.
//   - It reads one" "two as "one" "two", because some control panels hide the outer quotes.
//
// To use these characters literally, quote the text and write \\ for a backslash.
func parseTXT(value string) ([]byte, error) {
	text := strings.TrimSpace(strings.Trim(value, "\ufeff"))
	first, size := utf8.DecodeRuneInString(text)
	last, _ := utf8.DecodeLastRuneInString(text)
	if len(text) > size && strings.ContainsRune("'‘‚", first) && strings.ContainsRune("'’‘", last) {
		text = strings.TrimSpace(text[size : len(text)-utf8.RuneLen(last)])
	}
	if strings.ContainsRune("“„”", first) && strings.ContainsRune("”“", last) {
		text = straightenQuotes(text)
	}
	if innerQuotesPattern.MatchString(text) {
		text = `"` + strings.TrimPrefix(text, `"`)
		if !strings.HasSuffix(text, `"`) {
			text += `"`
		}
	}
	if !strings.HasPrefix(text, `"`) {
		text = strings.NewReplacer(`\;`, `;`, `\"`, `"`, `\\`, `\\`).Replace(text)
	}
	switch {
	case strings.HasPrefix(text, `"`):
		return parseQuotedStrings(text)
	case text == "":
		return nil, fmt.Errorf(`empty value: use "" for an empty string`)
	case len(text) > MaxRRsetSize/2:
		return nil, fmt.Errorf("%d bytes exceeds the limit of %d", len(text), MaxRRsetSize/2)
	case strings.ContainsAny(text, "\r\n"):
		return nil, fmt.Errorf("the value contains a line break: use one line per value and one value per record")
	case strings.Contains(text, `\`):
		return nil, fmt.Errorf(`backslash in unquoted text: delete it, or quote the text and escape it as \\`)
	}
	return EncodeTXT(text), nil
}

// innerQuotesPattern matches the closing and opening quotes between two strings of a TXT value.
var innerQuotesPattern = regexp.MustCompile(`[^\\]"[ \t]+"`)

// parseQuotedStrings converts a sequence of quoted strings to TXT RDATA.
func parseQuotedStrings(text string) ([]byte, error) {
	if err := checkSingleRecord(text); err != nil {
		return nil, err
	}
	quoted := false
	for i := 0; i < len(text); i++ {
		switch c := text[i]; {
		case c == '"':
			quoted = !quoted
		case !quoted && c != ' ' && c != '\t':
			return nil, fmt.Errorf(`text outside the quotes: put one " at each end, and escape inner quotes as \"`)
		case c == '\\':
			i++
		}
	}
	return parseRDATAWithMiekg(TypeTXT, text)
}

// straightenQuotes replaces typographic double quotes with ASCII ones.
func straightenQuotes(text string) string {
	return strings.NewReplacer("“", `"`, "”", `"`, "„", `"`).Replace(text)
}
