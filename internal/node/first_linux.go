package node

import (
	"context"
	"fmt"
	"net/netip"

	"github.com/prometheus/procfs"
)

// freeDNS finds the addresses at which a node can answer DNS. Other programs may keep port 53 on loopback: systemd-resolved does.
func freeDNS(own netip.Addr) ([]string, error) {
	ctx, all := context.Background(), []string{"0.0.0.0:53", "[::]:53"}
	if isFree(ctx, netip.MustParseAddrPort(all[0])) && isFree(ctx, netip.MustParseAddrPort(all[1])) {
		return all, nil
	}
	at := netip.AddrPortFrom(own, dnsPort)
	if !isFree(ctx, at) {
		return nil, fmt.Errorf("port 53 of %s is taken by %s: stop that program, or let it listen on 127.0.0.1 alone. Then type the same again", own, programAt(dnsPort))
	}
	return []string{at.String()}, nil
}

// programAt names a program that listens on a port for UDP, as all DNS servers do.
func programAt(port uint64) string {
	const other = "another program"
	proc, err := procfs.NewDefaultFS()
	if err != nil {
		return other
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
	return other
}
