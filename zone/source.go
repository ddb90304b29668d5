package zone

import (
	"encoding/binary"
	"net/netip"
)

// source is the address that a query came from: cookies are bound to it, and limits
// count it.
type querySource struct {
	address [16]byte
	length  int  // octets of address: 4 or 16; 0 where it is not known
	tcp     bool // the address is not forged, and length is no matter
}

// Lengths of the prefixes that are taken for one client: what one network gets
// of IPv4, and what one site gets of IPv6 (RFC 6177).
const (
	ipv4PrefixBits = 24
	ipv6PrefixBits = 56
)

func newQuerySource(a netip.Addr, tcp bool) querySource {
	s := querySource{tcp: tcp}
	if a = a.Unmap(); a.Is4() {
		ipv4 := a.As4()
		s.length = copy(s.address[:], ipv4[:])
	} else if a.Is6() {
		s.address = a.As16()
		s.length = len(s.address)
	}
	return s
}

func (s *querySource) addr() netip.Addr {
	if s.length == 4 {
		return netip.AddrFrom4([4]byte(s.address[:4]))
	}
	return netip.AddrFrom16(s.address)
}

// prefix is a number for the source's prefix; the two families never share one.
func (s *querySource) prefixKey() uint64 {
	if s.length == 4 {
		return uint64(binary.BigEndian.Uint32(s.address[:])) >> (32 - ipv4PrefixBits)
	}
	return binary.BigEndian.Uint64(s.address[:])>>(64-ipv6PrefixBits) | 1<<63
}
