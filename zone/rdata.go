package zone

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"
	"strings"
)

// CheckRecord refuses a record that resolvers cannot parse, or that those it is meant
// for cannot use: the octets of each known type, names that are addresses or URLs, SPF
// and DMARC records that receivers ignore. Whatever turns text into records calls it,
// as [ParseRRset] does.
//
// The replicated machine never calls it. So a later release may refuse more, and nodes of both
// releases still apply a command alike. For rules that the machine enforces, see checkStoredRRset.
func CheckRecord(owner Name, t Type, data []byte) error {
	if err := CheckType(t); err != nil {
		return err
	}
	l := layouts[t]
	err := l.walk(data, func(p part, field []byte) error {
		if p != partHost {
			return nil
		}
		n, ok := nameIn(field)
		if !ok {
			return fmt.Errorf("no name where one belongs")
		}
		return checkTarget(t, n)
	})
	if err == nil && l.check != nil {
		err = l.check(data)
	}
	switch {
	case err != nil:
		return err
	case t == TypeTXT:
		return checkText(owner, joinText(string(data)))
	case strings.HasPrefix(dataText(t, data), `\#`): // PowerDNS reads no known type in the generic form
		return unlike(t)
	}
	return nil
}

// CheckType refuses the types that no platform for mail needs.
func CheckType(t Type) error {
	if _, ok := layouts[t]; ok {
		return nil
	}
	var has []string
	for t := range layouts {
		has = append(has, t.String())
	}
	slices.Sort(has)
	why := "authd has only " + strings.Join(has, ", ") + ": leave it out"
	switch t {
	case TypeSOA:
		why = "a zone's SOA is managed"
	case typeSPF:
		why = "receivers read SPF from TXT records alone (RFC 7208 section 3.1): write a TXT record with the same value"
	}
	return fmt.Errorf("adding %s records: %s", t, why)
}

// part is one field of RDATA. A positive one is so many octets.
type part int

// Fields whose length their content says.
const (
	partHost  part = -1 - iota // a name that can be asked for
	partText                   // a string of at most 255 octets
	partTexts                  // one or more of them
	partSome                   // the rest, one octet at least
	partRest                   // the rest
)

// layout is what the RDATA of a type are made of.
type layout struct {
	like  string // a value, to be shown where one is wrong
	parts []part
	check func(data []byte) error // what the parts do not say; data have them all
}

// layouts are the types of records that people can add. Name servers that copy a zone refuse all of it for one
// malformed record, so each type has a check, and a test asks four of them about it.
var layouts = map[Type]layout{
	TypeA:     {"192.0.2.7", []part{4}, nil},
	TypeAAAA:  {"2001:db8::7", []part{16}, checkSix},
	TypeNS:    {"ns1.other.example.", []part{partHost}, nil},
	TypeCNAME: {"www.other.example.", []part{partHost}, nil},
	TypePTR:   {"mx1.other.example.", []part{partHost}, nil},
	TypeMX:    {"10 mx1.other.example.", []part{2, partHost}, checkNullMX},
	TypeSRV:   {"0 5 443 www.other.example.", []part{6, partHost}, nil},
	TypeTXT:   {`"any text"`, []part{partTexts}, nil},
	TypeDS:    {"12345 13 2 (a SHA-256 digest in hexadecimal)", []part{4, partSome}, checkDS},
	TypeTLSA:  {"3 1 1 (a SHA-256 digest in hexadecimal)", []part{3, partSome}, checkTLSA},
	TypeSVCB:  {"1 www.other.example. alpn=h2", []part{2, partHost, partRest}, checkSVCB},
	TypeHTTPS: {"1 . alpn=h2,h3", []part{2, partHost, partRest}, checkSVCB},
	TypeCAA:   {`0 issue "ca.example"`, []part{1, partText, partRest}, checkCAA},
}

// walk cuts data into their parts, and hands each to a function. It fails where data
// are too short or too long.
func (l layout) walk(data []byte, visit func(p part, field []byte) error) error {
	at := 0
	for _, p := range l.parts {
		size, ok := p.size(data[at:])
		if !ok {
			return fmt.Errorf("%d octets of data: too short", len(data))
		}
		if err := visit(p, data[at:at+size]); err != nil {
			return err
		}
		at += size
	}
	if at != len(data) {
		return fmt.Errorf("%d octets of data: %d too many", len(data), len(data)-at)
	}
	return nil
}

// size is how many octets a part takes at the start of data.
func (p part) size(data []byte) (n int, ok bool) {
	switch {
	case p >= 0:
		return int(p), int(p) <= len(data)
	case p == partHost:
		n = nameLength(data)
		return n, n > 0
	case p == partText:
		if len(data) == 0 {
			return 0, false
		}
		n = int(data[0]) + 1
		return n, n <= len(data)
	case p == partTexts:
		for n < len(data) {
			n += int(data[n]) + 1
		}
		return len(data), n > 0 && n == len(data)
	}
	return len(data), p == partRest || len(data) > 0
}

// foldNames folds the names in data to lower case, where the type is known.
func foldNames(t Type, data []byte) {
	// CheckRecord refuses data that are cut short.
	_ = layouts[t].walk(data, func(p part, field []byte) error {
		if p == partHost {
			for i := range field {
				field[i] = lower(field[i])
			}
		}
		return nil
	})
}

// checkTarget refuses a name in a record that leads nowhere.
func checkTarget(t Type, n Name) error {
	if n == Root {
		if t == TypeNS || t == TypeCNAME || t == TypePTR {
			return fmt.Errorf("the root is not a host: write a name")
		}
		return nil // it has a meaning of its own: no service, or this very name
	}
	text := n.raw()
	if fault := noName(text); fault != "" {
		return fmt.Errorf("%s: %s", quote(text), fault)
	}
	for i := range len(text) {
		// A wildcard answers for its own name, too. A / is in names of RFC 2317.
		if c := text[i]; !hostCharacter(c) && c != '*' && c != '/' {
			return fmt.Errorf("%s: %q cannot be in the name of a host", quote(text), c)
		}
	}
	return nil
}

// hostCharacter says whether an octet may be in the name of a host, dots included.
func hostCharacter(c byte) bool {
	return c == '.' || c == '-' || c == '_' || digit(c) || lower(c) >= 'a' && lower(c) <= 'z'
}

// checkSix refuses an IPv4 address in IPv6 form, which no network carries.
func checkSix(data []byte) error {
	if a := netip.AddrFrom16([16]byte(data)); a.Is4In6() {
		return fmt.Errorf("%s is an IPv4 address in another form: write an A record with %s", a, a.Unmap())
	}
	return nil
}

func checkNullMX(data []byte) error {
	if preference := be16(data); string(data[2:]) == string(Root) && preference != 0 {
		return fmt.Errorf("a null MX has preference 0 (RFC 7505 section 3): write 0 . instead")
	}
	return nil
}

func be16(data []byte) int { return int(binary.BigEndian.Uint16(data)) }

// checkDigest compares the length of a digest with that of its algorithm.
func checkDigest(name string, length int, want map[byte]int, algorithm byte) error {
	if n := want[algorithm]; n != 0 && n != length {
		return fmt.Errorf("%s %d has %d octets, not %d: copy all of it", name, algorithm, n, length)
	}
	return nil
}

func checkDS(data []byte) error {
	if !slices.Contains([]byte{1, 2, 4}, data[3]) {
		return fmt.Errorf("digest type %d: resolvers check 2 (SHA-256) and 4 (SHA-384): copy another of the child's DS records", data[3])
	}
	return checkDigest("a digest of type", len(data)-4, map[byte]int{1: 20, 2: 32, 4: 48}, data[3])
}

func checkTLSA(data []byte) error {
	for i, field := range []struct {
		name string
		most byte
	}{{"usage", 3}, {"selector", 1}, {"matching type", 2}} {
		if data[i] > field.most && data[i] != 255 {
			return fmt.Errorf("%s %d is not assigned: write 0 to %d (RFC 6698 section 2.1)", field.name, data[i], field.most)
		}
	}
	return checkDigest("a digest of matching type", len(data)-3, map[byte]int{1: 32, 2: 64}, data[2])
}

// checkCAA is RFC 8659 section 4.
func checkCAA(data []byte) error {
	size := int(data[1])
	tag, value := strings.ToLower(string(data[2:2+size])), string(data[2+size:])
	if tag == "" || len(tag) > 15 || strings.Trim(tag, "abcdefghijklmnopqrstuvwxyz0123456789") != "" {
		return fmt.Errorf("tag %s: 1 to 15 letters and digits, such as issue, issuewild or iodef (RFC 8659 section 4.1)", quote(tag))
	}
	switch tag {
	case "issue", "issuewild":
		issuer, _, _ := strings.Cut(value, ";")
		issuer = strings.TrimSpace(issuer)
		if fault := noName(issuer); issuer != "" && fault != "" {
			return fmt.Errorf("issuer %s: %s", quote(issuer), fault)
		}
		if i := strings.IndexFunc(issuer, func(r rune) bool { return !hostCharacter(byte(r)) }); i >= 0 {
			return fmt.Errorf(`issuer %s: write the domain of one authority, such as "ca.example", or ";" for none (RFC 8659 section 4.2)`, quote(issuer))
		}
	case "iodef":
		scheme, rest, _ := strings.Cut(value, ":")
		if !slices.Contains([]string{"mailto", "http", "https"}, strings.ToLower(scheme)) || rest == "" {
			return fmt.Errorf(`iodef %s: write a URL, such as "mailto:security@customer.example" (RFC 8659 section 4.4)`, quote(value))
		}
	}
	return nil
}
