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
	peerPort = 7301
	apiPort  = 8301
	smtpPort = 25
)

// address is an IP address and a port.
type configAddr struct {
	netip.AddrPort
	noPort bool // the file names no port
}

// UnmarshalText reads "192.0.2.1:53", "192.0.2.1", "[2001:db8::1]:53" and "2001:db8::1".
func (a *configAddr) UnmarshalText(text []byte) error {
	if ip, err := netip.ParseAddr(strings.Trim(string(text), "[]")); err == nil {
		*a = configAddr{netip.AddrPortFrom(ip, 0), true}
		return nil
	}
	return a.AddrPort.UnmarshalText(text)
}

type configAddrs []configAddr

func (addrs configAddrs) setDefaultPort(port uint16) {
	for i, a := range addrs {
		if a.noPort {
			addrs[i] = configAddr{AddrPort: netip.AddrPortFrom(a.Addr(), port)}
		}
	}
}

func (addrs configAddrs) addrPorts() []netip.AddrPort {
	var list []netip.AddrPort
	for _, a := range addrs {
		list = append(list, a.AddrPort)
	}
	return list
}

// addPorts gives the usual port to each address that names none.
func (c *nodeConfig) setDefaultPorts() {
	c.DNS.Listen.setDefaultPort(dnsPort)
	c.API.Listen.setDefaultPort(apiPort)
	c.Pages.Listen.setDefaultPort(apiPort + PagesPortOffset)
	c.Reports.Listen.setDefaultPort(smtpPort)
	c.Verify.Resolvers.setDefaultPort(dnsPort)
	ensurePort(&c.DNS.PeerAddress, dnsPort)
	ensurePort(&c.Peer.Listen, peerPort)
	ensurePort(&c.Peer.Advertise, peerPort)
	for i := range c.Bootstrap.Members {
		ensurePort(&c.Bootstrap.Members[i].Address, peerPort)
	}
}

// withPort adds a port to a host that has none.
func ensurePort(host *string, port int) {
	unbracketed := strings.Trim(*host, "[]")
	if _, _, err := net.SplitHostPort(*host); err == nil || unbracketed == "" {
		return
	}
	if _, err := netip.ParseAddr(unbracketed); err == nil || !strings.Contains(unbracketed, ":") {
		*host = net.JoinHostPort(unbracketed, strconv.Itoa(port))
	}
}
