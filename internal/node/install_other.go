//go:build !linux

package node

import "net/netip"

func availableDNSAddrs(netip.Addr) ([]netip.AddrPort, error) { return nil, requireLinux() }
