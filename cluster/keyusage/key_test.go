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
	report.merge(nodeKeyReport{Signers: []SignerFetch{{Signer: signerWithToken("a"), FetchedAt: 100}, {Signer: signerWithToken("b"), FetchedAt: 100}, {Signer: signerWithToken("c"), FetchedAt: 10}, {Signer: signerWithToken("d"), SwitchedAt: 120}}})
	report.merge(nodeKeyReport{Signers: []SignerFetch{{Signer: signerWithToken("b"), SwitchedAt: 120}, {Signer: signerWithToken("d"), FetchedAt: 90}}})
	if onOldKey := joinFetchTokens(report.SignersOnOldKey(50, 130)); onOldKey != "a" {
		t.Errorf("on the old key: %q, want a alone: b and d have the next, c let go of it", onOldKey)
	}
	if usage := report.Usage(50, 130); !usage.Complete || usage.SignersSwitched {
		t.Errorf("%+v", usage)
	}
	report.merge(nodeKeyReport{Signers: []SignerFetch{{Signer: signerWithToken("a"), SwitchedAt: 125}}})
	if usage := report.Usage(50, 130); !usage.SignersSwitched {
		t.Errorf("all have the next: %+v", usage)
	}
	report.UnreachableNodes = []string{"node-3"}
	if usage := report.Usage(50, 130); usage.SignersSwitched || usage.Complete {
		t.Errorf("one node did not say: %+v", usage)
	}
}

// A node may have missed queries before it began counting, so the key counts as queried until then.
// Signers count as switched only if all nodes reported, and none may still have the key cached.
func TestUsageIsConservativeWithIncompleteData(t *testing.T) {
	const cacheTTL, now = 50, 1000
	for name, tt := range map[string]struct {
		report      KeyReport
		complete    bool
		lastQueryAt int64
		switched    bool
		onOldKey    string
	}{
		"counted since after the last query": {report: KeyReport{CountedSince: 100, LastQueryAt: 40}, complete: true, lastQueryAt: 100, switched: true},
		"asked for since":                    {report: KeyReport{CountedSince: 100, LastQueryAt: 140}, complete: true, lastQueryAt: 140, switched: true},
		"a node that said nothing":           {report: KeyReport{UnreachableNodes: []string{"node-3"}}},
		"signers that may be missing":        {report: KeyReport{SignersIncomplete: true}, complete: true},
		"one who may hold it still":          {report: KeyReport{Signers: []SignerFetch{{Signer: signerWithToken("s"), FetchedAt: now - cacheTTL}}}, complete: true, onOldKey: "s"},
		"one who may not any more":           {report: KeyReport{Signers: []SignerFetch{{Signer: signerWithToken("s"), FetchedAt: now - cacheTTL - 1}}}, complete: true, switched: true},
		"one who fetched a later one":        {report: KeyReport{Signers: []SignerFetch{{Signer: signerWithToken("s"), FetchedAt: now, SwitchedAt: now}}}, complete: true, switched: true},
		"one who went back to it":            {report: KeyReport{Signers: []SignerFetch{{Signer: signerWithToken("s"), FetchedAt: now, SwitchedAt: now - 1}}}, complete: true, onOldKey: "s"},
		"one who fetched only a later one":   {report: KeyReport{Signers: []SignerFetch{{Signer: signerWithToken("s"), SwitchedAt: now}}}, complete: true, switched: true},
	} {
		usage := tt.report.Usage(cacheTTL, now)
		if usage.Complete != tt.complete || usage.LastQueryAt != tt.lastQueryAt || usage.SignersSwitched != tt.switched || joinFetchTokens(tt.report.SignersOnOldKey(cacheTTL, now)) != tt.onOldKey {
			t.Errorf("%s: %+v, on it %v", name, usage, tt.report.SignersOnOldKey(cacheTTL, now))
		}
	}
	var report KeyReport
	report.merge(nodeKeyReport{CountedSince: 7, LastQueryAt: 5, LastDeliveryAt: 3, SignersIncomplete: true, Signers: []SignerFetch{{Signer: signerWithToken("s"), FetchedAt: 2}}})
	report.merge(nodeKeyReport{CountedSince: 6, LastQueryAt: 8, LastDeliveryAt: 1, Signers: []SignerFetch{{Signer: signerWithToken("s"), SwitchedAt: 4}}})
	if report.CountedSince != 7 || report.LastQueryAt != 8 || report.LastDeliveryAt != 3 || !report.SignersIncomplete || !slices.Equal(report.Signers, []SignerFetch{{Signer: signerWithToken("s"), FetchedAt: 2, SwitchedAt: 4}}) {
		t.Errorf("two nodes together: %+v", report)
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
		t.Errorf("unsure are %v with room for %d more, want %v and none", incomplete, capacity, want)
	}
}

// newNodeWithDomain returns a node with one domain, whose active key is 1 and whose standby is 2.
func newNodeWithDomain(t *testing.T) (*testNode, state.ID) {
	t.Helper()
	n := newTestNode(t, 1_800_000_000)
	key := func(id uint32) keys.Material {
		return keys.Material{Algorithm: keys.RSA2048, ID: id, Selector: fmt.Sprintf("s%d", id), Payload: fmt.Sprintf("v=DKIM1; k=rsa; p=%d", id), Sealed: []byte{byte(id)}}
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
		platform.PutPool{ID: "default", Spec: platform.PoolSpec{SPF: []string{"ip4:192.0.2.0/24"}, SPFAll: "~all", Policy: keys.DefaultPolicy()}},
		accounts.AddTenant{ID: "acme", Name: "Acme"},
		state.AddDomain{
			ID: id, Name: parseName("send.customer.test."), Mode: zone.ModeDelegated, Tenant: "acme", Pool: "default", RegisteredDomain: parseName("customer.test."),
			Active: []keys.Material{key(1)}, Standby: []keys.Material{key(2)},
		},
	)
	return n, id
}

// A signer fetches both keys of a domain that signs with two algorithms. Neither is the other's
// successor.
func TestNewerKeyMustHaveSameAlgorithm(t *testing.T) {
	n, id := newNodeWithDomain(t)
	d, _ := n.st.Domain(id)
	ring := d.Ring()
	ring.Keys = append(slices.Clone(ring.Keys), keys.Key{ID: 8, Algorithm: keys.Ed25519, Selector: "x", Stage: keys.Active})
	k, _ := ring.KeyByID(1)
	query := newKeyQuery(n.st, d, ring, k)
	n.RecordDelivery(id, 1, signerWithToken("signer"))
	n.RecordDelivery(id, 8, signerWithToken("signer"))
	got := n.localKeyReport(query, n.clock)
	if len(got.Signers) != 1 || got.Signers[0].SwitchedAt != 0 {
		t.Errorf("%+v", got.Signers)
	}
	n.RecordDelivery(id, 2, signerWithToken("signer"))
	if got = n.localKeyReport(query, n.clock); got.Signers[0].SwitchedAt == 0 {
		t.Errorf("with its successor: %+v", got.Signers)
	}
}

// Nodes forget a signer that is inactive for too long, but a mail vendor keeps signing even while
// its connector is offline.
func TestVendorUsesKeyUntilItReportsOtherwise(t *testing.T) {
	n, id := newNodeWithDomain(t)
	reportVendorKeys := func(keys ...uint32) {
		n.apply(state.RecordVendorStatus{Name: "ses", Domains: []state.VendorDomainReport{{Domain: id, VendorReport: state.VendorReport{State: state.VendorReady, Keys: keys}}}})
	}
	cacheTTL := keys.DefaultPolicy().EffectiveCacheTTL(n.clock)
	n.RecordDelivery(id, 1, Signer{Token: "a", Name: "ses"})
	reportVendorKeys(1)
	n.clock += 100 * secondsPerDay
	reports := n.DomainKeyReports(t.Context(), id, 1, 2)
	old, next := reports[1], reports[2]
	if usage := old.Usage(cacheTTL, n.clock); usage.SignersSwitched || usage.LastDeliveryAt != n.clock || len(old.Signers) != 1 || old.Signers[0].Signer.Token != "a" {
		t.Errorf("the key that it has: %+v, %+v", usage, old.Signers)
	}
	if usage := next.Usage(cacheTTL, n.clock); !usage.SignersSwitched || usage.LastDeliveryAt != 0 {
		t.Errorf("the key that it does not have: %+v", usage)
	}
	reportVendorKeys(1, 2) // both keys are in use until the vendor has found the new key's record
	old = n.DomainKeyReports(t.Context(), id, 1)[1]
	if onOldKey := old.SignersOnOldKey(cacheTTL, n.clock); len(onOldKey) != 1 || onOldKey[0].Signer.Name != "ses" {
		t.Errorf("it has both: %+v", onOldKey)
	}
	reportVendorKeys(2)
	old = n.DomainKeyReports(t.Context(), id, 1)[1]
	if usage := old.Usage(cacheTTL, n.clock); !usage.SignersSwitched || usage.LastDeliveryAt == n.clock {
		t.Errorf("it has the next one: %+v", usage)
	}
	reportVendorKeys(1)
	n.apply(state.ForgetVendor{Name: "ses"})
	old = n.DomainKeyReports(t.Context(), id, 1)[1]
	if usage := old.Usage(cacheTTL, n.clock); !usage.SignersSwitched {
		t.Errorf("it was forgotten: %+v", usage)
	}
}
