package node

import (
	"net/netip"
	"testing"
)

func TestFindStableIPv6(t *testing.T) {
	const table = `00000000000000000000000000000001 01 80 10 80       lo
20010db8000000000000000000000010 02 40 00 80     eth0
20010db8000000000000000000000011 02 40 00 00     eth0
20010db8000000000000000000000012 02 40 00 80     eth0
20010db8000000000000000000000013 02 40 00 20     eth0
20010db80000000000000000000000aa 02 40 00 01     eth0
20010db80001000000000000000000bb 03 40 00 01     eth1
fd000000000000000000000000000011 02 40 00 80     eth0
`
	for source, want := range map[string]string{
		"2001:db8::11":   "2001:db8::11",
		"2001:db8::aa":   "2001:db8::12",
		"2001:db8:1::bb": "",
		"fd00::11":       "",
		"":               "",
	} {
		sourceIP, _ := netip.ParseAddr(source)
		wantIP, _ := netip.ParseAddr(want)
		if got := findStableIPv6(table, sourceIP); got != wantIP {
			t.Errorf("findStableIPv6(%q) = %v, want %q", source, got, want)
		}
	}
}
