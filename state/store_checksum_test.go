package state

import (
	"fmt"
	"testing"

	"authd/state/accounts"
	"authd/state/apply"
	"authd/state/nodes"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// Any difference between two states must show in their checksums.
func TestChecksumDistinguishesStates(t *testing.T) {
	f := newFixture(t)
	f.mustApply(SetSettings{Settings: Settings{ClusterID: "test", VerificationDisabled: true}})
	f.mustApply(newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme"))
	other := testPoolSpec()
	other.SPFAll = "-all"
	seen := map[apply.Checksum]string{f.st.Checksum(): "the initial state"}
	for _, c := range []Command{
		accounts.AddTenant{ID: "another", Name: "Another"},
		accounts.PatchTenant{ID: "acme", Suspended: new(true)},
		accounts.PatchTenant{ID: "acme", Name: new("Renamed")},
		SetRecords{
			PlatformApex: mustName("p-dns.test"),
			RRsets:       []dnsdata.RRset{mustRRset("www.p-dns.test", dnsdata.TypeA, 300, "192.0.2.1")},
		},
		platform.PutPool{ID: "another", Spec: testPoolSpec()},
		platform.PutPool{ID: "default", Spec: other},
		nodes.SetCookieSecret{Secret: fakeCookieSecret(1)},
		nodes.PutSecret{Secret: nodes.Secret{Name: nodes.RootSecretName, Sealed: make([]byte, 64)}},
		accounts.AddWebhook{Webhook: accounts.Webhook{ID: "h1", URL: "https://hooks.example/"}},
		accounts.AddAccessToken{Token: accounts.AccessToken{ID: "a1", Hash: [32]byte{1}, Role: accounts.RoleAdmin}},
		SetRecords{
			Domain: testID(1),
			RRsets: []dnsdata.RRset{mustRRset("www.send.customer.test", dnsdata.TypeA, 300, "192.0.2.1")},
		},
		DeleteDomain{ID: testID(1), Immediate: true},
		CheckConsistency{}, // changes only the applied index, which is enough
	} {
		next, results, _ := f.st.Apply(f.st.Index()+1,
			[]Entry{{At: f.st.Time(), Actor: "a", Reason: "a test", Command: c}})
		if results[0].Rejection != nil {
			t.Fatalf("%T: %s", c, results[0].Rejection.Message)
		}
		sum := withAuditLogOf(next, f.st).Checksum()
		if prev, dup := seen[sum]; dup {
			t.Errorf("checksum after %+v equals that of %s", c, prev)
		}
		seen[sum] = fmt.Sprintf("%T", c)
	}
	withEvent, _, _ := f.st.Apply(f.st.Index()+1,
		[]Entry{{At: f.st.Time(), Command: RecordClusterEvent{Action: NodeMoved, Node: "node-2"}}})
	if withEvent.Checksum() == withAuditLogOf(withEvent, f.st).Checksum() {
		t.Error("an audit event does not affect the checksum")
	}
}

// withAuditLogOf returns st with the audit log of other. Every change emits an event, which alone
// would make all checksums differ.
func withAuditLogOf(st, other State) State {
	w := st.fork()
	w.audit = other.audit
	return w.State
}

// recomputeChecksum computes [State.Checksum] from all data, ignoring the sums that st maintains.
func recomputeChecksum(st State) apply.Checksum {
	total := st.headerChecksum()
	add := func(v apply.Checksum) bool {
		total += v
		return true
	}
	st.domains.Scan(func(_ string, r storedDomain) bool { return add(r.checksum()) })
	st.tombstones.ids.Scan(func(v [16]byte) bool { return add(apply.HashStrings(apply.SeedIDTombstone, string(v[:]))) })
	st.tombstones.names.Scan(func(v [16]byte) bool {
		return add(apply.HashStrings(apply.SeedNameTombstone, string(v[:])))
	})
	st.idempotentResults.byKey.Scan(func(key string, v cachedResult) bool { return add(v.checksum(key)) })
	reloaded := Empty().fork().accounts
	for tenant := range st.accounts.StoredTenants() {
		reloaded.LoadTenant(tenant)
	}
	for token := range st.accounts.Tokens() {
		reloaded.LoadToken(token)
	}
	return total + reloaded.Checksum()
}

// The cost of Checksum must not depend on the number of domains.
func BenchmarkChecksum(b *testing.B) {
	p := newStateWithDNSIndex(b, 10_000)
	for b.Loop() {
		p.st.Checksum()
	}
}
