package platform

import (
	"net/netip"
	"testing"

	"authd/state/apply"
)

func TestPutAndDropNameServerValidation(t *testing.T) {
	f := newFixture(t)
	addrs := mustAddresses("192.0.2.53")
	for _, label := range []string{"", "ns", "ns0", "ns01", "ns100", "NS1", "mx1", "ns1x"} {
		f.MustReject(PutNameServer{Label: label, Addresses: addrs}, apply.KindInvalid, "nameserver")
	}
	for text, field := range map[string]string{
		"0.0.0.0":          "addresses[0]",
		"::":               "addresses[0]",
		"224.0.0.1":        "addresses[0]",
		"fe80::1%eth0":     "addresses[0]",
		"::ffff:192.0.2.1": "addresses[0]",
	} {
		f.MustReject(PutNameServer{Label: "ns1", Addresses: []netip.Addr{netip.MustParseAddr(text)}},
			apply.KindInvalid, field)
	}
	f.MustReject(PutNameServer{Label: "ns1", Addresses: nil}, apply.KindInvalid, "addresses")
	f.MustReject(PutNameServer{Label: "ns1", Addresses: []netip.Addr{addrs[0], addrs[0]}},
		apply.KindInvalid, "addresses", "twice")
	f.MustReject(PutNameServer{Label: "ns1", Addresses: []netip.Addr{{}}}, apply.KindInvalid, "addresses[0]")
	f.MustReject(PutNameServer{Label: "ns1", Addresses: make([]netip.Addr, apply.MaxAddressesPerHost+1)},
		apply.KindInvalid, "addresses")
	f.cfg.AdjustNameServerDomainCount("ns1", 1)
	f.MustReject(RemoveNameServer{Label: "ns1"}, apply.KindConflict, "nameserver", "1 domain:")
	f.MustReject(RemoveNameServer{Label: "ns7"}, apply.KindNotFound, "nameserver")
	if f.MustApply(PutNameServer{Label: "ns2", Addresses: []netip.Addr{netip.MustParseAddr("198.51.100.53")}}) {
		t.Error("repeating PutNameServer reported a change")
	}
}
