package node

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"authd/internal/cmdenv"
)

// Default ports for configured addresses that specify none.
const (
	dnsPort  = 53
	peerPort = 7301
	apiPort  = 8301
	smtpPort = 25
)

// PagesPortOffset is added to a node's API port to get the default port of its pages.
const PagesPortOffset = 10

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

// parsePeerAddress returns the value of a command's argument as host:port.
func parsePeerAddress(argument, address string) (string, error) {
	ensurePort(&address, peerPort)
	if err := checkHostPort(argument, address); err != nil {
		return "", cmdenv.UsageError{Err: err}
	}
	return address, nil
}

// TrimDefaultPeerPort removes the port from a peer address if it is the default.
func TrimDefaultPeerPort(address string) string {
	if host, port, err := net.SplitHostPort(address); err == nil && port == strconv.Itoa(peerPort) {
		return host
	}
	return address
}

// peerAddress returns the host and port at which the other nodes reach this one.
func (c *nodeConfig) peerAddress() string { return cmp.Or(c.Peer.Advertise, c.Peer.Listen) }

func (c *nodeConfig) socketPath() string { return filepath.Join(c.DataDir, "api.sock") }

// localAPIAddr returns the address at which programs on this machine reach the node's API. It
// prefers loopback, which still works after the machine has moved.
func (c *nodeConfig) localAPIAddr() netip.AddrPort {
	for _, a := range c.API.Listen {
		if a.Addr() == loopback() || a.Addr() == netip.IPv4Unspecified() {
			return netip.AddrPortFrom(loopback(), a.Port())
		}
	}
	return c.API.Listen[0].AddrPort
}

// apiURL returns the URL at which other machines reach the node's API, or "" if none can. Its host
// is one for which the node's certificate is valid.
func (c *nodeConfig) apiURL() string {
	peerHost, _, _ := net.SplitHostPort(c.peerAddress()) // already validated
	isClusterOnOneMachine := hostIP(c.peerAddress()).IsLoopback()
	for _, a := range c.API.Listen {
		switch {
		case c.API.PlainHTTP:
		case a.Addr().IsUnspecified():
			return "https://" + net.JoinHostPort(peerHost, strconv.Itoa(int(a.Port())))
		case a.Addr().IsGlobalUnicast() || isClusterOnOneMachine:
			return "https://" + a.AddrPort.String()
		}
	}
	return ""
}

func loopback() netip.Addr { return netip.MustParseAddr("127.0.0.1") }

// hostIP returns the IP address in host:port, or the zero Addr if the host is a name.
func hostIP(address string) netip.Addr {
	a, _ := netip.ParseAddrPort(address)
	return a.Addr()
}

// interfaceAddress returns the address at which this machine receives the traffic for public, which
// may be the zero Addr if it is unknown. The two differ behind NAT.
func interfaceAddress(public netip.Addr) netip.Addr {
	if isLocal(public) {
		return public
	}
	return primaryAddress()
}

// isLocal reports whether ip is an address of this machine.
func isLocal(ip netip.Addr) bool {
	return ip.IsValid() && configAddr{AddrPort: netip.AddrPortFrom(ip, 0)}.isAssigned()
}

// Many NAT routers do not loop back: everyone can reach a public address, except the machines
// behind it. A node must therefore never depend on reaching itself there.

// natAddress returns the node's peer IP address if NAT translates it, or else the zero Addr.
func (c *nodeConfig) natAddress() netip.Addr {
	if ip := hostIP(c.peerAddress()); !ip.IsPrivate() && !isLocal(ip) {
		return ip
	}
	return netip.Addr{}
}

// isHiddenByNAT reports whether ip may be a public address of this machine's NAT router, which the
// node may be unable to reach from inside. If the node's peer address is such an address, only that
// one counts. Otherwise the node does not know the router's addresses, so every public address
// counts that it would reach from a private one.
func (c *nodeConfig) isHiddenByNAT(ip netip.Addr) bool {
	if own := c.natAddress(); own.IsValid() {
		return ip == own
	}
	return !ip.IsPrivate() && sourceAddress(netip.AddrPortFrom(ip, dnsPort).String()).IsPrivate()
}

// propagationCheckAddresses returns the addresses at which this node's DNS server is queried to
// check that it serves a change: forPeers by the other nodes, and forSelf by the node itself. They
// can differ behind NAT. listener is the address of its first DNS listener.
func (c *nodeConfig) propagationCheckAddresses(listener netip.AddrPort) (forPeers, forSelf netip.AddrPort) {
	forPeers = listener
	if a, err := netip.ParseAddrPort(c.DNS.PropagationCheckAddress); err == nil {
		forPeers = a
	} else if public := c.natAddress(); public.IsValid() && listener.Addr().IsPrivate() {
		forPeers = netip.AddrPortFrom(public, listener.Port())
	}
	switch peer := hostIP(c.peerAddress()); {
	case !forPeers.Addr().IsUnspecified() && isLocal(forPeers.Addr()):
		return forPeers, forPeers
	case !listener.Addr().IsUnspecified():
		return forPeers, listener
	case isLocal(peer) && !peer.IsUnspecified():
		return forPeers, netip.AddrPortFrom(peer, listener.Port())
	case listener.Addr().Is6():
		return forPeers, netip.AddrPortFrom(netip.IPv6Loopback(), listener.Port())
	}
	return forPeers, netip.AddrPortFrom(loopback(), listener.Port())
}

// This machine's route to the addresses of a.root-servers.net is taken to be its route to the
// Internet.
const (
	rootServerIPv4 = "198.41.0.4:53"
	rootServerIPv6 = "[2001:503:ba3e::2:30]:53"
)

// SourceIPv6 returns the address from which this machine reaches the Internet over IPv6, or the zero
// Addr if it has no such route.
func SourceIPv6() netip.Addr { return sourceAddress(rootServerIPv6) }

// StableIPv6 returns the public IPv6 address that this machine keeps in the network of [SourceIPv6], or
// the zero Addr if it has none.
func StableIPv6() netip.Addr {
	table, _ := os.ReadFile("/proc/net/if_inet6") // only Linux has it
	return findStableIPv6(string(table), SourceIPv6())
}

// findStableIPv6 returns source if table, in the format of /proc/net/if_inet6, shows it to be stable, and
// otherwise a stable address of its network. A temporary address (RFC 8981) changes every day.
func findStableIPv6(table string, source netip.Addr) (stable netip.Addr) {
	const temporary, deprecated = 0x01, 0x20 // IFA_F_TEMPORARY and IFA_F_DEPRECATED
	for line := range strings.Lines(table) {
		var raw []byte
		var index, bits, scope, flags int
		if _, err := fmt.Sscanf(line, "%x %x %x %x %x", &raw, &index, &bits, &scope, &flags); err != nil {
			continue
		}
		ip, _ := netip.AddrFromSlice(raw)
		isNeighbor := netip.PrefixFrom(ip, bits).Contains(source)
		if isNeighbor && !ip.IsPrivate() && flags&(temporary|deprecated) == 0 && stable != source {
			stable = ip
		}
	}
	return stable
}

func sourceAddress(destination string) netip.Addr {
	c, err := net.Dial("udp", destination) // this only selects a route, and sends nothing
	if err != nil {
		return netip.Addr{}
	}
	defer c.Close()
	if ip := hostIP(c.LocalAddr().String()); ip.IsGlobalUnicast() {
		return ip
	}
	return netip.Addr{}
}

// primaryAddress returns the source address of this machine's route to the Internet, or else its
// first interface address, or else the zero Addr.
func primaryAddress() netip.Addr {
	if ip := cmp.Or(sourceAddress(rootServerIPv4), SourceIPv6()); ip.IsValid() {
		return ip
	}
	addrs, _ := net.InterfaceAddrs() // on error, the address stays unknown
	for _, a := range addrs {
		if prefix, err := netip.ParsePrefix(a.String()); err == nil && prefix.Addr().IsGlobalUnicast() {
			return prefix.Addr()
		}
	}
	return netip.Addr{}
}
