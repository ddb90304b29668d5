package state

import (
	"bytes"
	"fmt"
	"testing"

	"authd/cluster/state/accounts"
	"authd/cluster/state/apply"
	"authd/cluster/state/nodes"
	"authd/cluster/state/platform"
	"authd/zone"
)

// Whatever differs between two machines shows in their sums.
func TestSumTellsMachinesApart(t *testing.T) {
	w := newWorld(t)
	w.must(SetSettings{Settings: Settings{ClusterID: "test", VerificationDisabled: true}})
	w.must(domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme"))
	other := spec()
	other.SPFAll = "-all"
	seen := map[apply.Checksum]string{w.m.Checksum(): "the machine"}
	for _, c := range []Command{
		accounts.AddTenant{ID: "another", Name: "Another"},
		accounts.PatchTenant{ID: "acme", Suspended: new(true)},
		atMost("acme", 7),
		accounts.PatchTenant{ID: "acme", MaxBytes: new(uint32(7))},
		accounts.PatchTenant{ID: "acme", MaxChanges: new(uint32(7))},
		SetRecords{Apex: name("p-dns.test"), Sets: []zone.RRset{rrset("www.p-dns.test", zone.TypeA, 300, "192.0.2.1")}},
		platform.PutPool{ID: "another", Spec: spec()},
		platform.PutPool{ID: "default", Spec: other},
		nodes.SetCookieSecret{Secret: secretOf(1)},
		nodes.PutSecret{Secret: nodes.Secret{Name: nodes.RootSecretName, Sealed: make([]byte, 64)}},
		accounts.AddWebhook{Webhook: accounts.Webhook{ID: "h1", URL: "https://hooks.example/"}},
		accounts.AddAccessToken{Token: accounts.AccessToken{ID: "a1", Hash: [32]byte{1}, Scope: accounts.ScopeAdmin}},
		SetRecords{Domain: tok(1), Sets: []zone.RRset{rrset("www.send.customer.test", zone.TypeA, 300, "192.0.2.1")}},
		DeleteDomain{ID: tok(1), Immediate: true},
		CheckConsistency{}, // nothing but the index, and that is enough
	} {
		next, results, _ := w.m.Apply(w.m.Index()+1, []Entry{{At: w.m.Time(), Actor: "a", Reason: "a test", Command: c}})
		if results[0].Rejection != nil {
			t.Fatalf("%T: %s", c, results[0].Rejection.Message)
		}
		sum := unaudited(next, w.m).Checksum()
		if before, twice := seen[sum]; twice {
			t.Errorf("after %+v the sum is that of %s", c, before)
		}
		seen[sum] = fmt.Sprintf("%T", c)
	}
	noted, _, _ := w.m.Apply(w.m.Index()+1, []Entry{{At: w.m.Time(), Command: RecordClusterEvent{Event: "node.added", Node: "node-2"}}})
	if noted.Checksum() == unaudited(noted, w.m).Checksum() {
		t.Error("an entry of the audit does not show in the sum")
	}
}

// unaudited is a machine with the audit of another: every change has an entry there,
// which would tell all sums apart.
func unaudited(m, other State) State {
	t := m.tables().fork()
	t.audit = other.tables().audit
	return State{t: t}
}

// Memory that went bad after a domain was stored does not change the sum that is
// kept; counting anew finds it.
func TestScrubFindsMemoryThatWentBad(t *testing.T) {
	w := newWorld(t)
	w.must(domainOf(tok(1), "send.customer.test", zone.ModeCNAME, "acme"))
	if w.m.RecomputeChecksum(nil) != w.m.Checksum() {
		t.Fatal("nothing is wrong yet")
	}
	bad := w.m.tables().fork()
	r, _ := bad.domains.Get(tok(1).key())
	flipped := []byte(r.branch)
	flipped[len(flipped)/2] ^= 1
	bad.domains.Set(tok(1).key(), record{r.meta, zone.Answers(flipped)})
	m := State{t: bad}
	if m.Checksum() != w.m.Checksum() || m.RecomputeChecksum(nil) == m.Checksum() {
		t.Errorf("kept %x and %x, counted %x", w.m.Checksum(), m.Checksum(), m.RecomputeChecksum(nil))
	}
}

func TestSumSurvivesTheSnapshot(t *testing.T) {
	f := newFleet(t, 300)
	back, err := ReadSnapshot(bytes.NewReader(snapshot(t, f.m)))
	if err != nil {
		t.Fatal(err)
	}
	if back.Checksum() != f.m.Checksum() || back.RecomputeChecksum(nil) != back.Checksum() {
		t.Errorf("%x before, %x and %x after", f.m.Checksum(), back.Checksum(), back.RecomputeChecksum(nil))
	}
}

// BenchmarkSum: the same in any fleet, against Scrub, which reads all of it.
func BenchmarkSum(b *testing.B) {
	f := newFleet(b, 10_000)
	b.Run("kept", func(b *testing.B) {
		for b.Loop() {
			f.m.Checksum()
		}
	})
	b.Run("counted", func(b *testing.B) {
		for b.Loop() {
			f.m.RecomputeChecksum(nil)
		}
	})
}
