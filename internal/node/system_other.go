//go:build !linux

package node

import (
	"errors"
	"net/netip"
)

// HardenProcess does nothing on this system, where only authd dev runs nodes and keys sign no real
// mail.
func HardenProcess() error { return nil }

// requireLinux returns an error, because production nodes run only on Linux.
func requireLinux() error {
	return errors.New("a node requires Linux: to try authd on this machine, run authd dev")
}

func availableDNSAddrs(netip.Addr) ([]netip.AddrPort, error) { return nil, requireLinux() }
