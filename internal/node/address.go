package node

import (
	"errors"
	"net"
	"net/netip"
	"strconv"
	"strings"
	"syscall"
)

// Default ports for configured addresses that specify none.
const (
	dnsPort  = 53
	peerPort = 7301
	apiPort  = 8301
	smtpPort = 25
)

// A configAddr is an IP address in the configuration file, with an optional port.
type configAddr struct {
	netip.AddrPort
	noPort bool // the file specifies no port
}

// UnmarshalText accepts the forms "192.0.2.1:53", "192.0.2.1", "[2001:db8::1]:53" and
// "2001:db8::1".
func (a *configAddr) UnmarshalText(text []byte) error {
	if ip, err := netip.ParseAddr(strings.Trim(string(text), "[]")); err == nil {
		*a = configAddr{netip.AddrPortFrom(ip, 0), true}
		return nil
	}
	return a.AddrPort.UnmarshalText(text)
}

// isAssigned reports whether a is a wildcard or an address of this machine. It binds a socket,
// because the service's sandbox does not let it list the interfaces.
func (a configAddr) isAssigned() bool {
	if a.Addr().IsUnspecified() {
		return true
	}
	conn, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(netip.AddrPortFrom(a.Addr(), 0)))
	if err == nil {
		conn.Close()
	}
	return !errors.Is(err, syscall.EADDRNOTAVAIL) && !errors.Is(err, syscall.EAFNOSUPPORT)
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

// setDefaultPorts adds the default port to each address that has none.
func (c *nodeConfig) setDefaultPorts() {
	c.DNS.Listen.setDefaultPort(dnsPort)
	c.API.Listen.setDefaultPort(apiPort)
	c.Web.Listen.setDefaultPort(apiPort + PagesPortOffset)
	c.DMARCReports.Listen.setDefaultPort(smtpPort)
	c.DNSChecks.Resolvers.setDefaultPort(dnsPort)
	ensurePort(&c.DNS.PropagationCheckAddress, dnsPort)
	ensurePort(&c.Peer.Listen, peerPort)
	ensurePort(&c.Peer.Advertise, peerPort)
	for i := range c.Bootstrap.Members {
		ensurePort(&c.Bootstrap.Members[i].Address, peerPort)
	}
}

// ensurePort appends port to *host unless it is empty or already has one.
func ensurePort(host *string, port int) {
	unbracketed := strings.Trim(*host, "[]")
	if _, _, err := net.SplitHostPort(*host); err == nil || unbracketed == "" {
		return
	}
	if _, err := netip.ParseAddr(unbracketed); err == nil || !strings.Contains(unbracketed, ":") {
		*host = net.JoinHostPort(unbracketed, strconv.Itoa(port))
	}
}
