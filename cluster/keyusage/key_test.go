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

func TestSignersOnTheOldKeyAreTold(t *testing.T) {
	u := KeyReport{}
	u.add(keyRow{Signers: []SignerFetch{{Signer: mtaOf("a"), FetchedAt: 100}, {Signer: mtaOf("b"), FetchedAt: 100}, {Signer: mtaOf("c"), FetchedAt: 10}, {Signer: mtaOf("d"), SwitchedAt: 120}}})
	u.add(keyRow{Signers: []SignerFetch{{Signer: mtaOf("b"), SwitchedAt: 120}, {Signer: mtaOf("d"), FetchedAt: 90}}})
	if on := seenOf(u.SignersOnOldKey(50, 130)); on != "a" {
		t.Errorf("on the old key: %q, want a alone: b and d have the next, c let go of it", on)
	}
	if e := u.Usage(50, 130); !e.Complete || e.SignersSwitched {
		t.Errorf("%+v", e)
	}
	u.add(keyRow{Signers: []SignerFetch{{Signer: mtaOf("a"), SwitchedAt: 125}}})
	if e := u.Usage(50, 130); !e.SignersSwitched {
		t.Errorf("all have the next: %+v", e)
	}
	u.UnreachableNodes = []string{"node-3"}
	if e := u.Usage(50, 130); e.SignersSwitched || e.Complete {
		t.Errorf("one node did not say: %+v", e)
	}
}

// Before its count was whole a node may have missed a query: the key counts as
// asked for until then. Who signs with a key is known where all said it, and for
// as long as a signer may hold it.
func TestKeyUsageIsNoBetterThanWhatItRestsOn(t *testing.T) {
	const hold, now = 50, 1000
	for name, c := range map[string]struct {
		use      KeyReport
		complete bool
		asked    int64
		switched bool
		on       string
	}{
		"counted since after the last query": {use: KeyReport{CountedSince: 100, LastQueryAt: 40}, complete: true, asked: 100, switched: true},
		"asked for since":                    {use: KeyReport{CountedSince: 100, LastQueryAt: 140}, complete: true, asked: 140, switched: true},
		"a node that said nothing":           {use: KeyReport{UnreachableNodes: []string{"node-3"}}},
		"signers that may be missing":        {use: KeyReport{SignersIncomplete: true}, complete: true},
		"one who may hold it still":          {use: KeyReport{Signers: []SignerFetch{{Signer: mtaOf("s"), FetchedAt: now - hold}}}, complete: true, on: "s"},
		"one who may not any more":           {use: KeyReport{Signers: []SignerFetch{{Signer: mtaOf("s"), FetchedAt: now - hold - 1}}}, complete: true, switched: true},
		"one who fetched a later one":        {use: KeyReport{Signers: []SignerFetch{{Signer: mtaOf("s"), FetchedAt: now, SwitchedAt: now}}}, complete: true, switched: true},
		"one who went back to it":            {use: KeyReport{Signers: []SignerFetch{{Signer: mtaOf("s"), FetchedAt: now, SwitchedAt: now - 1}}}, complete: true, on: "s"},
		"one who fetched only a later one":   {use: KeyReport{Signers: []SignerFetch{{Signer: mtaOf("s"), SwitchedAt: now}}}, complete: true, switched: true},
	} {
		e := c.use.Usage(hold, now)
		if e.Complete != c.complete || e.LastQueryAt != c.asked || e.SignersSwitched != c.switched || seenOf(c.use.SignersOnOldKey(hold, now)) != c.on {
			t.Errorf("%s: %+v, on it %v", name, e, c.use.SignersOnOldKey(hold, now))
		}
	}
	var u KeyReport
	u.add(keyRow{CountedSince: 7, LastQueryAt: 5, LastDeliveryAt: 3, SignersIncomplete: true, Signers: []SignerFetch{{Signer: mtaOf("s"), FetchedAt: 2}}})
	u.add(keyRow{CountedSince: 6, LastQueryAt: 8, LastDeliveryAt: 1, Signers: []SignerFetch{{Signer: mtaOf("s"), SwitchedAt: 4}}})
	if u.CountedSince != 7 || u.LastQueryAt != 8 || u.LastDeliveryAt != 3 || !u.SignersIncomplete || !slices.Equal(u.Signers, []SignerFetch{{Signer: mtaOf("s"), FetchedAt: 2, SwitchedAt: 4}}) {
		t.Errorf("two nodes together: %+v", u)
	}
}

// One key with many signers costs the keys after it nothing.
func TestAKeyWithTooManySignersIsUnsureAlone(t *testing.T) {
	var r keysReply
	room := 3
	for _, signers := range []int{2, 2, 1, 1, 0} {
		room = r.add(keyRow{Signers: make([]SignerFetch, signers)}, room)
	}
	var unsure []bool
	for _, k := range r.Keys {
		unsure = append(unsure, k.SignersIncomplete)
	}
	if want := []bool{false, true, false, true, false}; !slices.Equal(unsure, want) || room != 0 {
		t.Errorf("unsure are %v with room for %d more, want %v and none", unsure, room, want)
	}
}

// withDomain is a node with a domain that has the active key 1 and the standby 2.
func withDomain(t *testing.T) (*node, state.ID) {
	t.Helper()
	n := newNode(t, 1_800_000_000)
	key := func(id uint32) keys.Material {
		return keys.Material{Algorithm: keys.RSA2048, ID: id, Selector: fmt.Sprintf("s%d", id), Payload: fmt.Sprintf("v=DKIM1; k=rsa; p=%d", id), Sealed: []byte{byte(id)}}
	}
	host := func(text string) zone.Name {
		name, err := zone.ParseName(text)
		must(t, err)
		return name
	}
	id := state.ID{1}
	n.apply(
		state.SetSettings{Settings: state.Settings{VerificationDisabled: true, ClusterID: "test"}},
		platform.PutZone{Apex: host("p-dns.test."), Contact: host("hostmaster.p-dns.test.")},
		platform.PutNameServer{Label: "ns1", Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.53")}},
		platform.PutNameServer{Label: "ns2", Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.54")}},
		platform.PutPool{ID: "default", Spec: platform.PoolSpec{SPF: []string{"ip4:192.0.2.0/24"}, SPFAll: "~all", Policy: keys.DefaultPolicy()}},
		accounts.AddTenant{ID: "acme", Name: "Acme"},
		state.AddDomain{
			ID: id, Name: host("send.customer.test."), Mode: zone.ModeDelegated, Tenant: "acme", Pool: "default", RegisteredDomain: host("customer.test."),
			Active: []keys.Material{key(1)}, Standby: []keys.Material{key(2)},
		},
	)
	return n, id
}

// A signer gets both keys of a domain that signs twice, and the second is not the first's successor.
func TestLaterKeyIsOneOfTheSameAlgorithm(t *testing.T) {
	n, id := withDomain(t)
	d, _ := n.machine.Domain(id)
	ring := d.Ring()
	ring.Keys = append(slices.Clone(ring.Keys), keys.Key{ID: 8, Algorithm: keys.Ed25519, Selector: "x", Stage: keys.Active})
	k, _ := ring.KeyByID(1)
	ask := askOf(n.machine, d, ring, k)
	n.RecordDelivery(id, 1, mtaOf("signer"))
	n.RecordDelivery(id, 8, mtaOf("signer"))
	told := n.of(ask, n.at)
	if len(told.Signers) != 1 || told.Signers[0].SwitchedAt != 0 {
		t.Errorf("%+v", told.Signers)
	}
	n.RecordDelivery(id, 2, mtaOf("signer"))
	if told = n.of(ask, n.at); told.Signers[0].SwitchedAt == 0 {
		t.Errorf("with its successor: %+v", told.Signers)
	}
}

// Nodes forget a mail server that is silent for longer than it may hold a key. A mail vendor signs on, whoever is silent.
func TestMailVendorHasAKeyUntilItSaysOtherwise(t *testing.T) {
	n, id := withDomain(t)
	says := func(keys ...uint32) {
		n.apply(state.RecordVendorStatus{Name: "ses", Domains: []state.VendorDomainReport{{Domain: id, VendorReport: state.VendorReport{State: state.VendorReady, Keys: keys}}}})
	}
	hold := keys.DefaultPolicy().EffectiveCacheTTL(n.at)
	n.RecordDelivery(id, 1, Signer{Token: "a", Name: "ses"})
	says(1)
	n.at += 100 * secondsOfDay
	use := n.DomainKeyReports(t.Context(), id, 1, 2)
	old, next := use[1], use[2]
	if e := old.Usage(hold, n.at); e.SignersSwitched || e.LastDeliveryAt != n.at || len(old.Signers) != 1 || old.Signers[0].Signer.Token != "a" {
		t.Errorf("the key that it has: %+v, %+v", e, old.Signers)
	}
	if e := next.Usage(hold, n.at); !e.SignersSwitched || e.LastDeliveryAt != 0 {
		t.Errorf("the key that it does not have: %+v", e)
	}
	says(1, 2) // from the call until the vendor has found the next key's record, both are in use
	old = n.DomainKeyReports(t.Context(), id, 1)[1]
	if on := old.SignersOnOldKey(hold, n.at); len(on) != 1 || on[0].Signer.Name != "ses" {
		t.Errorf("it has both: %+v", on)
	}
	says(2)
	old = n.DomainKeyReports(t.Context(), id, 1)[1]
	if e := old.Usage(hold, n.at); !e.SignersSwitched || e.LastDeliveryAt == n.at {
		t.Errorf("it has the next one: %+v", e)
	}
	says(1)
	n.apply(state.ForgetVendor{Name: "ses"})
	old = n.DomainKeyReports(t.Context(), id, 1)[1]
	if e := old.Usage(hold, n.at); !e.SignersSwitched {
		t.Errorf("it was forgotten: %+v", e)
	}
}
