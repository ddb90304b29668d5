package dnsdata

import (
	"encoding/asn1"
	"errors"
	"fmt"
	"net/netip"
	"strconv"
	"strings"

	"authd/internal/mailauth"
)

// MaxSPFLength is the maximum length in bytes of the SPF text in one record. It keeps the reply
// within 512 bytes (RFC 7208, section 3.4).
const MaxSPFLength = 450

// MaxSPFLookups is the number of DNS lookups that an SPF record may require (RFC 7208, section
// 4.6.4). In a pool's record, only include mechanisms count toward it.
const MaxSPFLookups = 10

// Labels below which receivers look for a domain's DMARC policy and its DKIM keys.
const (
	LabelDMARC     = "_dmarc"
	LabelDomainKey = "_domainkey"
)

// checkMailTXT returns an error if text is meant as a DMARC, DKIM or SPF record at owner, but mail
// receivers could not use it.
func checkMailTXT(owner Name, text string) error {
	if owner.FirstLabel() == LabelDMARC {
		return CheckDMARCPolicy(text)
	}
	if strings.Contains(string(owner), "\x0a"+LabelDomainKey) {
		return checkDKIMRecord(text)
	}
	// Also recognize an SPF record that begins with stray quotes or white space.
	trimmed := strings.TrimLeft(text, " \t\r\n\\\"'“”„‘’\ufeff\u00a0")
	switch {
	case !IsSPF(trimmed):
		return nil
	case trimmed != text:
		return fmt.Errorf("receivers ignore an SPF record that does not begin with %s: "+
			"delete the characters before it", spfVersion)
	}
	return checkSPFRecord(text, true)
}

const spfVersion = "v=spf1"

// IsSPF reports whether receivers treat text as an SPF record (RFC 7208, section 4.5).
func IsSPF(text string) bool {
	version, _, _ := strings.Cut(text, " ")
	return strings.EqualFold(version, spfVersion)
}

// CheckSPFSyntax returns an error if a syntax error makes receivers reject text, for which [IsSPF]
// must be true (RFC 7208, sections 4.6 and 12).
func CheckSPFSyntax(text string) error { return checkSPFRecord(text, false) }

// checkSPFRecord implements [CheckSPFSyntax]. If strict is set, it also rejects terms that have no
// effect, and more lookups than receivers allow.
func checkSPFRecord(text string, strict bool) error {
	for _, c := range text {
		if c < ' ' || c > '~' {
			return fmt.Errorf("SPF record: invalid character %q: only printable ASCII is allowed", c)
		}
	}
	terms := strings.Fields(text)[1:]
	lookups, seen := 0, make(map[string]bool)
	for _, term := range terms {
		needsLookup, err := analyzeSPFTerm(term)
		if name := strings.ToLower(spfModifierName(term)); name == "redirect" || name == "exp" {
			if seen[name] {
				err = errors.New(name + "= appears twice")
			}
			seen[name] = true
		} else if name != "" && !strict {
			err = checkSPFMacros(term) // receivers ignore unknown modifiers
		}
		if err != nil {
			return fmt.Errorf("SPF term %s: %w", QuoteInput(term), err)
		}
		if needsLookup {
			lookups++
		}
	}
	if strict && lookups > MaxSPFLookups {
		return fmt.Errorf("SPF record: %d DNS lookups exceed the limit of %d (RFC 7208 section 4.6.4): "+
			"list addresses with ip4: and ip6: instead", lookups, MaxSPFLookups)
	}
	return nil
}

// spfModifierName returns the name of an SPF modifier, or "" if term is not a modifier.
func spfModifierName(term string) string {
	name, _, ok := strings.Cut(term, "=")
	if !ok || name == "" || strings.Trim(strings.ToLower(name), "abcdefghijklmnopqrstuvwxyz0123456789-_.") != "" {
		return ""
	}
	return name
}

// analyzeSPFTerm reports whether an SPF term requires a DNS lookup, and returns an error if it is
// invalid.
func analyzeSPFTerm(term string) (needsLookup bool, err error) {
	if name := spfModifierName(term); name != "" {
		value := term[len(name)+1:]
		switch name = strings.ToLower(name); name {
		case "redirect":
			return true, checkSPFDomain(value)
		case "exp":
			return false, checkSPFDomain(value)
		case "v":
			return false, errors.New("duplicate version tag: delete it")
		case "ip4", "ip6", "include", "a", "mx", "exists", "ptr", "all":
			return false, errors.New("a mechanism takes a colon, not an equals sign: use " + name + ":" +
				escapeInput(value))
		}
		return false, checkSPFMacros(value)
	}
	bare := strings.TrimLeft(term, "+-~?")
	if len(term)-len(bare) > 1 {
		return false, errors.New("only one qualifier (+ - ~ ?) is allowed")
	}
	name, value := bare, ""
	if i := strings.IndexAny(bare, ":/"); i >= 0 {
		name, value = bare[:i], bare[i:]
	}
	argument, hasArgument := strings.CutPrefix(value, ":")
	switch name = strings.ToLower(name); name {
	case "all":
		if value != "" {
			return false, errors.New("the all mechanism takes no value")
		}
		return false, nil
	case "ip4", "ip6":
		return false, checkSPFAddress(name, argument)
	case "include", "exists":
		if !hasArgument {
			return true, errors.New("a domain is required, such as " + name + ":other.example")
		}
		return true, checkSPFDomain(argument)
	case "a", "mx", "ptr":
		domain, err := cutSPFPrefixLengths(value, name)
		if err == nil && hasArgument {
			err = checkSPFDomain(strings.TrimPrefix(domain, ":"))
		}
		return true, err
	}
	return false, errors.New("unknown mechanism, which makes receivers reject the whole record: " +
		suggestSPFTerm(bare))
}

// suggestSPFTerm returns advice for an unknown SPF term, which is often a bare address or name.
func suggestSPFTerm(term string) string {
	address, _, _ := strings.Cut(term, "/")
	if a, err := netip.ParseAddr(address); err == nil {
		if a.Is4() {
			return "use ip4:" + escapeInput(term)
		}
		return "use ip6:" + escapeInput(term)
	}
	if strings.Contains(term, ".") && checkLooksLikeName(term) == nil {
		return "use include:" + escapeInput(term) + " or a:" + escapeInput(term)
	}
	return "use ip4:, ip6:, include:, a, mx or all"
}

func checkSPFAddress(family, text string) error {
	address, prefix, hasPrefix := strings.Cut(text, "/")
	a, err := netip.ParseAddr(address)
	switch {
	case err != nil || a.Zone() != "":
		return errors.New("an IP address is required, such as ip4:192.0.2.0/24")
	case a.Is4() != (family == "ip4"):
		return errors.New("wrong address family: " + suggestSPFTerm(text))
	case hasPrefix && !IsValidPrefixLength(prefix, a.BitLen()):
		return fmt.Errorf("the prefix length must be from 0 to %d", a.BitLen())
	}
	return nil
}

// IsValidPrefixLength reports whether text is a decimal number from 0 to limit, without a sign or
// leading zeros.
func IsValidPrefixLength(text string, limit int) bool {
	n, err := strconv.Atoi(text)
	return err == nil && n >= 0 && n <= limit && strconv.Itoa(n) == text
}

// cutSPFPrefixLengths removes the CIDR lengths from the value of an a or mx mechanism (RFC 7208,
// section 5.3), and returns an error if they are invalid.
func cutSPFPrefixLengths(value, name string) (domain string, err error) {
	const advice = "prefix lengths must have the form /24, //64 or /24//64"
	domain, length, ok := strings.CutLast(value, "//")
	if ok && (name == "ptr" || !IsValidPrefixLength(length, 128)) {
		return value, errors.New(advice)
	}
	// A slash inside a macro is a delimiter, not the start of a prefix length.
	if i := strings.LastIndexByte(domain, '/'); i > strings.LastIndexByte(domain, '}') {
		if name == "ptr" || !IsValidPrefixLength(domain[i+1:], 32) {
			return domain, errors.New(advice)
		}
		domain = domain[:i]
	}
	return domain, nil
}

// checkSPFDomain returns an error if text is not valid as the domain of an SPF term (RFC 7208,
// section 7.1).
func checkSPFDomain(text string) error {
	if text == "" {
		return errors.New("a domain is required, with no space before it")
	}
	if err := checkSPFMacros(text); err != nil {
		return err
	}
	if strings.HasSuffix(text, "}") {
		return nil
	}
	if err := checkLooksLikeName(text); err != nil && !strings.Contains(text, "%") {
		return err
	}
	name := strings.TrimSuffix(text, ".")
	tld := name[strings.LastIndexByte(name, '.')+1:]
	isLabel := strings.Trim(strings.ToLower(tld), "abcdefghijklmnopqrstuvwxyz0123456789-") == ""
	if tld == name || allDigits(tld) || !isLabel || strings.Trim(tld, "-") != tld {
		return errors.New("a fully qualified domain is required, such as other.example")
	}
	return nil
}

// checkSPFMacros returns an error if text has an invalid SPF macro (RFC 7208, section 7.1).
func checkSPFMacros(text string) error {
	const advice = "a % begins a macro, such as %{d}: use %% for a literal percent sign"
	for i := 0; i < len(text); i++ {
		if text[i] != '%' {
			continue
		}
		i++
		if i == len(text) {
			return errors.New(advice)
		}
		if strings.IndexByte("%_-", text[i]) >= 0 {
			continue
		}
		end := strings.IndexByte(text[i:], '}')
		if text[i] != '{' || end < 2 || !isValidSPFMacro(text[i+1:i+end]) {
			return errors.New(advice)
		}
		i += end
	}
	return nil
}

// isValidSPFMacro reports whether text, found between the braces of a macro, is a macro letter
// followed by optional digits, an optional r and optional delimiters.
func isValidSPFMacro(text string) bool {
	if strings.IndexByte("slodiphcrtv", ToLowerASCII(text[0])) < 0 {
		return false
	}
	rest := strings.TrimLeft(text[1:], "0123456789")
	if rest != "" && ToLowerASCII(rest[0]) == 'r' {
		rest = rest[1:]
	}
	return strings.Trim(rest, ".-+,/_=") == ""
}

// checkDKIMRecord returns an error if text is a third-party DKIM record whose key is truncated or
// damaged. Some control panels keep only the first 255 bytes of a TXT value, which makes all of
// that sender's mail fail verification. It does not assess the strength of the key.
func checkDKIMRecord(text string) error {
	if _, hasKey := mailauth.DKIMKeyTag(text); !hasKey && !strings.HasPrefix(text, "v=DKIM1") {
		return nil // not a key record; possibly a policy
	}
	r, err := mailauth.ParseDKIM(text)
	if err != nil {
		return fmt.Errorf("the DKIM record is truncated or damaged (%s): copy the whole record",
			escapeInput(err.Error()))
	}
	isDamaged := r.KeyType == "ed25519" && len(r.Key) != 32
	if r.KeyType == "rsa" {
		rest, err := asn1.Unmarshal(r.Key, new(asn1.RawValue))
		isDamaged = err != nil || len(rest) > 0
	}
	if isDamaged && len(r.Key) > 0 {
		return errors.New("the DKIM key in p= is truncated or damaged: copy the whole record")
	}
	return nil
}

// dmarcVersion is the prefix of every DMARC record. Receivers discard records that lack it (RFC
// 7489, section 6.6.3).
const dmarcVersion = "v=DMARC1"

// CheckDMARCPolicy returns an error if receivers would discard or misread the DMARC policy in text
// (RFC 9989, section 4.7; formerly RFC 7489, section 6.3). It always rejects the psd tag, which
// would change how receivers determine the organizational domain.
//
// Like [CheckRecord], it is for the API only, so later releases may make it stricter.
func CheckDMARCPolicy(text string) error {
	for _, c := range text {
		if c < ' ' || c > '~' {
			return fmt.Errorf("DMARC policy %s: invalid character %q: only printable ASCII is allowed",
				QuoteInput(text), c)
		}
	}
	if err := CheckDMARCLength(text); err != nil {
		return err
	}
	// Older receivers do not allow white space in the version tag.
	if _, ok := mailauth.ParseDMARC(text); !ok || !strings.HasPrefix(text, dmarcVersion) {
		return fmt.Errorf("DMARC policy %s: must begin with %s followed by a semicolon", QuoteInput(text), dmarcVersion)
	}
	seen := make(map[string]bool)
	for _, tag := range mailauth.DMARCTags(text) {
		name, value := tag.Name, tag.Value
		if name == "" || value == "" {
			return fmt.Errorf("DMARC policy %s: tags must be name=value pairs separated by semicolons",
				QuoteInput(text))
		}
		if seen[name] {
			return fmt.Errorf("DMARC policy %s: tag %s appears twice", QuoteInput(text), QuoteInput(name))
		}
		seen[name] = true
		if err := checkDMARCTag(name, value); err != nil {
			return fmt.Errorf("DMARC policy %s: %s=%s: %w", QuoteInput(text), name, escapeInput(value), err)
		}
	}
	if !seen["p"] {
		return fmt.Errorf("DMARC policy %s: add p=none, p=quarantine or p=reject", QuoteInput(text))
	}
	return nil
}

// CheckDMARCLength returns an error if the policy exceeds [MaxSPFLength]. It is the only check that
// [authd/zone.Render] applies to a policy.
func CheckDMARCLength(text string) error {
	if len(text) > MaxSPFLength {
		return fmt.Errorf("DMARC policy of %d bytes exceeds the limit of %d", len(text), MaxSPFLength)
	}
	return nil
}

// checkDMARCTag returns an error if the value of a DMARC tag is invalid. It accepts unknown tags,
// because receivers ignore them.
func checkDMARCTag(name, value string) error {
	if name != "rua" && name != "ruf" && strings.Contains(value, "=") {
		return errors.New("a semicolon is missing before the next tag")
	}
	switch name {
	case "rua", "ruf":
		for uri := range strings.SplitSeq(value, ",") {
			if err := checkReportURI(strings.TrimSpace(uri)); err != nil {
				return err
			}
		}
	case "psd":
		return errors.New("this tag is only for public suffix domains: omit it")
	}
	return mailauth.CheckDMARCTag(mailauth.Tag{Name: name, Value: value})
}

// checkReportURI returns an error if uri is not valid in a rua or ruf tag.
func checkReportURI(uri string) error {
	scheme, rest, ok := strings.Cut(uri, ":")
	switch {
	case strings.ContainsAny(uri, " \t"):
		return errors.New("addresses must be separated by commas and cannot contain spaces")
	case ok && strings.EqualFold(scheme, "https") && strings.HasPrefix(rest, "//"):
		return nil
	case !ok && strings.Contains(uri, "@"):
		return errors.New("the address needs a mailto: prefix: use mailto:" + escapeInput(uri))
	case !strings.EqualFold(scheme, "mailto"):
		return errors.New("must be a report address, such as mailto:dmarc@customer.example")
	}
	address, _, _ := strings.Cut(rest, "?")
	address, size, hasSize := strings.Cut(address, "!") // maximum report size (RFC 7489, section 6.2)
	local, host, _ := strings.Cut(address, "@")
	if _, err := ParseHost(host); local == "" || err != nil {
		return errors.New("mailto: must be followed by a complete address, such as mailto:dmarc@customer.example")
	}
	digits := strings.TrimRight(strings.ToLower(size), "kmgt")
	isValidSize := digits != "" && allDigits(digits) && len(size)-len(digits) <= 1
	if hasSize && !isValidSize {
		return errors.New("the size limit after ! must be a number with an optional unit k, m, g or t, such as !10m")
	}
	return nil
}
