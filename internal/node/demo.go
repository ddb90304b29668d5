package node

import (
	"net/netip"

	"authd/internal/dnsprobe"
	"authd/zone"
)

// The DNS provider that authd dev simulates: its name server, and the name below which it has zones.
const (
	DemoNameServer = "ns1.example-dns.test"
	DemoParentZone = "example"
)

// devNetworks are asked, and shown, by authd dev besides public ones: customers' servers to try with are
// on loopback, and its pool's link host has addresses for documents (RFC 5737, RFC 3849).
var devNetworks = []netip.Prefix{
	netip.MustParsePrefix("127.0.0.0/8"), netip.MustParsePrefix("::1/128"),
	netip.MustParsePrefix("192.0.2.0/24"), netip.MustParsePrefix("2001:db8::/32"),
}

// demoStub tells a node where Example DNS answers.
func demoStub(addr netip.AddrPort) dnsprobe.Stub {
	if !addr.IsValid() {
		return dnsprobe.Stub{}
	}
	parent, _ := zone.ParseName(DemoParentZone)
	server, _ := zone.ParseName(DemoNameServer)
	return dnsprobe.Stub{Parent: parent, Server: server, Address: addr}
}
