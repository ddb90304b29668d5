//go:build !linux

package node

import "net/netip"

func freeDNS(netip.Addr) ([]string, error) { return nil, CheckCanInstall() }
