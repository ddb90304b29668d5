package state

import (
	"fmt"
	"testing"

	"authd/cluster/state/accounts"
	"authd/cluster/state/apply"
	"authd/cluster/state/cow"
	"authd/cluster/state/nodes"
	"authd/cluster/state/platform"
	"authd/zone"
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
			RRsets:       []zone.RRset{mustRRset("www.p-dns.test", zone.TypeA, 300, "192.0.2.1")},
		},
		platform.PutPool{ID: "another", Spec: testPoolSpec()},
		platform.PutPool{ID: "default", Spec: other},
		nodes.SetCookieSecret{Secret: fakeCookieSecret(1)},
		nodes.PutSecret{Secret: nodes.Secret{Name: nodes.RootSecretName, Sealed: make([]byte, 64)}},
		accounts.AddWebhook{Webhook: accounts.Webhook{ID: "h1", URL: "https://hooks.example/"}},
		accounts.AddAccessToken{Token: accounts.AccessToken{ID: "a1", Hash: [32]byte{1}, Role: accounts.RoleAdmin}},
		SetRecords{
			Domain: testID(1),
			RRsets: []zone.RRset{mustRRset("www.send.customer.test", zone.TypeA, 300, "192.0.2.1")},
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
	t := st.tables().fork()
	t.audit = other.tables().audit
	return State{t: t}
}

// Memory corruption in a stored domain does not change the incrementally maintained checksum, but
// RecomputeChecksum detects it.
func TestRecomputeChecksumDetectsMemoryCorruption(t *testing.T) {
	f := newFixture(t)
	f.mustApply(newAddDomain(testID(1), "send.customer.test", zone.ModeCNAME, "acme"))
	if f.st.RecomputeChecksum(nil) != f.st.Checksum() {
		t.Fatal("Checksum() differs from RecomputeChecksum before the corruption")
	}
	corrupt := f.st.tables().fork()
	r, _ := corrupt.domains.Get(testID(1).tableKey())
	flipped := []byte(r.answers)
	flipped[len(flipped)/2] ^= 1
	cow.Put(&corrupt.domains.Table, testID(1).tableKey(), storedDomain{r.encodedFields, zone.Answers(flipped)})
	st := State{t: corrupt}
	if st.Checksum() != f.st.Checksum() || st.RecomputeChecksum(nil) == st.Checksum() {
		t.Errorf("Checksum() = %x before and %x after the corruption, RecomputeChecksum = %x; want only the last to differ", f.st.Checksum(), st.Checksum(), st.RecomputeChecksum(nil))
	}
}

// BenchmarkChecksum compares Checksum, whose cost does not depend on the number of domains, with
// RecomputeChecksum, which reads all of them.
func BenchmarkChecksum(b *testing.B) {
	p := newStateWithDNSIndex(b, 10_000)
	b.Run("incremental", func(b *testing.B) {
		for b.Loop() {
			p.st.Checksum()
		}
	})
	b.Run("recomputed", func(b *testing.B) {
		for b.Loop() {
			p.st.RecomputeChecksum(nil)
		}
	})
}
