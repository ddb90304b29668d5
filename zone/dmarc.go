package zone

import (
	"errors"
	"fmt"
	"strings"

	"authd/mailauth"
)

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
				quoteInput(text), c)
		}
	}
	if err := checkDMARCLength(text); err != nil {
		return err
	}
	// Older receivers do not allow white space in the version tag.
	if _, ok := mailauth.ParseDMARC(text); !ok || !strings.HasPrefix(text, dmarcVersion) {
		return fmt.Errorf("DMARC policy %s: must begin with %s followed by a semicolon", quoteInput(text), dmarcVersion)
	}
	seen := make(map[string]bool)
	for _, tag := range mailauth.DMARCTags(text) {
		name, value := tag.Name, tag.Value
		if name == "" || value == "" {
			return fmt.Errorf("DMARC policy %s: tags must be name=value pairs separated by semicolons",
				quoteInput(text))
		}
		if seen[name] {
			return fmt.Errorf("DMARC policy %s: tag %s appears twice", quoteInput(text), quoteInput(name))
		}
		seen[name] = true
		if err := checkDMARCTag(name, value); err != nil {
			return fmt.Errorf("DMARC policy %s: %s=%s: %w", quoteInput(text), name, escapeInput(value), err)
		}
	}
	if !seen["p"] {
		return fmt.Errorf("DMARC policy %s: add p=none, p=quarantine or p=reject", quoteInput(text))
	}
	return nil
}

// checkDMARCLength returns an error if the policy exceeds [MaxSPFLength]. It is the only check that
// [Render] applies to a policy.
func checkDMARCLength(text string) error {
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
