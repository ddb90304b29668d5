package node

import (
	"net"
	"net/netip"
	"strconv"
	"strings"
)

// Ports that an address of the configuration has if it names none.
const (
	dnsPort  = 53
	linkPort = 7301
	apiPort  = 8301
	mailPort = 25
)

// address is an IP address and a port.
type address struct {
	netip.AddrPort
	bare bool // the file names no port
}

// UnmarshalText reads "192.0.2.1:53", "192.0.2.1", "[2001:db8::1]:53" and "2001:db8::1".
func (a *address) UnmarshalText(text []byte) error {
	if ip, err := netip.ParseAddr(strings.Trim(string(text), "[]")); err == nil {
		*a = address{netip.AddrPortFrom(ip, 0), true}
		return nil
	}
	return a.AddrPort.UnmarshalText(text)
}

type addresses []address

func (l addresses) addPort(port uint16) {
	for i, a := range l {
		if a.bare {
			l[i] = address{AddrPort: netip.AddrPortFrom(a.Addr(), port)}
		}
	}
}

func (l addresses) ports() []netip.AddrPort {
	var list []netip.AddrPort
	for _, a := range l {
		list = append(list, a.AddrPort)
	}
	return list
}

// addPorts gives the usual port to each address that names none.
func (c *nodeConfig) addPorts() {
	c.DNS.Listen.addPort(dnsPort)
	c.API.Listen.addPort(apiPort)
	c.Pages.Listen.addPort(apiPort + PagesPortOffset)
	c.Reports.Listen.addPort(mailPort)
	c.Verify.Resolvers.addPort(dnsPort)
	withPort(&c.DNS.PeerAddress, dnsPort)
	withPort(&c.Peer.Listen, linkPort)
	withPort(&c.Peer.Advertise, linkPort)
	for i := range c.Bootstrap.Members {
		withPort(&c.Bootstrap.Members[i].Address, linkPort)
	}
}

// withPort adds a port to a host that has none.
func withPort(host *string, port int) {
	bare := strings.Trim(*host, "[]")
	if _, _, err := net.SplitHostPort(*host); err == nil || bare == "" {
		return
	}
	if _, err := netip.ParseAddr(bare); err == nil || !strings.Contains(bare, ":") {
		*host = net.JoinHostPort(bare, strconv.Itoa(port))
	}
}
