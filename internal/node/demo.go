package node

import (
	"context"
	"net/netip"
	"slices"

	"authd/internal/dnscheck/dnsprobe"
	"authd/keys"
	"authd/zone/dnsdata"
)

// The name server of the DNS provider that authd dev simulates, and the parent of the zones that it
// hosts.
const (
	DemoNameServer = "ns1.example-dns.test"
	DemoParentZone = "example"
)

// devNetworks are the non-public networks that authd dev accepts. Its simulated customers' servers
// are on loopback, and its pool's link host uses documentation addresses (RFC 5737, RFC 3849).
var devNetworks = []netip.Prefix{
	netip.MustParsePrefix("127.0.0.0/8"), netip.MustParsePrefix("::1/128"),
	netip.MustParsePrefix("192.0.2.0/24"), netip.MustParsePrefix("2001:db8::/32"),
}

// withDemoNetworks returns the allowed private networks, plus devNetworks in a demo.
func (c *nodeConfig) withDemoNetworks(allowed []netip.Prefix) []netip.Prefix {
	if c.Demo.Enabled {
		return slices.Concat(allowed, devNetworks)
	}
	return allowed
}

// resolvers returns the resolvers of DNS checks, or none for those of the system. A demo's default is
// its simulated DNS provider, which refuses other names, so what its user types stays on the machine.
func (c *nodeConfig) resolvers() []netip.AddrPort {
	if c.Demo.DNS.IsValid() && len(c.DNSChecks.Resolvers) == 0 {
		return []netip.AddrPort{c.Demo.DNS}
	}
	return c.DNSChecks.Resolvers.addrPorts()
}

// demoStubZone returns the stub zone that sends queries to the simulated DNS provider at addr. It
// returns the zero Stub if addr is not set.
func demoStubZone(addr netip.AddrPort) dnsprobe.Stub {
	if !addr.IsValid() {
		return dnsprobe.Stub{}
	}
	parent, _ := dnsdata.ParseName(DemoParentZone)
	server, _ := dnsdata.ParseName(DemoNameServer)
	return dnsprobe.Stub{Parent: parent, Server: server, Address: addr}
}

// simulatesCustomers reports whether the node belongs to authd dev without --empty.
func (c demoConfig) simulatesCustomers() bool { return c.Enabled && c.Tenant != "" }

// keySource returns the source from which the node takes new key pairs. Normally that is g, which
// generates keys that are not urgent only on idle CPUs, so that DNS answers are not delayed. A demo
// with simulated customers has no real DNS traffic, so its source treats every key as urgent.
func (c demoConfig) keySource(g *keys.Generator) keys.PairSource {
	if c.simulatesCustomers() {
		return eagerGenerator{g}
	}
	return g
}

// An eagerGenerator generates every key pair at once, as if it were urgent, instead of waiting for
// an idle CPU.
type eagerGenerator struct{ *keys.Generator }

func (g eagerGenerator) TakePair(_ context.Context, a keys.Algorithm) (*keys.Pair, error) {
	return g.TakePairNow(a)
}

// demoKeyTiming returns shortened waits between the steps of a key's life, for a demo with
// simulated customers. They are safe there, because no real receiver caches those customers' keys.
func demoKeyTiming() keys.Timing {
	return keys.Timing{Cache: 2, PropagationTimeout: 5, Grace: 10, Lease: 5 * 60, Transit: 5 * 60}
}
