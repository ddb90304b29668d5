package node

import (
	"context"
	"fmt"
	"net"
	"net/netip"

	"github.com/prometheus/procfs"
)

// availableDNSAddrs returns the addresses on which a node can serve DNS: the wildcard addresses if
// they are free, or else local. Another program, such as systemd-resolved, may hold port 53 on
// loopback.
func availableDNSAddrs(local netip.Addr) ([]string, error) {
	ctx := context.Background()
	wildcards := []string{"0.0.0.0:53", "[::]:53"}
	if canListen(ctx, netip.MustParseAddrPort(wildcards[0])) && canListen(ctx, netip.MustParseAddrPort(wildcards[1])) {
		return wildcards, nil
	}
	addr := netip.AddrPortFrom(local, dnsPort)
	if !canListen(ctx, addr) {
		return nil, fmt.Errorf("port 53 of %s is in use by %s: stop that program, or make it listen only on 127.0.0.1, and run the command again", local, describeUDPListener(dnsPort))
	}
	return []string{addr.String()}, nil
}

// describeUDPListener returns the name and PID of a process that listens on a UDP port, or "another
// program" if it finds none.
func describeUDPListener(port uint64) string {
	const unknown = "another program"
	proc, err := procfs.NewDefaultFS()
	if err != nil {
		return unknown
	}
	sockets := map[string]bool{}
	for _, read := range []func() (procfs.NetUDP, error){proc.NetUDP, proc.NetUDP6} {
		list, _ := read() // on error, the program stays unknown
		for _, s := range list {
			sockets[fmt.Sprintf("socket:[%d]", s.Inode)] = s.LocalPort == port
		}
	}
	processes, _ := proc.AllProcs()
	for _, p := range processes {
		files, _ := p.FileDescriptorTargets()
		for _, f := range files {
			if name, err := p.Comm(); sockets[f] && err == nil {
				return fmt.Sprintf("%s (process %d)", name, p.PID)
			}
		}
	}
	return unknown
}

// canListen reports whether address can be bound for both UDP and TCP.
func canListen(ctx context.Context, address netip.AddrPort) bool {
	var config net.ListenConfig
	udp, err := config.ListenPacket(ctx, "udp", address.String())
	if err != nil {
		return false
	}
	defer udp.Close()
	tcp, err := config.Listen(ctx, "tcp", address.String())
	if err != nil {
		return false
	}
	return tcp.Close() == nil
}
