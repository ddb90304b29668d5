package apply

import (
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"authd/zone/dnsdata"
)

const (
	// MaxSealedKeySize is the maximum size of a sealed private key, in bytes. A 4096-bit RSA key
	// needs 290.
	MaxSealedKeySize = 4096
	// MaxReasonLen is the maximum length, in bytes, of the justification that a client supplies
	// with a change.
	MaxReasonLen = 1000
	// MaxAddressesPerHost is the maximum number of addresses of a name server or link host, so that
	// an answer fits in one datagram.
	MaxAddressesPerHost = 16
	// MaxTenantIDLen leaves room for the rest of a fallback address, and for a UUID with a prefix.
	MaxTenantIDLen = 48

	MaxDisplayTextLen = 255 // in bytes; for tenant names, token notes and cluster IDs
)

// CheckHost rejects n unless it is a host name that [dnsdata.ParseHost] accepts.
func CheckHost(field string, n dnsdata.Name) *Rejection {
	if !n.IsCanonical() {
		return Invalid(field, "%s is not a domain name", Quote(string(n)))
	}
	parsed, err := dnsdata.ParseHost(n.Host())
	if err != nil {
		return Invalid(field, "%v", err)
	}
	if parsed != n {
		return Invalid(field, "%s is not a host name", QuoteName(n))
	}
	return nil
}

// IsPrintableASCII reports whether s consists only of printable ASCII characters.
func IsPrintableASCII(s string) bool {
	return !strings.ContainsFunc(s, func(r rune) bool { return r < ' ' || r > '~' })
}

// HasControlChars reports whether s contains an ASCII control character.
func HasControlChars(s string) bool {
	return strings.ContainsFunc(s, func(r rune) bool { return r < ' ' || r == 0x7f })
}

// CheckDisplayText rejects a human-readable string that is too long or contains control characters.
func CheckDisplayText(field, s string) *Rejection {
	if len(s) > MaxDisplayTextLen || HasControlChars(s) {
		return Invalid(field,
			"%s must be at most %d bytes long and contain no control characters", Quote(s), MaxDisplayTextLen)
	}
	return nil
}

// CheckID rejects id unless it is a valid DNS label of the form [a-z0-9]([a-z0-9-]*[a-z0-9])?.
// Snapshots must pass this check too, so it can never become stricter.
func CheckID(field, id string) *Rejection {
	isWellFormed := strings.Trim(id, "abcdefghijklmnopqrstuvwxyz0123456789-") == "" && strings.Trim(id, "-") == id
	if id == "" || len(id) > 63 || !isWellFormed {
		return Invalid(field,
			"%s must be 1 to 63 characters from a-z, 0-9 and hyphens, and cannot start or end with a hyphen", Quote(id))
	}
	return nil
}

// CheckAddresses validates addresses that will be served in A and AAAA records, and returns a
// sorted copy. Rejections name path as the offending field.
func CheckAddresses(path string, in []netip.Addr) ([]netip.Addr, *Rejection) {
	if len(in) > MaxAddressesPerHost {
		return nil, Invalid(path, "got %d addresses, but at most %d are allowed", len(in), MaxAddressesPerHost)
	}
	for i, a := range in {
		field := IndexedField(path, i)
		switch {
		case !a.IsValid():
			return nil, Invalid(field, "not an IP address")
		case a.Zone() != "" || a.Is4In6():
			return nil, Invalid(field,
				"%s must be a plain IPv4 or IPv6 address, without a zone or IPv4 mapping", Quote(a.String()))
		case a.IsUnspecified() || a.IsMulticast():
			return nil, Invalid(field, "%s is an unspecified or multicast address", a)
		}
	}
	out := slices.Clone(in)
	slices.SortFunc(out, netip.Addr.Compare)
	for i := 1; i < len(out); i++ {
		if out[i] == out[i-1] {
			return nil, Invalid(path, "%s is listed twice", out[i])
		}
	}
	return out, nil
}

// IndexedField returns the API's name for element i of a list field, such as "spf[1]".
func IndexedField(field string, i int) string {
	return field + "[" + strconv.Itoa(i) + "]"
}

// ValidAddresses reports whether list contains no zero addresses.
func ValidAddresses(list []netip.Addr) bool {
	return !slices.ContainsFunc(list, func(a netip.Addr) bool { return !a.IsValid() })
}

// CheckDMARC validates the length and character set of a DMARC policy. Only the API checks its
// syntax, with [dnsdata.CheckDMARCPolicy], so that a later release can change those rules without
// making nodes of two releases apply a command differently.
func CheckDMARC(field, text string) *Rejection {
	if len(text) > dnsdata.MaxSPFLength || !IsPrintableASCII(text) {
		return Invalid(field, "the DMARC policy has %d bytes; it must be printable ASCII of at most %d bytes",
			len(text), dnsdata.MaxSPFLength)
	}
	return nil
}
