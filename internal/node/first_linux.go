package node

import (
	"context"
	"fmt"
	"net/netip"

	"github.com/prometheus/procfs"
)

// freeDNS finds the addresses at which a node can answer DNS. Other programs may keep port 53 on loopback: systemd-resolved does.
func availableDNSAddrs(local netip.Addr) ([]string, error) {
	ctx, wildcards := context.Background(), []string{"0.0.0.0:53", "[::]:53"}
	if canListen(ctx, netip.MustParseAddrPort(wildcards[0])) && canListen(ctx, netip.MustParseAddrPort(wildcards[1])) {
		return wildcards, nil
	}
	addr := netip.AddrPortFrom(local, dnsPort)
	if !canListen(ctx, addr) {
		return nil, fmt.Errorf("port 53 of %s is taken by %s: stop that program, or let it listen on 127.0.0.1 alone. Then type the same again", local, describeUDPListener(dnsPort))
	}
	return []string{addr.String()}, nil
}

// programAt names a program that listens on a port for UDP, as all DNS servers do.
func describeUDPListener(port uint64) string {
	const unknown = "another program"
	proc, err := procfs.NewDefaultFS()
	if err != nil {
		return unknown
	}
	sockets := map[string]bool{}
	for _, read := range []func() (procfs.NetUDP, error){proc.NetUDP, proc.NetUDP6} {
		list, _ := read() // an error: then the name is not known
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
