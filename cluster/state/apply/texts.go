package apply

import (
	"maps"
	"net/netip"
	"slices"
	"strconv"

	"authd/zone"
)

const (
	// MaxSealed is the size of a sealed key: RSA with 4096 bits needs 290.
	MaxSealedKeySize = 4096
	// MaxReason bounds the reason that somebody gives for a change, in bytes.
	MaxReasonLen = 1000
	// MaxAddresses bounds the addresses of one name server or click host, so that
	// an answer stays within one datagram.
	MaxAddresses      = 16
	MaxLabels         = 32  // labels of a domain or pool
	maxLabelKeyLen    = 63  // bytes
	MaxLabelValueLen  = 255 // bytes
	MaxDisplayTextLen = 255 // bytes of a tenant's name, a token's note, a cluster's id
)

// WellFormed says whether bytes from a command are a name in canonical wire
// form, so that the methods of zone.Name may be called.
func IsCanonicalName(n zone.Name) bool {
	if len(n) == 0 || len(n) > 255 {
		return false
	}
	for i := 0; i < len(n); {
		size := int(n[i])
		if size == 0 {
			return i == len(n)-1
		}
		if size > 63 || i+1+size >= len(n) {
			return false
		}
		for _, c := range []byte(n[i+1 : i+1+size]) {
			if 'A' <= c && c <= 'Z' {
				return false
			}
		}
		i += 1 + size
	}
	return false
}

// CheckHost refuses what zone.ParseHost would refuse as text.
func CheckHost(field string, n zone.Name) *Rejection {
	if !IsCanonicalName(n) {
		return Invalid(field, "%s is not a domain name", Quote(string(n)))
	}
	parsed, err := zone.ParseHost(n.Host())
	if err != nil {
		return Invalid(field, "%v", err)
	}
	if parsed != n {
		return Invalid(field, "%s is not a host name", QuoteName(n))
	}
	return nil
}

// CheckLabels bounds an object's labels.
func CheckLabels(labels map[string]string) *Rejection {
	if len(labels) > MaxLabels {
		return Invalid("labels", "%d labels: at most %d", len(labels), MaxLabels)
	}
	for _, k := range slices.Sorted(maps.Keys(labels)) { // so that every node names the same one
		if k == "" || len(k) > maxLabelKeyLen || !IsPrintableASCII(k) {
			return Invalid("labels", "label name %s: want 1 to %d printable ASCII characters", Quote(k), maxLabelKeyLen)
		}
		if len(labels[k]) > MaxLabelValueLen || HasControlChars(labels[k]) {
			return Invalid("labels", "label %s: the value is longer than %d bytes or holds control characters", Quote(k), MaxLabelValueLen)
		}
	}
	return nil
}

// Printable says whether a text is ASCII without controls.
func IsPrintableASCII(s string) bool {
	for i := range len(s) {
		if s[i] < 0x20 || s[i] > 0x7e {
			return false
		}
	}
	return true
}

func HasControlChars(s string) bool {
	for i := range len(s) {
		if s[i] < 0x20 || s[i] == 0x7f {
			return true
		}
	}
	return false
}

// CheckTitle checks a text that people read.
func CheckDisplayText(field, s string) *Rejection {
	if len(s) > MaxDisplayTextLen || HasControlChars(s) {
		return Invalid(field, "%s: at most %d bytes and no control characters", Quote(s), MaxDisplayTextLen)
	}
	return nil
}

// CheckID refuses ids that do not fit into a DNS label: [a-z0-9]([a-z0-9-]*[a-z0-9])?
func CheckID(field, id string) *Rejection {
	ok := len(id) > 0 && len(id) <= 63 && id[0] != '-' && id[len(id)-1] != '-'
	for i := range len(id) {
		c := id[i]
		ok = ok && ('a' <= c && c <= 'z' || '0' <= c && c <= '9' || c == '-')
	}
	if !ok {
		return Invalid(field, "%s: want 1 to 63 of a-z, 0-9 and hyphens, no hyphen at the ends", Quote(id))
	}
	return nil
}

// CheckAddresses checks a list of addresses that answers are made of and gives
// it in order. path names the list.
func CheckAddresses(path string, in []netip.Addr) ([]netip.Addr, *Rejection) {
	if len(in) > MaxAddresses {
		return nil, Invalid(path, "%d addresses: at most %d", len(in), MaxAddresses)
	}
	for i, a := range in {
		field := IndexedField(path, i)
		switch {
		case !a.IsValid():
			return nil, Invalid(field, "not an address")
		case a.Zone() != "" || a.Is4In6():
			return nil, Invalid(field, "%s: give a plain IPv4 or IPv6 address", Quote(a.String()))
		case a.IsUnspecified() || a.IsMulticast():
			return nil, Invalid(field, "%s cannot be reached by anyone", a)
		}
	}
	out := slices.Clone(in)
	slices.SortFunc(out, netip.Addr.Compare)
	for i := 1; i < len(out); i++ {
		if out[i] == out[i-1] {
			return nil, Invalid(path, "%s is there twice", out[i])
		}
	}
	return out, nil
}

// Element names one element of a list field, as the API does: spf[1].
func IndexedField(field string, i int) string {
	return field + "[" + strconv.Itoa(i) + "]"
}

// SoundAddresses says whether the addresses in a snapshot are ones.
func ValidAddresses(list []netip.Addr) bool {
	return !slices.ContainsFunc(list, func(a netip.Addr) bool { return !a.IsValid() })
}

// CheckDMARC bounds the text of a DMARC policy. The API has asked zone.CheckPolicy whether
// receivers will read it; the machine does not, because a later release may know better.
func CheckDMARC(field, text string) *Rejection {
	if len(text) > zone.MaxSPFLength || !IsPrintableASCII(text) {
		return Invalid(field, "a DMARC policy of %d bytes: at most %d, and printable ASCII", len(text), zone.MaxSPFLength)
	}
	return nil
}
