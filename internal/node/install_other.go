//go:build !linux

package node

import "net/netip"

func availableDNSAddrs(netip.Addr) ([]string, error) { return nil, CheckCanInstall() }
