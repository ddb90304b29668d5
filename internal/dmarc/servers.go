package dmarc

import (
	"net/netip"
	"slices"
	"strings"
)

// Servers are the addresses in SPF records of the platform. They say whose servers sent the mail that failed.
type SourceClassifier struct {
	prefixes   []netip.Prefix
	hasInclude bool // a mail vendor has more, which its own SPF record names
}

// Add adds the terms of an SPF record, such as ip4:192.0.2.0/24, ip6:2001:db8::1 and include:vendor.example.
func (s *SourceClassifier) AddSPF(spf []string) {
	for _, term := range spf {
		kind, text, _ := strings.Cut(term, ":")
		if address, err := netip.ParseAddr(text); err == nil {
			s.prefixes = append(s.prefixes, netip.PrefixFrom(address, address.BitLen()))
		} else if network, err := netip.ParsePrefix(text); err == nil {
			s.prefixes = append(s.prefixes, network)
		}
		s.hasInclude = s.hasInclude || kind == "include"
	}
}

// Whose says whose server has an address: the platform's, or another's. It is unknown if a mail vendor may have it, or if there are
// no addresses.
func (s *SourceClassifier) Classify(source netip.Addr) string {
	switch {
	case slices.ContainsFunc(s.prefixes, func(p netip.Prefix) bool { return p.Contains(source) }):
		return "platform"
	case s.hasInclude || len(s.prefixes) == 0:
		return "unknown"
	}
	return "other"
}
