package keyusage

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"

	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/cluster/state/platform"
	"authd/keys"
	"authd/zone"
)

func TestKeyReportListsSignersOnOldKey(t *testing.T) {
	report := KeyReport{}
	report.merge(nodeKeyReport{Signers: []SignerFetch{{Signer: signerWithToken("a"), FetchedAt: 100}, {Signer: signerWithToken("b"), FetchedAt: 100}, {Signer: signerWithToken("c"), FetchedAt: 10}, {Signer: signerWithToken("d"), NewerKeyFetchedAt: 120}}})
	report.merge(nodeKeyReport{Signers: []SignerFetch{{Signer: signerWithToken("b"), NewerKeyFetchedAt: 120}, {Signer: signerWithToken("d"), FetchedAt: 90}}})
	if onOldKey := joinFetchTokenIDs(report.SignersOnOldKey(50, 130)); onOldKey != "a" {
		t.Errorf("SignersOnOldKey() = %q, want a: b and d have switched, and c's cached key has expired", onOldKey)
	}
	if usage := report.Usage(50, 130); !usage.AllNodesReported || usage.SignersSwitched {
		t.Errorf("Usage() = %+v, want complete and not switched", usage)
	}
	report.merge(nodeKeyReport{Signers: []SignerFetch{{Signer: signerWithToken("a"), NewerKeyFetchedAt: 125}}})
	if usage := report.Usage(50, 130); !usage.SignersSwitched {
		t.Errorf("after all signers fetched the next key, Usage() = %+v, want switched", usage)
	}
	report.UnreachableNodes = []string{"node-3"}
	if usage := report.Usage(50, 130); usage.SignersSwitched || usage.AllNodesReported {
		t.Errorf("with an unreachable node, Usage() = %+v, want neither complete nor switched", usage)
	}
}

// A node may have missed queries before it began counting, so the key counts as queried until then.
// Signers count as switched only if all nodes reported, and none may still have the key cached.
func TestUsageIsConservativeWithIncompleteData(t *testing.T) {
	const cacheTTL, now = 50, 1000
	for name, tt := range map[string]struct {
		report   KeyReport
		complete bool
		switched bool
		onOldKey string
	}{
		"no signers":                      {complete: true, switched: true},
		"unreachable node":                {report: KeyReport{UnreachableNodes: []string{"node-3"}}},
		"incomplete signer list":          {report: KeyReport{SignersIncomplete: true}, complete: true},
		"signer within the cache TTL":     {report: KeyReport{Signers: []SignerFetch{{Signer: signerWithToken("s"), FetchedAt: now - cacheTTL}}}, complete: true, onOldKey: "s"},
		"signer past the cache TTL":       {report: KeyReport{Signers: []SignerFetch{{Signer: signerWithToken("s"), FetchedAt: now - cacheTTL - 1}}}, complete: true, switched: true},
		"signer fetched a newer key":      {report: KeyReport{Signers: []SignerFetch{{Signer: signerWithToken("s"), FetchedAt: now, NewerKeyFetchedAt: now}}}, complete: true, switched: true},
		"signer rolled back":              {report: KeyReport{Signers: []SignerFetch{{Signer: signerWithToken("s"), FetchedAt: now, NewerKeyFetchedAt: now - 1}}}, complete: true, onOldKey: "s"},
		"signer fetched only a newer key": {report: KeyReport{Signers: []SignerFetch{{Signer: signerWithToken("s"), NewerKeyFetchedAt: now}}}, complete: true, switched: true},
	} {
		usage := tt.report.Usage(cacheTTL, now)
		if usage.AllNodesReported != tt.complete || usage.SignersSwitched != tt.switched || joinFetchTokenIDs(tt.report.SignersOnOldKey(cacheTTL, now)) != tt.onOldKey {
			t.Errorf("%s: Usage() = %+v, SignersOnOldKey() = %v; want complete %t, switched %t, signers %q", name, usage, tt.report.SignersOnOldKey(cacheTTL, now), tt.complete, tt.switched, tt.onOldKey)
		}
	}
	var report KeyReport
	report.merge(nodeKeyReport{LastDeliveryAt: 3, SignersIncomplete: true, Signers: []SignerFetch{{Signer: signerWithToken("s"), FetchedAt: 2}}})
	report.merge(nodeKeyReport{LastDeliveryAt: 1, Signers: []SignerFetch{{Signer: signerWithToken("s"), NewerKeyFetchedAt: 4}}})
	if report.LastDeliveryAt != 3 || !report.SignersIncomplete || !slices.Equal(report.Signers, []SignerFetch{{Signer: signerWithToken("s"), FetchedAt: 2, NewerKeyFetchedAt: 4}}) {
		t.Errorf("merged report = %+v, want the later of each time, and incomplete signers", report)
	}
}

// A key with too many signers for the reply does not affect the keys after it.
func TestTooManySignersMarksOnlyThatKeyIncomplete(t *testing.T) {
	var r keysReply
	capacity := 3
	for _, signers := range []int{2, 2, 1, 1, 0} {
		capacity = r.add(nodeKeyReport{Signers: make([]SignerFetch, signers)}, capacity)
	}
	var incomplete []bool
	for _, k := range r.Keys {
		incomplete = append(incomplete, k.SignersIncomplete)
	}
	if want := []bool{false, true, false, true, false}; !slices.Equal(incomplete, want) || capacity != 0 {
		t.Errorf("SignersIncomplete = %v with remaining capacity %d, want %v and 0", incomplete, capacity, want)
	}
}

// newNodeWithDomain returns a node with one domain, whose active key is 1 and whose standby is 2.
func newNodeWithDomain(t *testing.T) (*testTracker, state.ID) {
	t.Helper()
	n := newTestTracker(t, 1_800_000_000)
	key := func(id uint32) keys.Material {
		return keys.Material{Algorithm: keys.RSA2048, SealedForKeyID: id, Selector: fmt.Sprintf("s%d", id), Payload: fmt.Sprintf("v=DKIM1; k=rsa; p=%d", id), SealedPrivateKey: []byte{byte(id)}}
	}
	parseName := func(text string) zone.Name {
		name, err := zone.ParseName(text)
		must(t, err)
		return name
	}
	id := state.ID{1}
	n.apply(
		state.SetSettings{Settings: state.Settings{VerificationDisabled: true, ClusterID: "test"}},
		platform.PutZone{Apex: parseName("p-dns.test."), Contact: parseName("hostmaster.p-dns.test.")},
		platform.PutNameServer{Label: "ns1", Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.53")}},
		platform.PutNameServer{Label: "ns2", Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.54")}},
		platform.PutPool{ID: "default", Spec: platform.PoolSpec{SPF: []string{"ip4:192.0.2.0/24"}, SPFAll: "~all", RotationPolicy: keys.DefaultPolicy()}},
		accounts.AddTenant{ID: "acme", Name: "Acme"},
		state.AddDomain{
			ID: id, Name: parseName("send.customer.test."), Mode: zone.ModeDelegated, Tenant: "acme", Pool: "default", RegisteredDomain: parseName("customer.test."),
			ActiveKeys: []keys.Material{key(1)}, StandbyKeys: []keys.Material{key(2)},
		},
	)
	return n, id
}

// A signer fetches both keys of a domain that signs with two algorithms. Neither is the other's
// successor.
func TestKeyOfOtherAlgorithmIsNotSuccessor(t *testing.T) {
	n, id := newNodeWithDomain(t)
	d, _ := n.st.Domain(id)
	ring := d.Ring()
	ring.Keys = append(slices.Clone(ring.Keys), keys.Key{ID: 8, Algorithm: keys.Ed25519, Selector: "x", Stage: keys.Active})
	k, _ := ring.KeyByID(1)
	query := newKeyQuery(n.st, d, ring, k)
	n.RecordDelivery(id, 1, signerWithToken("signer"))
	n.RecordDelivery(id, 8, signerWithToken("signer"))
	got := n.localKeyReport(query, n.clock)
	if len(got.Signers) != 1 || got.Signers[0].NewerKeyFetchedAt != 0 {
		t.Errorf("after a fetch of another algorithm's key, Signers = %+v, want one signer that has not switched", got.Signers)
	}
	n.RecordDelivery(id, 2, signerWithToken("signer"))
	got = n.localKeyReport(query, n.clock)
	if got.Signers[0].NewerKeyFetchedAt == 0 {
		t.Errorf("after a fetch of the successor, Signers = %+v, want a signer that has switched", got.Signers)
	}
}
