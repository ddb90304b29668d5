package platform

import (
	"net/netip"
	"slices"
	"strings"

	"authd/cluster/state/apply"
	"authd/zone"
)

// checkSPF validates SPF mechanisms and returns them in canonical form. It allows ip4, ip6 and
// include. Other mechanisms would use up the receiver's ten lookups (RFC 7208, section 4.6.4).
func checkSPF(in []string) ([]string, *apply.Rejection) {
	if len(in) > MaxSPFMechanisms {
		return nil, apply.Invalid("spf", "got %d mechanisms, but at most %d are allowed", len(in), MaxSPFMechanisms)
	}
	out := make([]string, 0, len(in))
	for i, mechanism := range in {
		canonical, r := checkSPFMechanism(apply.IndexedFieldName("spf", i), mechanism)
		if r != nil {
			return nil, r
		}
		if slices.Contains(out, canonical) {
			return nil, apply.Invalid(apply.IndexedFieldName("spf", i), "%s is listed twice", apply.Quote(mechanism))
		}
		out = append(out, canonical)
	}
	return out, nil
}

// checkSPFMechanism validates one SPF mechanism and returns it in canonical form.
func checkSPFMechanism(field, mechanism string) (string, *apply.Rejection) {
	kind, text, _ := strings.Cut(mechanism, ":")
	if kind == "include" {
		n, err := zone.ParseHost(text)
		if err != nil {
			return "", apply.Invalid(field, "%v", err)
		}
		return "include:" + n.Host(), nil
	}
	prefix, err := parsePrefix(text)
	switch {
	case kind != "ip4" && kind != "ip6":
		return "", apply.Invalid(field, "%s is not supported, because it costs receivers extra DNS lookups: use ip4:ADDRESS[/LENGTH], ip6:ADDRESS[/LENGTH] or include:NAME", apply.Quote(mechanism))
	case err != nil || prefix.Addr().Is4() != (kind == "ip4"):
		return "", apply.Invalid(field, "%s does not contain a valid address or prefix of its IP version", apply.Quote(mechanism))
	case prefix != prefix.Masked():
		return "", apply.Invalid(field, "%s: host bits are set: did you mean %s?", apply.Quote(mechanism), prefix.Masked())
	case prefix.Bits() == 0:
		return "", apply.Invalid(field, "%s would authorize every address on the Internet to send mail", apply.Quote(mechanism))
	case prefix.IsSingleIP():
		return kind + ":" + prefix.Addr().String(), nil
	}
	return kind + ":" + prefix.String(), nil
}

func parsePrefix(text string) (netip.Prefix, error) {
	if strings.Contains(text, "/") {
		return netip.ParsePrefix(text)
	}
	a, err := netip.ParseAddr(text)
	if err != nil {
		return netip.Prefix{}, err
	}
	if a.Zone() != "" || a.Is4In6() {
		return netip.Prefix{}, apply.ErrCorrupt
	}
	return netip.PrefixFrom(a, a.BitLen()), nil
}

func checkMX(in []zone.MX) ([]zone.MX, *apply.Rejection) {
	if len(in) > maxMXHosts {
		return nil, apply.Invalid("mx", "got %d hosts, but at most %d are allowed", len(in), maxMXHosts)
	}
	for i, mx := range in {
		if mx.Host == zone.Root {
			if len(in) > 1 || mx.Preference != 0 {
				return nil, apply.Invalid(apply.IndexedFieldName("mx", i), "a null MX must be written as \"0 .\" and be the only MX record (RFC 7505 section 3)")
			}
			continue
		}
		if r := apply.CheckHost(apply.IndexedFieldName("mx", i), mx.Host); r != nil {
			return nil, r
		}
		for _, earlier := range in[:i] {
			if earlier.Host == mx.Host {
				return nil, apply.Invalid(apply.IndexedFieldName("mx", i), "%s is listed twice", apply.QuoteName(mx.Host))
			}
		}
	}
	out := slices.Clone(in)
	slices.SortFunc(out, func(a, b zone.MX) int {
		if a.Preference != b.Preference {
			return int(a.Preference) - int(b.Preference)
		}
		return strings.Compare(string(a.Host), string(b.Host))
	})
	return out, nil
}

// checkCAAIssuers validates the CAs of a pool and returns them sorted.
func checkCAAIssuers(s PoolSpec) ([]string, *apply.Rejection) {
	if len(s.CAA) > 0 && s.TrackingCNAME != "" {
		return nil, apply.Invalid("caa", "CAA records cannot coexist with a tracking CNAME (RFC 1034 section 3.6.2): publish them at %s, and leave caa empty", apply.QuoteName(s.TrackingCNAME))
	}
	if len(s.CAA) > maxCAAIssuers {
		return nil, apply.Invalid("caa", "got %d CAs, but at most %d are allowed", len(s.CAA), maxCAAIssuers)
	}
	out := slices.Clone(s.CAA)
	slices.Sort(out)
	for i, ca := range out {
		if ca == "" || len(ca) > maxCAAIssuerLen || !apply.IsPrintableASCII(ca) {
			return nil, apply.Invalid("caa", "%s must be 1 to %d printable ASCII characters", apply.Quote(ca), maxCAAIssuerLen)
		}
		if i > 0 && ca == out[i-1] {
			return nil, apply.Invalid("caa", "%s is listed twice", apply.Quote(ca))
		}
	}
	return out, nil
}

// DefaultSlotCount is the number of key slots for each algorithm in CNAME mode. An imported domain
// may have two instead.
const DefaultSlotCount = 3
