package keyusage

import (
	"crypto/sha256"
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"authd/cluster/state"
)

// signerWithToken returns a signer with the given token and an address derived from it.
func signerWithToken(token string) Signer {
	sum := sha256.Sum256([]byte(token))
	return SignerFromAddr(token, netip.AddrFrom4([4]byte{10, sum[0], sum[1], sum[2]}))
}

func joinSignerTokenIDs(list []Signer) string {
	var ids []string
	for _, s := range list {
		ids = append(ids, s.TokenID)
	}
	return strings.Join(ids, " ")
}

func joinFetchTokenIDs(list []SignerFetch) string {
	var signers []Signer
	for _, s := range list {
		signers = append(signers, s.Signer)
	}
	return joinSignerTokenIDs(signers)
}

func signerAtHost(n int) Signer {
	return SignerFromAddr("mta", netip.MustParseAddr(fmt.Sprintf("192.0.2.%d", n)))
}

// The overflow entry stands for many signers, so it is unknown whether all of them have the new
// key.
func TestOverflowSignersNeverCountAsSwitched(t *testing.T) {
	n := newTestTracker(t, 100_000)
	for i := range maxSignersPerToken + 3 {
		from := netip.AddrFrom4([4]byte{10, 0, byte(i >> 8), byte(i)})
		n.RecordDelivery(state.ID{1}, 1, SignerFromAddr("mta", from))
		n.RecordDelivery(state.ID{1}, 2, SignerFromAddr("mta", from))
	}
	n.RecordDelivery(state.ID{1}, 1, signerWithToken("other"))
	var report KeyReport
	report.merge(n.localKeyReport(keyQuery{Domain: state.ID{1}, KeyID: 1, SignerCacheTTL: 60, NewerKeyIDs: []uint32{2}}, 100_000))
	if got := report.SignersOnOldKey(60, 100_000); len(got) != 2 || got[0].Signer.AddressString() != "others" || got[1].Signer != signerWithToken("other") {
		t.Errorf("SignersOnOldKey() = %+v, want the overflow entry and the signer with token other", got)
	}
	if len(n.signers.byNumber) != maxSignersPerToken+2 || len(n.gaps) != 0 {
		t.Errorf("tracker has %d signers and %d gaps, want %d and 0", len(n.signers.byNumber), len(n.gaps), maxSignersPerToken+2)
	}
}

func TestIPv6HostsInOnePrefixAreOneSigner(t *testing.T) {
	a := SignerFromAddr("mta", netip.MustParseAddr("2001:db8:0:1::1"))
	b := SignerFromAddr("mta", netip.MustParseAddr("2001:db8:0:1:2::3"))
	if a != b || a.AddressString() != "2001:db8:0:1::/64" {
		t.Errorf("signer addresses = %s and %s, want 2001:db8:0:1::/64 for both", a.AddressString(), b.AddressString())
	}
	if other := SignerFromAddr("mta", netip.MustParseAddr("2001:db8:0:2::1")); other == a {
		t.Error("hosts in different /64 prefixes are the same signer, want different signers")
	}
	if mapped := SignerFromAddr("mta", netip.MustParseAddr("::ffff:192.0.2.1")); mapped != signerAtHost(1) {
		t.Errorf("address of an IPv4-mapped signer = %s, want 192.0.2.1", mapped.AddressString())
	}
	if local := SignerFromAddr("local", netip.Addr{}); local.AddressString() != "" {
		t.Errorf("address of a signer on the local socket = %q, want empty", local.AddressString())
	}
}

func TestSignersExpireWithTheirLastDelivery(t *testing.T) {
	n := newTestTracker(t, 1_000_000_000)
	n.RecordDelivery(state.ID{1}, 1, signerAtHost(1))
	n.clock += retentionPeriod - 10
	n.RecordDelivery(state.ID{2}, 1, signerAtHost(2))
	n.clock += 20
	n.pruneExpired()
	n.RecordDelivery(state.ID{3}, 1, signerAtHost(3)) // reuses the freed number
	if len(n.signers.byNumber) != 2 || n.signers.countByToken["mta"] != 2 || n.numDeliveries != 2 {
		t.Errorf("signer table = %+v with %d deliveries, want 2 signers and 2 deliveries", n.signers, n.numDeliveries)
	}
	if got := n.localKeyReport(keyQuery{Domain: state.ID{3}, KeyID: 1}, n.clock); len(got.Signers) != 1 || got.Signers[0].Signer != signerAtHost(3) {
		t.Errorf("Signers = %+v, want only the signer that reused the number", got.Signers)
	}
}

// An attacker can create hundreds of accounts and register thousands of signers.
func TestTenantSignersCannotDisplacePlatformSigners(t *testing.T) {
	n := newTestTracker(t, 100_000)
	for account := range maxSigners / maxSignersPerTenantToken {
		for server := range maxSignersPerTenantToken {
			n.RecordSignerRequest(Signer{TokenID: fmt.Sprint("free", account), Name: fmt.Sprint("mx", server), Tenant: fmt.Sprint("free", account)}, 0)
		}
	}
	for server := range 3 * maxSignersPerTenantToken {
		n.RecordDelivery(state.ID{1}, 1, Signer{TokenID: "one", Name: fmt.Sprint("mx", server), Tenant: "one"})
	}
	if n.numDeliveries != 1 {
		t.Errorf("stored %d deliveries for the tenant's key, want 1", n.numDeliveries)
	}
	n.RecordDelivery(state.ID{2}, 1, signerAtHost(1))
	if got := n.localKeyReport(keyQuery{Domain: state.ID{2}, KeyID: 1}, n.clock); len(got.Signers) != 1 || got.Signers[0].Signer != signerAtHost(1) {
		t.Errorf("Signers = %+v, want only the platform's signer with its own entry", got.Signers)
	}
}
