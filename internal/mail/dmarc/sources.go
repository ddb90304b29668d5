package dmarc

import (
	"net/netip"
	"slices"
	"strings"
)

// A SourceClassifier determines from the platform's SPF records whether the source IP address in a
// report belongs to the platform. The zero value is ready to use.
type SourceClassifier struct {
	prefixes   []netip.Prefix
	hasInclude bool // an include may authorize further addresses
}

// AddSPF adds the terms of an SPF record, such as ip4:192.0.2.0/24, ip6:2001:db8::1 and
// include:relay.example.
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

// Classify returns "platform" if source is one of the platform's addresses, and "other" if it is
// not. It returns "unknown" instead of "other" if an included record might list the address, or if
// no addresses were added.
func (s *SourceClassifier) Classify(source netip.Addr) string {
	switch {
	case slices.ContainsFunc(s.prefixes, func(p netip.Prefix) bool { return p.Contains(source) }):
		return "platform"
	case s.hasInclude || len(s.prefixes) == 0:
		return "unknown"
	}
	return "other"
}
