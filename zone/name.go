package zone

import (
	"fmt"
	"strings"
)

// Name is an absolute domain name in uncompressed wire form (RFC 1035 section
// 3.1) with A to Z folded to lower case (RFC 4343), so that two names are equal
// when their strings are. Labels are octets: dots and NULs inside are legal.
// The zero value is no name at all; the root is Root.
type Name string

// Root is the root of the DNS tree.
const Root Name = "\x00"

// maxLabels is how many labels a name of maxName octets can have.
const maxLabels = maxNameLength / 2

// ParseName reads presentation form (RFC 1035 section 5.1: \. and \DDD
// escapes), with or without the final dot. The error quotes the input, bounded.
func ParseName(text string) (Name, error) {
	if text == "." {
		return Root, nil
	}
	if text == "" {
		return "", fmt.Errorf("parsing name %s: empty", quoteInput(text))
	}
	wire := make([]byte, 1, len(text)+2)
	start := 0 // of the current label's length octet
	for i := 0; i < len(text); {
		if text[i] == '.' {
			if err := finishLabel(wire, start); err != nil {
				return "", fmt.Errorf("parsing name %s: %w", quoteInput(text), err)
			}
			start = len(wire)
			wire = append(wire, 0)
			i++
			continue
		}
		c, n, err := unescapeByte(text[i:])
		if err != nil {
			return "", fmt.Errorf("parsing name %s: %w", quoteInput(text), err)
		}
		wire = append(wire, toLowerASCII(c))
		i += n
	}
	if start != len(wire)-1 { // no final dot
		if err := finishLabel(wire, start); err != nil {
			return "", fmt.Errorf("parsing name %s: %w", quoteInput(text), err)
		}
		wire = append(wire, 0)
	}
	if len(wire) > maxNameLength {
		return "", fmt.Errorf("parsing name %s: %d octets, a name has at most %d", quoteInput(text), len(wire), maxNameLength)
	}
	return Name(wire), nil
}

// endLabel writes the length octet of the label that began at start.
func finishLabel(wire []byte, start int) error {
	switch n := len(wire) - start - 1; {
	case n == 0:
		return fmt.Errorf("empty label")
	case n > maxLabelLength:
		return fmt.Errorf("label of %d octets, at most %d", n, maxLabelLength)
	default:
		wire[start] = byte(n)
		return nil
	}
}

// octet reads one octet of a label and says how many characters it took.
func unescapeByte(text string) (c byte, n int, err error) {
	if text[0] != '\\' {
		return text[0], 1, nil
	}
	if len(text) < 2 {
		return 0, 0, fmt.Errorf(`\ at the end`)
	}
	if !isDigit(text[1]) {
		return text[1], 2, nil
	}
	if len(text) < 4 || !isDigit(text[2]) || !isDigit(text[3]) {
		return 0, 0, fmt.Errorf(`\ and a digit without two more`)
	}
	v := int(text[1]-'0')*100 + int(text[2]-'0')*10 + int(text[3]-'0')
	if v > 255 {
		return 0, 0, fmt.Errorf(`\%d is no octet`, v)
	}
	return byte(v), 4, nil
}

// ParseHost reads a name that a customer or operator may claim: ParseName, and
// besides only letters, digits, hyphens and underscores, no label that begins or
// ends with a hyphen, no wildcard, at least two labels, IDNs in A-label form. The
// error says what to write instead. The replicated machine asks it too, so its rules stay:
// another one would make nodes of two releases apply a command differently.
func ParseHost(text string) (Name, error) {
	if problem := nonNameProblem(text); problem != "" {
		return "", fmt.Errorf("parsing host name %s: %s", quoteInput(text), problem)
	}
	for i := 0; i < len(text); i++ {
		switch c := text[i]; {
		case c == '*':
			return "", fmt.Errorf("parsing host name %s: a wildcard cannot be claimed, give the name itself", quoteInput(text))
		case !isHostChar(c):
			return "", fmt.Errorf("parsing host name %s: %q is not allowed, only letters, digits, hyphens and underscores are", quoteInput(text), c)
		}
	}
	n, err := ParseName(text)
	if err != nil {
		return "", err
	}
	if n.NumLabels() < 2 {
		return "", fmt.Errorf("parsing host name %s: it needs at least two labels, such as customer.example", quoteInput(text))
	}
	tld := ""
	for rest := n; rest != Root; rest = rest.Parent() {
		l := rest.FirstLabel()
		if l[0] == '-' || l[len(l)-1] == '-' {
			return "", fmt.Errorf("parsing host name %s: a label begins or ends with a hyphen", quoteInput(text))
		}
		tld = l
	}
	if allDigits(tld) {
		return "", fmt.Errorf("parsing host name %s: an address is not a name", quoteInput(text))
	}
	return n, nil
}

// String is the presentation form with the final dot. It ends for any octets, so
// that an error can quote what is no name.
func (n Name) String() string {
	if n == "" {
		return ""
	}
	if n == Root {
		return "."
	}
	var b strings.Builder
	b.Grow(len(n))
	for rest := n; len(rest) > 1; rest = rest.Parent() {
		for _, c := range []byte(rest.FirstLabel()) {
			switch {
			case c != '.' && isHostChar(c) || c == '*' || c == '/': // what every program reads as it is
				b.WriteByte(c)
			case c <= ' ' || c > '~':
				fmt.Fprintf(&b, `\%03d`, c)
			default:
				b.WriteByte('\\')
				b.WriteByte(c)
			}
		}
		b.WriteByte('.')
	}
	return b.String()
}

// Host is the presentation form without the final dot, as the API shows it.
func (n Name) Host() string {
	if n == Root {
		return "."
	}
	return strings.TrimSuffix(n.String(), ".")
}

// HostIn is the name to enter in the DNS settings of a zone: without the zone's own name, which these add. A name that is not in the zone
// stays whole.
func (n Name) RelativeHost(apex Name) string {
	if n == apex {
		return "@"
	}
	return strings.TrimSuffix(n.Host(), "."+apex.Host())
}

// In says whether n is apex or below it.
func (n Name) In(apex Name) bool {
	if apex == "" || len(n) < len(apex) || n[len(n)-len(apex):] != apex {
		return false
	}
	// The tail must begin where a label does: "xa.b" is not in "a.b".
	off := 0
	for off < len(n)-len(apex) {
		off += int(n[off]) + 1
	}
	return off == len(n)-len(apex)
}

// Parent drops the first label; the parent of the root is the root.
func (n Name) Parent() Name {
	if len(n) < 2 {
		return n
	}
	return n[min(1+int(n[0]), len(n)):]
}

// Label is the first label without its length octet; empty for the root.
func (n Name) FirstLabel() string {
	if len(n) < 2 {
		return ""
	}
	return string(n[1:min(1+int(n[0]), len(n))])
}

// Labels counts the labels without the root's.
func (n Name) NumLabels() int {
	count := 0
	for rest := n; len(rest) > 1; rest = rest.Parent() {
		count++
	}
	return count
}

// Child puts labels in front of n, the last argument next to n:
// P.Child("t", "dkim") is t.dkim.P. It fails where a label or the whole is too long.
func (n Name) Child(labels ...string) (Name, error) {
	if n == "" {
		return "", fmt.Errorf("extending a name: there is none")
	}
	size := len(n)
	for _, l := range labels {
		if l == "" || len(l) > maxLabelLength {
			return "", fmt.Errorf("extending %s by %s: a label has 1 to %d octets", n, quoteInput(l), maxLabelLength)
		}
		size += len(l) + 1
	}
	if size > maxNameLength {
		return "", fmt.Errorf("extending %s by %s: %d octets, a name has at most %d", n, quoteInput(strings.Join(labels, ".")), size, maxNameLength)
	}
	var buf [maxNameLength]byte
	wire := buf[:0]
	for _, l := range labels {
		wire = append(wire, byte(len(l)))
		for _, c := range []byte(l) {
			wire = append(wire, toLowerASCII(c))
		}
	}
	return Name(append(wire, n...)), nil
}

// Reverse is a key whose byte order is the canonical order of RFC 4034 section
// 6.1: all names below n have n.Reverse() as a prefix, and follow it directly.
//
// Labels are written from the last to the first, each ended by an octet that
// sorts before all others: 0 and 1 inside a label become 1,1 and 1,2.
func (n Name) SortKey() string {
	var buf [300]byte // most fit
	return string(n.AppendSortKey(buf[:0]))
}

// AppendReverse appends Reverse to a key.
func (n Name) AppendSortKey(key []byte) []byte {
	var starts [maxLabels]uint8
	count := 0
	for off := 0; off+1 < len(n); off += 1 + int(n[off]) {
		starts[count] = uint8(off)
		count++
	}
	for i := count - 1; i >= 0; i-- {
		for _, c := range []byte(n[starts[i]:].FirstLabel()) {
			if c <= 1 {
				key = append(key, 1, c+1)
			} else {
				key = append(key, c)
			}
		}
		key = append(key, 0)
	}
	return key
}

// nameIn reads the uncompressed name at the start of wire, folded to lower
// case; false where there is none.
func readName(wire []byte) (Name, bool) {
	length := nameLength(wire)
	if length == 0 {
		return "", false
	}
	folded := make([]byte, length)
	for i := range folded {
		folded[i] = toLowerASCII(wire[i])
	}
	return Name(folded), true
}

// lower folds one octet (RFC 4343). Length octets are below 64 and stay.
func toLowerASCII(c byte) byte {
	if c >= 'A' && c <= 'Z' {
		return c + 'a' - 'A'
	}
	return c
}

func isDigit(c byte) bool { return c >= '0' && c <= '9' }

// quoteLimit is how much of a bad input an error repeats, in octets.
const maxQuotedLength = 80

// bounded is quote without the quotes, for a remedy that people copy.
func escapeInput(text string) string {
	quoted := quoteInput(text)
	end := strings.LastIndexByte(quoted, '"')
	return quoted[1:end] + quoted[end+1:]
}

// quote is an input as an error shows it: quoted and bounded.
func quoteInput(text string) string {
	if len(text) > maxQuotedLength {
		return fmt.Sprintf("%q…", text[:maxQuotedLength])
	}
	return fmt.Sprintf("%q", text)
}
