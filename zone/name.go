package zone

import (
	"fmt"
	"iter"
	"strings"
)

// A Name is an absolute domain name in uncompressed wire format (RFC 1035, section 3.1). ASCII
// letters are in lower case (RFC 4343), so names can be compared with ==. A label may contain any
// byte, including dots and NULs. The zero value means no name and is distinct from [Root].
type Name string

// Root is the root of the DNS tree.
const Root Name = "\x00"

// maxLabels is the largest number of labels in a name, not counting the root.
const maxLabels = maxNameLength / 2

// ParseName parses a name in presentation format, including \. and \DDD escapes (RFC 1035, section
// 5.1). The trailing dot is optional. Errors quote the beginning of the input.
func ParseName(text string) (Name, error) {
	if text == "." {
		return Root, nil
	}
	if text == "" {
		return "", fmt.Errorf("parsing name %s: empty", quoteInput(text))
	}
	wire := make([]byte, 1, len(text)+2)
	start := 0 // offset of the current label's length byte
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
	if start != len(wire)-1 { // no trailing dot
		if err := finishLabel(wire, start); err != nil {
			return "", fmt.Errorf("parsing name %s: %w", quoteInput(text), err)
		}
		wire = append(wire, 0)
	}
	if len(wire) > maxNameLength {
		return "", fmt.Errorf("parsing name %s: %d bytes exceeds the name limit of %d",
			quoteInput(text), len(wire), maxNameLength)
	}
	return Name(wire), nil
}

// finishLabel fills in the length byte at wire[start] for the label that extends to the end
// of wire.
func finishLabel(wire []byte, start int) error {
	switch n := len(wire) - start - 1; {
	case n == 0:
		return fmt.Errorf("empty label")
	case n > maxLabelLength:
		return fmt.Errorf("label of %d bytes exceeds the limit of %d", n, maxLabelLength)
	default:
		wire[start] = byte(n)
		return nil
	}
}

// unescapeByte decodes the first byte of text, which may be escaped, and returns it with the number
// of characters consumed.
func unescapeByte(text string) (c byte, n int, err error) {
	if text[0] != '\\' {
		return text[0], 1, nil
	}
	if len(text) < 2 {
		return 0, 0, fmt.Errorf(`trailing backslash`)
	}
	if !isDigit(text[1]) {
		return text[1], 2, nil
	}
	if len(text) < 4 || !isDigit(text[2]) || !isDigit(text[3]) {
		return 0, 0, fmt.Errorf(`a \DDD escape needs three digits`)
	}
	v := int(text[1]-'0')*100 + int(text[2]-'0')*10 + int(text[3]-'0')
	if v > 255 {
		return 0, 0, fmt.Errorf(`escape \%d is greater than 255`, v)
	}
	return byte(v), 4, nil
}

// ParseHost parses a name that a customer or operator may claim. It is like [ParseName], but
// requires at least two labels that consist of letters, digits, hyphens and underscores and do not
// begin or end with a hyphen. Internationalized names must be in A-label form. Errors suggest a
// correction.
//
// The state machine calls ParseHost, so its rules must not change: nodes of two releases would
// otherwise apply a command differently.
func ParseHost(text string) (Name, error) {
	if err := checkLooksLikeName(text); err != nil {
		return "", fmt.Errorf("parsing host name %s: %w", quoteInput(text), err)
	}
	for i := 0; i < len(text); i++ {
		switch c := text[i]; {
		case c == '*':
			return "", fmt.Errorf("parsing host name %s: wildcards are not allowed: use a specific name",
				quoteInput(text))
		case !isHostChar(c):
			return "", fmt.Errorf("parsing host name %s: %q is not allowed: "+
				"use only letters, digits, hyphens and underscores", quoteInput(text), c)
		}
	}
	n, err := ParseName(text)
	if err != nil {
		return "", err
	}
	if n.NumLabels() < 2 {
		return "", fmt.Errorf("parsing host name %s: it needs at least two labels, such as customer.example",
			quoteInput(text))
	}
	tld := ""
	for rest := range n.Suffixes() {
		l := rest.FirstLabel()
		if l[0] == '-' || l[len(l)-1] == '-' {
			return "", fmt.Errorf("parsing host name %s: a label begins or ends with a hyphen", quoteInput(text))
		}
		tld = l
	}
	if allDigits(tld) {
		return "", fmt.Errorf("parsing host name %s: expected a host name, not an IP address", quoteInput(text))
	}
	return n, nil
}

// String returns n in presentation format with a trailing dot. It accepts malformed names, so that
// errors can quote them.
func (n Name) String() string {
	if n == "" {
		return ""
	}
	if n == Root {
		return "."
	}
	var b strings.Builder
	b.Grow(len(n))
	for rest := range n.Suffixes() {
		for _, c := range []byte(rest.FirstLabel()) {
			switch {
			case c != '.' && isHostChar(c) || c == '*' || c == '/': // safe without escaping in all DNS software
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

// Host returns n in presentation format without the trailing dot, as the API shows it.
func (n Name) Host() string {
	if n == Root {
		return "."
	}
	return strings.TrimSuffix(n.String(), ".")
}

// RelativeHost returns n as a user enters it in the control panel for the zone at apex: without the
// zone's name, or "@" for the apex itself. A name outside the zone is returned in full.
func (n Name) RelativeHost(apex Name) string {
	if n == apex {
		return "@"
	}
	return strings.TrimSuffix(n.Host(), "."+apex.Host())
}

// In reports whether n is equal to or below apex.
func (n Name) In(apex Name) bool {
	if apex == "" || len(n) < len(apex) || n[len(n)-len(apex):] != apex {
		return false
	}
	// The suffix must begin at a label boundary: "xa.b" is not in "a.b".
	off := 0
	for off < len(n)-len(apex) {
		off += int(n[off]) + 1
	}
	return off == len(n)-len(apex)
}

// Suffixes returns an iterator over n and its ancestors, from the longest to the shortest. It omits
// the root, and ends for every n, even an empty or malformed one.
func (n Name) Suffixes() iter.Seq[Name] {
	return func(yield func(Name) bool) {
		for suffix := n; len(suffix) > len(Root); suffix = suffix.Parent() {
			if !yield(suffix) {
				return
			}
		}
	}
}

// SuffixesBelow is like [Name.Suffixes], but stops before apex. It yields nothing unless n is below
// apex.
func (n Name) SuffixesBelow(apex Name) iter.Seq[Name] {
	return func(yield func(Name) bool) {
		if !n.In(apex) {
			return
		}
		for suffix := range n.Suffixes() {
			if suffix == apex || !yield(suffix) {
				return
			}
		}
	}
}

// Suffix returns the last numLabels labels of n, or n if it has no more than that.
func (n Name) Suffix(numLabels int) Name {
	for range n.NumLabels() - numLabels {
		n = n.Parent()
	}
	return n
}

// Parent returns n without its first label. The root and the zero Name are their own parents, so
// use [Name.Suffixes] to visit all ancestors.
func (n Name) Parent() Name {
	if len(n) < 2 {
		return n
	}
	return n[min(1+int(n[0]), len(n)):]
}

// FirstLabel returns the leftmost label of n without its length byte, or "" for the root.
func (n Name) FirstLabel() string {
	if len(n) < 2 {
		return ""
	}
	return string(n[1:min(1+int(n[0]), len(n))])
}

// NumLabels returns the number of labels in n, not counting the root.
func (n Name) NumLabels() int {
	count := 0
	for range n.Suffixes() {
		count++
	}
	return count
}

// Child returns n with labels prepended in the order given: the child ("a", "dkim") of example.com
// is a.dkim.example.com. It returns an error if a label is empty or too long, or if the result is
// too long.
func (n Name) Child(labels ...string) (Name, error) {
	if n == "" {
		return "", fmt.Errorf("extending a name: name is empty")
	}
	size := len(n)
	for _, l := range labels {
		if l == "" || len(l) > maxLabelLength {
			return "", fmt.Errorf("extending %s by %s: a label must have 1 to %d bytes",
				n, quoteInput(l), maxLabelLength)
		}
		size += len(l) + 1
	}
	if size > maxNameLength {
		return "", fmt.Errorf("extending %s by %s: %d bytes exceeds the name limit of %d",
			n, quoteInput(strings.Join(labels, ".")), size, maxNameLength)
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

// SortKey returns a key whose byte order is the canonical name order of RFC 4034, section 6.1. The
// keys of all names below n, and no others, have n's key as a prefix.
//
// The key holds the labels from right to left, each followed by a zero byte. The bytes 0 and 1
// within a label are escaped as 1,1 and 1,2.
func (n Name) SortKey() string {
	var buf [300]byte // large enough for most keys
	return string(n.AppendSortKey(buf[:0]))
}

// AppendSortKey appends the result of [Name.SortKey] to key.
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

// readName returns the uncompressed name at the start of wire in lower case, and reports whether
// there is a valid one.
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

// isCanonical reports whether n is well formed and in lower case.
func (n Name) isCanonical() bool {
	folded, ok := readName([]byte(n))
	return ok && folded == n
}

// toLowerASCII converts an ASCII letter to lower case (RFC 4343). Label length bytes are below 64
// and therefore unaffected.
func toLowerASCII(c byte) byte {
	if c >= 'A' && c <= 'Z' {
		return c + 'a' - 'A'
	}
	return c
}

func isDigit(c byte) bool { return c >= '0' && c <= '9' }

// maxQuotedInputLength is the number of bytes of invalid input that an error message repeats.
const maxQuotedInputLength = 80

// escapeInput is like quoteInput without the quotation marks, for suggestions that users copy.
func escapeInput(text string) string {
	quoted := quoteInput(text)
	end := strings.LastIndexByte(quoted, '"')
	return quoted[1:end] + quoted[end+1:]
}

// quoteInput quotes text for an error message, truncated to maxQuotedInputLength bytes.
func quoteInput(text string) string {
	if len(text) > maxQuotedInputLength {
		return fmt.Sprintf("%q…", text[:maxQuotedInputLength])
	}
	return fmt.Sprintf("%q", text)
}
