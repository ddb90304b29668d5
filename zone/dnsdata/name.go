package dnsdata

import (
	"errors"
	"fmt"
	"iter"
	"net/mail"
	"net/netip"
	"strings"
	"unicode"
	"unicode/utf8"

	"golang.org/x/net/idna"
)

// A Name is an absolute domain name in uncompressed wire format (RFC 1035, section 3.1). ASCII
// letters are in lower case (RFC 4343), so names can be compared with ==. A label may contain any
// byte, including dots and NULs. The zero value means no name and is distinct from [Root].
type Name string

// Root is the root of the DNS tree.
const Root Name = "\x00"

// Limits on names (RFC 1035, section 2.3.4).
const (
	MaxNameLength  = 255               // bytes in wire format
	MaxLabelLength = 63                // bytes
	MaxLabels      = MaxNameLength / 2 // not counting the root
)

// ParseName parses a name in presentation format, including \. and \DDD escapes (RFC 1035, section
// 5.1). The trailing dot is optional. Errors quote the beginning of the input.
func ParseName(text string) (Name, error) {
	if text == "." {
		return Root, nil
	}
	if text == "" {
		return "", fmt.Errorf("parsing name %s: empty", QuoteInput(text))
	}
	wire := make([]byte, 1, len(text)+2)
	start := 0 // offset of the current label's length byte
	for i := 0; i < len(text); {
		if text[i] == '.' {
			if err := finishLabel(wire, start); err != nil {
				return "", fmt.Errorf("parsing name %s: %w", QuoteInput(text), err)
			}
			start = len(wire)
			wire = append(wire, 0)
			i++
			continue
		}
		c, n, err := unescapeByte(text[i:])
		if err != nil {
			return "", fmt.Errorf("parsing name %s: %w", QuoteInput(text), err)
		}
		wire = append(wire, ToLowerASCII(c))
		i += n
	}
	if start != len(wire)-1 { // no trailing dot
		if err := finishLabel(wire, start); err != nil {
			return "", fmt.Errorf("parsing name %s: %w", QuoteInput(text), err)
		}
		wire = append(wire, 0)
	}
	if len(wire) > MaxNameLength {
		return "", fmt.Errorf("parsing name %s: %d bytes exceeds the name limit of %d",
			QuoteInput(text), len(wire), MaxNameLength)
	}
	return Name(wire), nil
}

// finishLabel fills in the length byte at wire[start] for the label that extends to the end
// of wire.
func finishLabel(wire []byte, start int) error {
	switch n := len(wire) - start - 1; {
	case n == 0:
		return fmt.Errorf("empty label")
	case n > MaxLabelLength:
		return fmt.Errorf("label of %d bytes exceeds the limit of %d", n, MaxLabelLength)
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

// ParseHost parses a name that a customer or operator may add as a domain or host. It is like
// [ParseName], but requires at least two labels that consist of letters, digits, hyphens and
// underscores and do not begin or end with a hyphen. Internationalized names must be in A-label
// form. Errors suggest a correction.
//
// The state machine calls ParseHost, so its rules must not change: nodes of two releases would
// otherwise apply a command differently.
func ParseHost(text string) (Name, error) {
	if err := checkLooksLikeName(text); err != nil {
		return "", fmt.Errorf("parsing host name %s: %w", QuoteInput(text), err)
	}
	for i := 0; i < len(text); i++ {
		switch c := text[i]; {
		case c == '*':
			return "", fmt.Errorf("parsing host name %s: wildcards are not allowed: use a specific name",
				QuoteInput(text))
		case !isHostChar(c):
			return "", fmt.Errorf("parsing host name %s: %q is not allowed: "+
				"use only letters, digits, hyphens and underscores", QuoteInput(text), c)
		}
	}
	n, err := ParseName(text)
	if err != nil {
		return "", err
	}
	if n.NumLabels() < 2 {
		return "", fmt.Errorf("parsing host name %s: it needs at least two labels, such as customer.example",
			QuoteInput(text))
	}
	tld := ""
	for rest := range n.Suffixes() {
		l := rest.FirstLabel()
		if l[0] == '-' || l[len(l)-1] == '-' {
			return "", fmt.Errorf("parsing host name %s: a label begins or ends with a hyphen", QuoteInput(text))
		}
		tld = l
	}
	if allDigits(tld) {
		return "", fmt.Errorf("parsing host name %s: expected a host name, not an IP address", QuoteInput(text))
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
			case c != '.' && isHostChar(c), c == '*', c == '/': // safe without escaping in all DNS software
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

// Wildcard returns *.n, or "" if that is too long, in which case no name is below n.
func (n Name) Wildcard() Name {
	wildcard, _ := n.Child("*")
	return wildcard
}

// IsWildcard reports whether the first label of n is an asterisk (RFC 4592, section 2.1.1).
func (n Name) IsWildcard() bool { return strings.HasPrefix(string(n), "\x01*") }

// WithoutWildcard returns NAME if n is *.NAME, and otherwise n.
func (n Name) WithoutWildcard() Name {
	if n.IsWildcard() {
		return n.Parent()
	}
	return n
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
		if l == "" || len(l) > MaxLabelLength {
			return "", fmt.Errorf("extending %s by %s: a label must have 1 to %d bytes",
				n, QuoteInput(l), MaxLabelLength)
		}
		size += len(l) + 1
	}
	if size > MaxNameLength {
		return "", fmt.Errorf("extending %s by %s: %d bytes exceeds the name limit of %d",
			n, QuoteInput(strings.Join(labels, ".")), size, MaxNameLength)
	}
	var buf [MaxNameLength]byte
	wire := buf[:0]
	for _, l := range labels {
		wire = append(wire, byte(len(l)))
		for _, c := range []byte(l) {
			wire = append(wire, ToLowerASCII(c))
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
	var starts [MaxLabels]uint8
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

// ReadName returns the uncompressed name at the start of wire in lower case, and reports whether
// there is a valid one.
func ReadName(wire []byte) (Name, bool) {
	length := NameLength(wire)
	if length == 0 {
		return "", false
	}
	folded := make([]byte, length)
	for i := range folded {
		folded[i] = ToLowerASCII(wire[i])
	}
	return Name(folded), true
}

// IsCanonical reports whether n is well formed and in lower case. It does not allocate.
func (n Name) IsCanonical() bool {
	isUpper := func(r rune) bool { return r >= 'A' && r <= 'Z' } // no length byte is that large
	return n != "" && NameLength(string(n)) == len(n) && !strings.ContainsFunc(string(n), isUpper)
}

// ToLowerASCII converts an ASCII letter to lower case (RFC 4343). Label length bytes are below 64
// and therefore unaffected.
func ToLowerASCII(c byte) byte {
	if c >= 'A' && c <= 'Z' {
		return c + 'a' - 'A'
	}
	return c
}

func isDigit(c byte) bool { return c >= '0' && c <= '9' }

// maxQuotedInputLength is the number of bytes of invalid input that an error message repeats.
const maxQuotedInputLength = 80

// escapeInput is like QuoteInput without the quotation marks, for suggestions that users copy.
func escapeInput(text string) string {
	quoted := QuoteInput(text)
	end := strings.LastIndexByte(quoted, '"')
	return quoted[1:end] + quoted[end+1:]
}

// QuoteInput quotes text for an error message, truncated to maxQuotedInputLength bytes.
func QuoteInput(text string) string {
	if len(text) > maxQuotedInputLength {
		return fmt.Sprintf("%q…", text[:maxQuotedInputLength])
	}
	return fmt.Sprintf("%q", text)
}

// ParseOwner parses the owner name of a record in the zone at apex, as a user writes it: "@" for
// the apex, a relative name, or a full name. A name outside the zone counts as a full name only if
// it has a trailing dot, and is then rejected. Characters that are not valid in host names must be
// escaped (RFC 1035, section 5.1). Errors suggest a correction.
func ParseOwner(text string, apex Name) (Name, error) {
	if text == "@" {
		return apex, nil
	}
	text = toASCIIName(strings.TrimSpace(text))
	n, err := parseNameFromInput(text)
	if err != nil {
		return "", err
	}
	if text == "." || hasTrailingDot(text) || n.In(apex) { // within the zone, a full name needs no trailing dot
		if !n.In(apex) {
			return "", fmt.Errorf("%s is outside %s", QuoteInput(text), apex)
		}
		return n, nil
	}
	// Catch the classic zone file mistake of a full name without its trailing dot, to which the
	// origin would be appended.
	for ancestor := range apex.Suffixes() {
		if ancestor.NumLabels() > 1 && n.In(ancestor) {
			return "", fmt.Errorf("%s is relative to %s and would become %s.%s: "+
				"omit %s, or use the full name with a trailing dot",
				QuoteInput(text), apex, n.Host(), apex, ancestor.Host())
		}
	}
	return ParseName(text + "." + apex.String())
}

// hasTrailingDot reports whether text ends in an unescaped dot.
func hasTrailingDot(text string) bool {
	before := strings.TrimSuffix(text, ".")
	escapes := len(before) - len(strings.TrimRight(before, `\`))
	return before != text && escapes%2 == 0
}

// parseNameFromInput is like [ParseName] for user input. It also rejects text that is almost
// certainly a mistake, such as a URL or a misplaced asterisk.
func parseNameFromInput(text string) (Name, error) {
	// Allow all-numeric names such as 2.0.0.127, which DNS block lists use (RFC 5782, section 2.1).
	if err := checkLooksLikeName(text); err != nil && !allDigits(strings.ReplaceAll(text, ".", "")) {
		return "", fmt.Errorf("%s: %w", QuoteInput(text), err)
	}
	for i := 0; i < len(text); {
		c, size, err := unescapeByte(text[i:])
		switch {
		case err != nil:
			return "", fmt.Errorf("parsing name %s: %w", QuoteInput(text), err)
		case size > 1 && c != '.' && isHostChar(c):
			return "", fmt.Errorf(`%s: %s is the character %c, which needs no escape: `+
				`use %c (\052 in a zone export usually means the wildcard *)`, QuoteInput(text), text[i:i+size], c, c)
		case c == '*' && size == 1 && (i != 0 || (len(text) > 1 && text[1] != '.')):
			return "", fmt.Errorf("%s: a wildcard must be the entire first label (RFC 4592 section 2.1.1): "+
				"use *.example.net, or \\* for a literal asterisk", QuoteInput(text))
		case size == 1 && !isHostChar(c) && c != '*' && c != '/': // RFC 2317 names contain a slash
			return "", fmt.Errorf("%s: %q is not allowed in a name", QuoteInput(text), c)
		}
		i += size
	}
	return ParseName(text)
}

// checkLooksLikeName detects text that users commonly enter in place of a name, such as an IP
// address, URL or mail address, and returns an error that says how to correct it.
func checkLooksLikeName(text string) error {
	text = strings.TrimSuffix(text, ".")
	if _, err := netip.ParseAddr(strings.Trim(text, "[]")); err == nil {
		return errors.New("expected a host name, not an IP address: " +
			"add an A or AAAA record for a host, and use that host's name")
	}
	if i := strings.IndexFunc(text, func(r rune) bool { return r >= utf8.RuneSelf }); i >= 0 {
		return errors.New("an internationalized name must be in Punycode (A-label) form: " + toALabels(text))
	}
	if sep := strings.Index(text, "://"); sep >= 0 {
		return errors.New("expected a host name, not a URL: use " + suggestHost(text[sep+3:]))
	}
	if _, host, _ := strings.CutLast(text, "@"); host != "" {
		return errors.New("expected a host name, not an email address: use " + suggestHost(host))
	}
	if host, port, ok := strings.CutLast(text, ":"); ok && host != "" && port != "" && allDigits(port) {
		return errors.New("a host name cannot include a port: use " + suggestHost(host))
	}
	// 0/25.2.0.192.in-addr.arpa is a name (RFC 2317), but www.example.net/path is not.
	if host, _, ok := strings.Cut(text, "/"); ok && !allDigits(host[strings.LastIndexByte(host, '.')+1:]) {
		return errors.New("a host name cannot include a path: use " + suggestHost(host))
	}
	return nil
}

// suggestHost returns the host name to suggest in an error message, given a URL without its scheme.
func suggestHost(text string) string {
	text = urlHost(text)
	if _, err := netip.ParseAddr(strings.Trim(text, "[]")); err == nil || text == "" {
		return "a host name"
	}
	return strings.Trim(QuoteInput(text), `"`)
}

// urlHost returns the host of a URL without a scheme, by removing its user, port, path and query.
func urlHost(text string) string {
	if sep := strings.IndexAny(text, "/?#"); sep >= 0 {
		text = text[:sep]
	}
	text = text[strings.LastIndexByte(text, '@')+1:]
	if host, port, ok := strings.CutLast(text, ":"); ok && allDigits(port) {
		text = host
	}
	return text
}

func allDigits(text string) bool { return strings.Trim(text, "0123456789") == "" }

// invalidPunycodePlaceholder is the placeholder that toALabels returns for a name that cannot be
// converted.
const invalidPunycodePlaceholder = "xn--…"

// maxUnicodeNameBytes bounds the input of a conversion, which can take quadratic time. A name has at
// most 253 characters, and each takes at most four bytes in UTF-8.
const maxUnicodeNameBytes = 1024

// toALabels converts an internationalized name to its ASCII form (RFC 5891, section 4). The result
// depends on the Unicode tables in this binary, so the behavior of the state machine must not
// depend on it.
func toALabels(text string) string {
	if len(text) > maxUnicodeNameBytes {
		return invalidPunycodePlaceholder
	}
	profile := idna.New(idna.MapForLookup(), idna.StrictDomainName(false))
	name, err := profile.ToASCII(text)
	if err != nil || name == "" || strings.Trim(name, "abcdefghijklmnopqrstuvwxyz0123456789-_.*") != "" {
		return invalidPunycodePlaceholder
	}
	return name
}

// ParseHostInput parses a host or domain name that a user typed or pasted. It applies
// [NormalizeHostInput] and then [ParseHost].
func ParseHostInput(text string) (Name, error) { return ParseHost(NormalizeHostInput(text)) }

// NormalizeHostInput extracts a host name from user input. It trims white space, takes the domain
// of a mail address or URL, and converts an internationalized name to ASCII. The result depends on
// the Unicode tables in this binary, so the state machine must not call it.
func NormalizeHostInput(text string) string {
	text = strings.TrimFunc(text, func(c rune) bool { return unicode.IsSpace(c) || unicode.Is(unicode.Cf, c) })
	if strings.Contains(text, "@") {
		text = strings.TrimRight(text, ",; ") // as copied from a list of recipients
	}
	if a, err := mail.ParseAddress(text); err == nil { // also accepts a display name
		text = a.Address
	} else if _, rest, _ := strings.CutLast(text, "<"); strings.Count(text, "@") == 1 && strings.Contains(rest, "@") {
		text = strings.TrimSuffix(rest, ">") // Mail clients show a name such as "Doe, Jane" without quotes.
	}
	if _, rest, ok := strings.Cut(text, "://"); ok {
		text = rest
	}
	if host := urlHost(text); host != "" {
		text = host
	}
	return toASCIIName(text)
}

// ParseMailDomain parses the domain of a mail address. Unlike [ParseHost], it also accepts
// internationalized names in Unicode, because mail servers pass on the From header as written (RFC
// 6532, section 3.2).
func ParseMailDomain(text string) (Name, error) {
	return ParseHost(toASCIIName(text))
}

// toASCIIName converts an internationalized name to its ASCII form. It returns text unchanged if it
// is already ASCII or cannot be converted.
func toASCIIName(text string) string {
	isASCII := !strings.ContainsFunc(text, func(c rune) bool { return c > unicode.MaxASCII })
	// IDNA would encode each invalid byte as U+FFFD.
	if isASCII || !utf8.ValidString(text) {
		return text
	}
	if name := toALabels(text); name != invalidPunycodePlaceholder {
		return name
	}
	return text
}

// unescapedString returns the labels of n joined by dots, without escaping or a trailing dot.
func (n Name) unescapedString() string {
	var b strings.Builder
	for rest := range n.Suffixes() {
		if b.Len() > 0 {
			b.WriteByte('.')
		}
		b.WriteString(rest.FirstLabel())
	}
	return b.String()
}

// CheckMailDomain returns an error if n contains an underscore, and so cannot be the domain of a
// mail address or the d= tag of a DKIM signature (RFC 5321, section 4.1.2; RFC 6376, section 3.5).
// Records at such names belong to the parent domain: the owner of _domainkey.customer.example could
// sign as customer.example, and would disable the keys of its other mail services.
func CheckMailDomain(n Name) error {
	var underscored Name // the ancestor closest to the root whose first label has an underscore
	for rest := range n.Suffixes() {
		if strings.Contains(rest.FirstLabel(), "_") {
			underscored = rest
		}
	}
	if underscored == "" {
		return nil
	}
	parent := underscored.Parent()
	remedy := "use the domain that sends the mail"
	if parent.NumLabels() > 1 {
		remedy = fmt.Sprintf("add %s instead, in CNAME mode", parent.Host())
	}
	switch label := underscored.FirstLabel(); {
	case label == "_domainkey":
		return fmt.Errorf("%s is not a mail domain: "+
			"it holds the DKIM keys of every service that sends as %s, and those keys would stop working: %s",
			n.Host(), parent.Host(), remedy)
	case label == "_dmarc":
		return fmt.Errorf("%s is not a mail domain: it holds the DMARC policy of %s: %s",
			n.Host(), parent.Host(), remedy)
	case strings.HasPrefix(label, "_"):
		return fmt.Errorf("%s is not a mail domain: "+
			"names that begin with an underscore are for DNS records about %s: %s", n.Host(), parent.Host(), remedy)
	}
	return fmt.Errorf("%s is not a mail domain: "+
		"the domain of an email address cannot contain an underscore (RFC 5321 section 4.1.2): "+
		"use another name, such as %s", n.Host(), strings.ReplaceAll(n.Host(), "_", "-"))
}

// NameLength returns the length of the uncompressed name at the start of b, including the root
// label. It returns 0 if the name is truncated or too long, or contains a compression pointer or a
// reserved label type. The first name in a message cannot be compressed, because a pointer must
// refer to a prior occurrence (RFC 1035, section 4.1.4).
func NameLength[T string | []byte](b T) int {
	for off := 0; off < len(b) && off < MaxNameLength; {
		label := int(b[off])
		if label == 0 {
			return off + 1
		}
		if label > MaxLabelLength {
			return 0
		}
		off += 1 + label
	}
	return 0
}
