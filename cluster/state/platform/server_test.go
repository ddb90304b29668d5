package platform

import (
	"net/netip"
	"testing"

	"authd/cluster/state/apply"
)

func TestNameServers(t *testing.T) {
	w := newWorld(t)
	one := addresses("192.0.2.53")
	for _, label := range []string{"", "ns", "ns0", "ns01", "ns100", "NS1", "mx1", "ns1x"} {
		w.MustReject(PutNameServer{Label: label, Addresses: one}, apply.KindInvalid, "server")
	}
	for text, field := range map[string]string{"0.0.0.0": "addresses[0]", "::": "addresses[0]", "224.0.0.1": "addresses[0]", "fe80::1%eth0": "addresses[0]", "::ffff:192.0.2.1": "addresses[0]"} {
		w.MustReject(PutNameServer{Label: "ns1", Addresses: []netip.Addr{netip.MustParseAddr(text)}}, apply.KindInvalid, field)
	}
	w.MustReject(PutNameServer{Label: "ns1", Addresses: nil}, apply.KindInvalid, "addresses")
	w.MustReject(PutNameServer{Label: "ns1", Addresses: []netip.Addr{one[0], one[0]}}, apply.KindInvalid, "addresses", "twice")
	w.MustReject(PutNameServer{Label: "ns1", Addresses: []netip.Addr{{}}}, apply.KindInvalid, "addresses[0]")
	w.MustReject(PutNameServer{Label: "ns1", Addresses: make([]netip.Addr, apply.MaxAddresses+1)}, apply.KindInvalid, "addresses")
	w.z.AdjustServerUsage("ns1", 1)
	w.MustReject(RemoveNameServer{Label: "ns1"}, apply.KindConflict, "server", "1 domains")
	w.MustReject(RemoveNameServer{Label: "ns7"}, apply.KindNotFound, "server")
	if w.MustApply(PutNameServer{Label: "ns2", Addresses: []netip.Addr{netip.MustParseAddr("198.51.100.53")}}) {
		t.Error("the same again changed something")
	}
}
