package keyusage

import (
	"crypto/sha256"
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"authd/cluster/state"
)

// mtaOf is a signer with a token and an address of its own.
func mtaOf(token string) Signer {
	sum := sha256.Sum256([]byte(token))
	return SignerFromAddr(token, netip.AddrFrom4([4]byte{10, sum[0], sum[1], sum[2]}))
}

func tokensOf(list []Signer) string {
	var ids []string
	for _, s := range list {
		ids = append(ids, s.Token)
	}
	return strings.Join(ids, " ")
}

func seenOf(list []SignerFetch) string {
	var signers []Signer
	for _, s := range list {
		signers = append(signers, s.Signer)
	}
	return tokensOf(signers)
}

func mta(n int) Signer {
	return SignerFromAddr("mta", netip.MustParseAddr(fmt.Sprintf("192.0.2.%d", n)))
}

// Nobody can say that all of them have the new key.
func TestAddressesPastTheBoundAreWaitedFor(t *testing.T) {
	n := newNode(t, 100_000)
	for i := range maxAddresses + 3 {
		from := netip.AddrFrom4([4]byte{10, 0, byte(i >> 8), byte(i)})
		n.RecordDelivery(state.ID{1}, 1, SignerFromAddr("mta", from))
		n.RecordDelivery(state.ID{1}, 2, SignerFromAddr("mta", from))
	}
	n.RecordDelivery(state.ID{1}, 1, mtaOf("other"))
	var u KeyReport
	u.add(n.of(keyAsk{Domain: state.ID{1}, Key: 1, CacheTTL: 60, NewerKeys: []uint32{2}}, 100_000))
	if on := u.SignersOnOldKey(60, 100_000); len(on) != 2 || on[0].Signer.AddressString() != "others" || on[1].Signer != mtaOf("other") {
		t.Errorf("on the old key: %+v", on)
	}
	if len(n.signers.list) != maxAddresses+2 || len(n.gaps) != 0 {
		t.Errorf("%d signers are kept, %d gaps", len(n.signers.list), len(n.gaps))
	}
}

func TestHostsOfOneIPv6NetworkAreOneSigner(t *testing.T) {
	one, two := SignerFromAddr("mta", netip.MustParseAddr("2001:db8:0:1::1")), SignerFromAddr("mta", netip.MustParseAddr("2001:db8:0:1:2::3"))
	if one != two || one.AddressString() != "2001:db8:0:1::/64" {
		t.Errorf("%s and %s", one.AddressString(), two.AddressString())
	}
	if other := SignerFromAddr("mta", netip.MustParseAddr("2001:db8:0:2::1")); other == one {
		t.Error("another network is the same signer")
	}
	if mapped := SignerFromAddr("mta", netip.MustParseAddr("::ffff:192.0.2.1")); mapped != mta(1) {
		t.Errorf("an IPv4 address in IPv6 is %s", mapped.AddressString())
	}
	if local := SignerFromAddr("local", netip.Addr{}); local.AddressString() != "" {
		t.Errorf("the node's own socket is %q", local.AddressString())
	}
}

func TestSignersAreForgottenWithTheirLastHandOut(t *testing.T) {
	n := newNode(t, 1_000_000_000)
	n.RecordDelivery(state.ID{1}, 1, mta(1))
	n.at += usageKept - 10
	n.RecordDelivery(state.ID{2}, 1, mta(2))
	n.at += 20
	n.forget()
	n.RecordDelivery(state.ID{3}, 1, mta(3)) // takes the number that is free
	if len(n.signers.list) != 2 || n.signers.addresses["mta"] != 2 || n.entries != 2 {
		t.Errorf("%+v, %d hand-outs", n.signers, n.entries)
	}
	if told := n.of(keyAsk{Domain: state.ID{3}, Key: 1}, n.at); len(told.Signers) != 1 || told.Signers[0].Signer != mta(3) {
		t.Errorf("%+v", told.Signers)
	}
}

// Anybody may have hundreds of accounts, and call thousands of programs mail servers.
func TestTenantsLeaveRoomForThePlatformsMailServers(t *testing.T) {
	n := newNode(t, 100_000)
	for account := range maxSigners / maxTenantAddresses {
		for server := range maxTenantAddresses {
			n.RecordSignerRequest(Signer{Token: fmt.Sprint("free", account), Name: fmt.Sprint("mx", server), Tenant: fmt.Sprint("free", account)}, 0)
		}
	}
	for server := range 3 * maxTenantAddresses {
		n.RecordDelivery(state.ID{1}, 1, Signer{Token: "one", Name: fmt.Sprint("mx", server), Tenant: "one"})
	}
	if n.entries != 1 {
		t.Errorf("%d hand-outs are kept of one tenant's key", n.entries)
	}
	n.RecordDelivery(state.ID{2}, 1, mta(1))
	if told := n.of(keyAsk{Domain: state.ID{2}, Key: 1}, n.at); len(told.Signers) != 1 || told.Signers[0].Signer != mta(1) {
		t.Errorf("the platform's mail server is one of %+v", told.Signers)
	}
}
