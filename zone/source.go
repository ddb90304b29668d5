package zone

import (
	"encoding/binary"
	"net/netip"
)

// A querySource is the client address and transport of a query. Cookies are bound to the address,
// and rate limits apply to its prefix.
type querySource struct {
	address    [16]byte
	addressLen int  // 4 or 16 bytes, or 0 if the address is unknown
	tcp        bool // the address cannot be forged, and UDP size limits do not apply
}

// All addresses within a prefix of these lengths count as one client. They are the usual
// allocations of one IPv4 network and one IPv6 site (RFC 6177).
const (
	ipv4PrefixBits = 24
	ipv6PrefixBits = 56
)

func newQuerySource(a netip.Addr, tcp bool) querySource {
	s := querySource{tcp: tcp}
	a = a.Unmap()
	if a.Is4() {
		ipv4 := a.As4()
		s.addressLen = copy(s.address[:], ipv4[:])
	} else if a.Is6() {
		s.address = a.As16()
		s.addressLen = len(s.address)
	}
	return s
}

func (s *querySource) addr() netip.Addr {
	if s.addressLen == 4 {
		return netip.AddrFrom4([4]byte(s.address[:4]))
	}
	return netip.AddrFrom16(s.address)
}

// prefixKey returns a number that identifies the client's prefix. IPv4 and IPv6 prefixes never have
// the same key.
func (s *querySource) prefixKey() uint64 {
	if s.addressLen == 4 {
		return uint64(binary.BigEndian.Uint32(s.address[:])) >> (32 - ipv4PrefixBits)
	}
	return binary.BigEndian.Uint64(s.address[:])>>(64-ipv6PrefixBits) | 1<<63
}
