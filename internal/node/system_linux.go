package node

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"syscall"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"
)

// HardenProcess keeps private keys out of core dumps and away from other processes of the same
// user, by disabling core files, ptrace and /proc/PID/mem.
func HardenProcess() error {
	err := cmp.Or(unix.Setrlimit(unix.RLIMIT_CORE, &unix.Rlimit{}), unix.Prctl(unix.PR_SET_DUMPABLE, 0, 0, 0, 0))
	if err != nil {
		return fmt.Errorf("disable core dumps: %w", err)
	}
	return nil
}

// requireLinux returns nil on Linux and an error on other systems.
func requireLinux() error { return nil }

// availableDNSAddrs returns the addresses on which a node can serve DNS: the wildcard addresses if
// they are free, or else local. Another program, such as systemd-resolved, may hold port 53 on
// loopback.
func availableDNSAddrs(local netip.Addr) ([]netip.AddrPort, error) {
	v4, v6 := netip.MustParseAddrPort("0.0.0.0:53"), netip.MustParseAddrPort("[::]:53")
	if tryListen(v4) == nil && tryListen(v6) == nil {
		return []netip.AddrPort{v4, v6}, nil
	}
	addr := netip.AddrPortFrom(local, dnsPort)
	err := tryListen(addr)
	if errors.Is(err, syscall.EADDRINUSE) {
		err = fmt.Errorf("port 53 of %s is in use by %s: stop that program, or make it listen only on 127.0.0.1, "+
			"and run the command again", local, describeUDPListener(dnsPort))
	}
	return []netip.AddrPort{addr}, err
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

// tryListen returns an error unless address can be bound for both UDP and TCP.
func tryListen(address netip.AddrPort) error {
	udp, err := net.ListenPacket("udp", address.String())
	if err != nil {
		return err
	}
	defer udp.Close()
	tcp, err := net.Listen("tcp", address.String())
	if err != nil {
		return err
	}
	return tcp.Close()
}
