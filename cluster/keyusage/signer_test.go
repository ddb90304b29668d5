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
	return SignerAt(token, netip.AddrFrom4([4]byte{10, sum[0], sum[1], sum[2]}))
}

func tokensOf(list []Signer) string {
	var ids []string
	for _, s := range list {
		ids = append(ids, s.Token)
	}
	return strings.Join(ids, " ")
}

func seenOf(list []SignerSeen) string {
	var signers []Signer
	for _, s := range list {
		signers = append(signers, s.Signer)
	}
	return tokensOf(signers)
}

func mta(n int) Signer {
	return SignerAt("mta", netip.MustParseAddr(fmt.Sprintf("192.0.2.%d", n)))
}

// Nobody can say that all of them have the new key.
func TestAddressesPastTheBoundAreWaitedFor(t *testing.T) {
	n := newNode(t, 100_000)
	for i := range maxAddresses + 3 {
		from := netip.AddrFrom4([4]byte{10, 0, byte(i >> 8), byte(i)})
		n.HandedOut(state.ID{1}, 1, SignerAt("mta", from))
		n.HandedOut(state.ID{1}, 2, SignerAt("mta", from))
	}
	n.HandedOut(state.ID{1}, 1, mtaOf("other"))
	var u KeyUse
	u.add(n.of(keyAsk{Domain: state.ID{1}, Key: 1, Hold: 60, Later: []uint32{2}}, 100_000))
	if on := u.OnOld(60, 100_000); len(on) != 2 || on[0].Signer.From() != "others" || on[1].Signer != mtaOf("other") {
		t.Errorf("on the old key: %+v", on)
	}
	if len(n.signers.list) != maxAddresses+2 || len(n.gaps) != 0 {
		t.Errorf("%d signers are kept, %d gaps", len(n.signers.list), len(n.gaps))
	}
}

func TestHostsOfOneIPv6NetworkAreOneSigner(t *testing.T) {
	one, two := SignerAt("mta", netip.MustParseAddr("2001:db8:0:1::1")), SignerAt("mta", netip.MustParseAddr("2001:db8:0:1:2::3"))
	if one != two || one.From() != "2001:db8:0:1::/64" {
		t.Errorf("%s and %s", one.From(), two.From())
	}
	if other := SignerAt("mta", netip.MustParseAddr("2001:db8:0:2::1")); other == one {
		t.Error("another network is the same signer")
	}
	if mapped := SignerAt("mta", netip.MustParseAddr("::ffff:192.0.2.1")); mapped != mta(1) {
		t.Errorf("an IPv4 address in IPv6 is %s", mapped.From())
	}
	if local := SignerAt("local", netip.Addr{}); local.From() != "" {
		t.Errorf("the node's own socket is %q", local.From())
	}
}

func TestSignersAreForgottenWithTheirLastHandOut(t *testing.T) {
	n := newNode(t, 1_000_000_000)
	n.HandedOut(state.ID{1}, 1, mta(1))
	n.at += usageKept - 10
	n.HandedOut(state.ID{2}, 1, mta(2))
	n.at += 20
	n.forget()
	n.HandedOut(state.ID{3}, 1, mta(3)) // takes the number that is free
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
			n.NoteSigner(Signer{Token: fmt.Sprint("free", account), Name: fmt.Sprint("mx", server), Tenant: fmt.Sprint("free", account)}, 0)
		}
	}
	for server := range 3 * maxTenantAddresses {
		n.HandedOut(state.ID{1}, 1, Signer{Token: "one", Name: fmt.Sprint("mx", server), Tenant: "one"})
	}
	if n.entries != 1 {
		t.Errorf("%d hand-outs are kept of one tenant's key", n.entries)
	}
	n.HandedOut(state.ID{2}, 1, mta(1))
	if told := n.of(keyAsk{Domain: state.ID{2}, Key: 1}, n.at); len(told.Signers) != 1 || told.Signers[0].Signer != mta(1) {
		t.Errorf("the platform's mail server is one of %+v", told.Signers)
	}
}
