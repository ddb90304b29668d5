package zone

import (
	"fmt"
	"net/mail"
	"net/netip"
	"strings"
	"unicode"
	"unicode/utf8"

	"golang.org/x/net/idna"
)

// ParseOwner reads the name of a record in a zone as people write it: "@" for the zone
// itself, a name relative to it, or a whole one. One outside the zone is only taken for a
// whole one if it has its final dot. It refuses what nobody can ask for, and says what to write. An octet that hosts do not have is taken
// where it is escaped (RFC 1035 section 5.1): then it is meant.
func ParseOwner(text string, apex Name) (Name, error) {
	if text == "@" {
		return apex, nil
	}
	text = toASCIIName(strings.TrimSpace(text))
	n, err := parseUserName(text)
	if err != nil {
		return "", err
	}
	if text == "." || hasTrailingDot(text) || n.In(apex) { // www.customer.example in customer.example is a whole name
		if !n.In(apex) {
			return "", fmt.Errorf("%s is outside %s", quoteInput(text), apex)
		}
		return n, nil
	}
	// A mistake that zone files make famous: the zone's name is appended once more.
	for ancestor := apex; ancestor.NumLabels() > 1; ancestor = ancestor.Parent() {
		if n.In(ancestor) {
			return "", fmt.Errorf("%s is relative to %s and would become %s.%s: write it without %s, or the whole name with a final dot",
				quoteInput(text), apex, n.Host(), apex, ancestor.Host())
		}
	}
	return ParseName(text + "." + apex.String())
}

// endsInDot says whether a text ends in a dot that is not escaped.
func hasTrailingDot(text string) bool {
	before := strings.TrimSuffix(text, ".")
	escapes := len(before) - len(strings.TrimRight(before, `\`))
	return before != text && escapes%2 == 0
}

// parseWritten is ParseName for a name that a person wrote: it refuses what they cannot
// have meant.
func parseUserName(text string) (Name, error) {
	// 2.0.0.127 below a block list is a name that is asked for (RFC 5782 section 2.1).
	if problem := nonNameProblem(text); problem != "" && !allDigits(strings.ReplaceAll(text, ".", "")) {
		return "", fmt.Errorf("%s: %s", quoteInput(text), problem)
	}
	for i := 0; i < len(text); {
		c, size, err := unescapeByte(text[i:])
		switch {
		case err != nil:
			return "", fmt.Errorf("parsing name %s: %w", quoteInput(text), err)
		case size > 1 && c != '.' && isHostChar(c):
			return "", fmt.Errorf(`%s: %s is the character %c, which needs no escape: write %c, or * where an export meant that by \052`, quoteInput(text), text[i:i+size], c, c)
		case c == '*' && size == 1 && (i != 0 || len(text) > 1 && text[1] != '.'):
			return "", fmt.Errorf("%s: a * stands for names only as the whole first label (RFC 4592 section 2.1.1): write *.example.net, or \\* for the character", quoteInput(text))
		case size == 1 && !isHostChar(c) && c != '*' && c != '/': // / is in names of RFC 2317
			return "", fmt.Errorf("%s: %q cannot be in a name: leave it out", quoteInput(text), c)
		}
		i += size
	}
	return ParseName(text)
}

// noName says why a text is not a name, where it is something else that people write in
// the place of one, and what to write instead. It is empty for what may be a name.
func nonNameProblem(text string) string {
	text = strings.TrimSuffix(text, ".")
	if _, err := netip.ParseAddr(strings.Trim(text, "[]")); err == nil {
		return "an address is not a name: give a host an A or AAAA record, and write the host's name"
	}
	if i := strings.IndexFunc(text, func(r rune) bool { return r >= utf8.RuneSelf }); i >= 0 {
		return "an internationalised name is written in its A-label form: " + toALabels(text)
	}
	if sep := strings.Index(text, "://"); sep >= 0 {
		return "a URL is not a name: write " + suggestHost(text[sep+3:])
	}
	if sep := strings.LastIndexByte(text, '@'); sep >= 0 && sep < len(text)-1 {
		return "a mail address is not a name: write " + suggestHost(text[sep+1:])
	}
	if host, port, ok := cutLast(text, ':'); ok && host != "" && port != "" && allDigits(port) {
		return "a port is not a part of a name: write " + suggestHost(host)
	}
	// 0/25.2.0.192.in-addr.arpa is a name (RFC 2317), www.example.net/path is not.
	if host, _, ok := strings.Cut(text, "/"); ok && !allDigits(host[strings.LastIndexByte(host, '.')+1:]) {
		return "a path is not a part of a name: write " + suggestHost(host)
	}
	return ""
}

// hostIn is the name in what follows the scheme of a URL, for people to read.
func suggestHost(text string) string {
	text = urlHost(text)
	if _, err := netip.ParseAddr(strings.Trim(text, "[]")); err == nil || text == "" {
		return "the name of a host"
	}
	return strings.Trim(quoteInput(text), `"`)
}

// hostPart is text without the user, port, path and query of a URL.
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

// noLabels is what aLabels gives for a name that has no such form.
const invalidALabels = "xn--…"

// aLabels is an internationalised name in the form that DNS has (RFC 5891 section 4),
// for people to read. It follows the Unicode tables of this binary, so nothing that the
// replicated machine does may depend on it.
func toALabels(text string) string {
	profile := idna.New(idna.MapForLookup(), idna.StrictDomainName(false))
	name, err := profile.ToASCII(text)
	if err != nil || name == "" || strings.Trim(name, "abcdefghijklmnopqrstuvwxyz0123456789-_.*") != "" {
		return invalidALabels
	}
	return name
}

// ReadHost reads the name of a host or domain as people write it. Other than ParseHost, it takes what HostText does.
func ParseHostInput(text string) (Name, error) { return ParseHost(NormalizeHostInput(text)) }

// HostText is the name in what a person typed or pasted: it takes blanks around the name, an international name, a mail
// address and the address of a web page. Nothing that the replicated machine does may depend on it: see aLabels.
func NormalizeHostInput(text string) string {
	text = strings.TrimFunc(text, func(c rune) bool { return unicode.IsSpace(c) || unicode.Is(unicode.Cf, c) })
	if a, err := mail.ParseAddress(text); err == nil { // as mail programs copy it, with a name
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

// ParseMailDomain reads the domain of a mail address. Other than ParseHost, it takes an international name in either
// form, because a mail server asks for what stands in From: (RFC 6532 section 3.2).
func ParseMailDomain(text string) (Name, error) {
	return ParseHost(toASCIIName(text))
}

// inASCII is an international name as DNS has it. Other texts stay.
func toASCIIName(text string) string {
	if !strings.ContainsFunc(text, func(c rune) bool { return c > unicode.MaxASCII }) {
		return text
	}
	if name := toALabels(text); name != invalidALabels {
		return name
	}
	return text
}

// raw is a name with its octets as they are, dots between the labels.
func (n Name) unescapedString() string {
	var b strings.Builder
	for rest := n; len(rest) > 1; rest = rest.Parent() {
		if b.Len() > 0 {
			b.WriteByte('.')
		}
		b.WriteString(rest.FirstLabel())
	}
	return b.String()
}
