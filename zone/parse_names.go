package zone

import (
	"errors"
	"fmt"
	"net/mail"
	"net/netip"
	"strings"
	"unicode"
	"unicode/utf8"

	"golang.org/x/net/idna"
)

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
			return "", fmt.Errorf("%s is outside %s", quoteInput(text), apex)
		}
		return n, nil
	}
	// Catch the classic zone file mistake of a full name without its trailing dot, to which the
	// origin would be appended.
	for ancestor := range apex.Suffixes() {
		if ancestor.NumLabels() > 1 && n.In(ancestor) {
			return "", fmt.Errorf("%s is relative to %s and would become %s.%s: "+
				"omit %s, or use the full name with a trailing dot",
				quoteInput(text), apex, n.Host(), apex, ancestor.Host())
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
		return "", fmt.Errorf("%s: %w", quoteInput(text), err)
	}
	for i := 0; i < len(text); {
		c, size, err := unescapeByte(text[i:])
		switch {
		case err != nil:
			return "", fmt.Errorf("parsing name %s: %w", quoteInput(text), err)
		case size > 1 && c != '.' && isHostChar(c):
			return "", fmt.Errorf(`%s: %s is the character %c, which needs no escape: `+
				`use %c (\052 in a zone export usually means the wildcard *)`, quoteInput(text), text[i:i+size], c, c)
		case c == '*' && size == 1 && (i != 0 || len(text) > 1 && text[1] != '.'):
			return "", fmt.Errorf("%s: a wildcard must be the entire first label (RFC 4592 section 2.1.1): "+
				"use *.example.net, or \\* for a literal asterisk", quoteInput(text))
		case size == 1 && !isHostChar(c) && c != '*' && c != '/': // RFC 2317 names contain a slash
			return "", fmt.Errorf("%s: %q is not allowed in a name", quoteInput(text), c)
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
	if sep := strings.LastIndexByte(text, '@'); sep >= 0 && sep < len(text)-1 {
		return errors.New("expected a host name, not an email address: use " + suggestHost(text[sep+1:]))
	}
	if host, port, ok := cutLast(text, ':'); ok && host != "" && port != "" && allDigits(port) {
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
	return strings.Trim(quoteInput(text), `"`)
}

// urlHost returns the host of a URL without a scheme, by removing its user, port, path and query.
func urlHost(text string) string {
	if sep := strings.IndexAny(text, "/?#"); sep >= 0 {
		text = text[:sep]
	}
	text = text[strings.LastIndexByte(text, '@')+1:]
	if host, port, ok := cutLast(text, ':'); ok && allDigits(port) {
		text = host
	}
	return text
}

func cutLast(text string, sep byte) (before, after string, ok bool) {
	i := strings.LastIndexByte(text, sep)
	if i < 0 {
		return text, "", false
	}
	return text[:i], text[i+1:], true
}

func allDigits(text string) bool { return strings.Trim(text, "0123456789") == "" }

// invalidPunycodePlaceholder is the placeholder that toALabels returns for a name that cannot be
// converted.
const invalidPunycodePlaceholder = "xn--…"

// toALabels converts an internationalized name to its ASCII form (RFC 5891, section 4). The result
// depends on the Unicode tables in this binary, so the behavior of the state machine must not
// depend on it.
func toALabels(text string) string {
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
	if a, err := mail.ParseAddress(text); err == nil { // also accepts a display name, as copied from a mail client
		text = a.Address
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
