package state

import (
	"bytes"
	"testing"

	"authd/keys"
	"authd/state/apply"
	"authd/state/nodes"
)

// withKEKVersion returns a copy of a fake sealed key whose header names the given KEK version.
func withKEKVersion(version uint16, sealed []byte) []byte {
	return append([]byte{byte(version >> 8), byte(version)}, sealed[2:]...)
}

func TestResealIsCompareAndSwap(t *testing.T) {
	f := newFixtureWithDomains(t, 1)
	original := f.domain(testID(1)).Rings[0].Slots[0].Key.SealedPrivateKey
	reseal := func(version uint16, old []byte) Reseal {
		return Reseal{
			[]ResealedKey{{Domain: testID(1), OldCiphertextPrefix: old, Sealed: withKEKVersion(version, original)}},
		}
	}
	checkNoOp := func(desc string, c Reseal) {
		t.Helper()
		if r := f.apply(c); r.Rejection != nil || r.Changed {
			t.Errorf("%s: result = %+v, want accepted without change", desc, r)
		}
	}
	checkNoOp("no KEK version set", reseal(2, original[:16]))
	f.mustApply(SetKEK{2})
	if backlog := f.st.NumKeysToReseal(); backlog != 2 {
		t.Errorf("NumKeysToReseal() = %d, want 2", backlog)
	}
	serial := f.domain(testID(1)).Serial
	checkNoOp("wrong old prefix", reseal(2, bytes.Repeat([]byte{9}, 14)))
	checkNoOp("empty old prefix", reseal(2, nil))
	checkNoOp("wrong KEK version", reseal(3, original[:16]))
	checkNoOp("unknown domain", Reseal{
		[]ResealedKey{{Domain: testID(9), OldCiphertextPrefix: original[:16], Sealed: withKEKVersion(2, original)}},
	})
	checkNoOp("different length", Reseal{
		[]ResealedKey{
			{
				Domain:              testID(1),
				OldCiphertextPrefix: original[:16],
				Sealed:              withKEKVersion(2, append(bytes.Clone(original), 0)),
			},
		},
	})
	f.mustApply(reseal(2, original[:16]))
	checkNoOp("already resealed", reseal(2, original[:16]))
	got := f.domain(testID(1)).Rings[0].Slots[0].Key.SealedPrivateKey
	if !bytes.Equal(got, withKEKVersion(2, original)) {
		t.Errorf("sealed key = %q, want the original under version 2", got)
	}
	if f.st.NumKeysToReseal() != 1 {
		t.Errorf("NumKeysToReseal() = %v, want 1", f.st.NumKeysToReseal())
	}
	if f.st.SealedCountByKEK()[2] != 1 {
		t.Errorf("SealedCountByKEK() = %v, want one key under version 2", f.st.SealedCountByKEK())
	}
	if after := f.domain(testID(1)).Serial; after != serial {
		t.Errorf("Reseal changed the serial from %d to %d, although DNS answers are the same", serial, after)
	}
	f.mustReject(SetKEK{0}, apply.KindInvalid, "version")
	f.mustReject(Reseal{make([]ResealedKey, MaxResealBatch+1)}, apply.KindInvalid, "keys")
	f.checkInvariants()
}

// The sealed private key of a revoked key must not remain in a snapshot or
// in the counts per KEK.
func TestRevocationErasesPrivateKey(t *testing.T) {
	f := newFixtureWithDomains(t, 1)
	f.advanceClock(1)
	sealed := f.domain(testID(1)).Rings[0].Slots[0].Key.SealedPrivateKey
	if !bytes.Contains(mustSnapshot(t, f.st), sealed) {
		t.Fatal("snapshot does not contain the active private key")
	}
	f.startRotation(emergencyFor(testID(1), StolenSigned))
	f.runFor(hour)
	if bytes.Contains(mustSnapshot(t, f.st), sealed) {
		t.Error("private key remains after revocation")
	}
	standby := f.domain(testID(1)).Rings[0].Slots[1].Key.SealedPrivateKey
	f.entryTemplate.Reason = "gone"
	f.mustApply(DeleteDomain{ID: testID(1), Immediate: true})
	if bytes.Contains(mustSnapshot(t, f.st), standby) || len(f.st.SealedCountByKEK()) > 0 {
		t.Errorf("private key remains after the domain's removal; SealedCountByKEK() = %v", f.st.SealedCountByKEK())
	}
}

// The CA's key counts toward the reseal backlog, and resealing must not overwrite a CA that was set
// in the meantime.
func TestResealCAKeyIsCompareAndSwap(t *testing.T) {
	f := newFixture(t)
	original := withKEKVersion(1, []byte("..a nonce of 12 and the key"))
	f.mustApply(nodes.SetCA{CA: nodes.CA{Certificate: []byte("certificate"), SealedKey: original}})
	f.mustApply(SetKEK{2})
	if f.st.NumKeysToReseal() != 1 || f.st.SealedCountByKEK()[1] != 1 {
		t.Fatalf("backlog = %d, counts = %v; want one key under version 1",
			f.st.NumKeysToReseal(), f.st.SealedCountByKEK())
	}
	resealCA := Reseal{[]ResealedKey{{OldCiphertextPrefix: original[:14], Sealed: withKEKVersion(2, original)}}}
	other := withKEKVersion(1, []byte("..another nonce and another"))
	f.mustApply(nodes.SetCA{CA: nodes.CA{Certificate: []byte("another CA"), SealedKey: other}})
	if r := f.apply(resealCA); r.Changed || !bytes.Equal(f.st.Nodes().CA().SealedKey, other) {
		t.Fatal("resealing the former CA's key overwrote the current CA's key")
	}
	f.mustApply(nodes.SetCA{CA: nodes.CA{Certificate: []byte("certificate"), SealedKey: original}})
	f.mustApply(resealCA)
	a := f.st.Nodes().CA()
	if !bytes.Equal(a.SealedKey, withKEKVersion(2, original)) {
		t.Errorf("SealedKey = %q, want the original under version 2", a.SealedKey)
	}
	if string(a.Certificate) != "certificate" {
		t.Errorf("Certificate = %q, want it unchanged", a.Certificate)
	}
	if f.st.NumKeysToReseal() != 0 {
		t.Errorf("NumKeysToReseal() = %v, want 0", f.st.NumKeysToReseal())
	}
}

func TestPutAndResealSecret(t *testing.T) {
	f := newFixture(t)
	sealed := func(version uint16, fill byte) []byte {
		b := bytes.Repeat([]byte{fill}, keys.SealedOverhead+32)
		b[0], b[1] = byte(version>>8), byte(version)
		return b
	}
	root := nodes.PutSecret{Secret: nodes.Secret{Name: nodes.RootSecretName, Sealed: sealed(1, 7)}}
	f.mustApply(root)
	if f.mustApply(root).Changed {
		t.Error("repeated PutSecret: Changed = true, want false")
	}
	other := root
	other.Secret.Sealed = sealed(1, 8)
	f.mustReject(other, apply.KindConflict, "name") // a later leader must not replace the first leader's secret
	other.Replace = true
	f.mustApply(other)
	for name, c := range map[string]nodes.PutSecret{
		"no name":   {Secret: nodes.Secret{Name: "", Sealed: sealed(1, 1)}},
		"too short": {Secret: nodes.Secret{Name: "x", Sealed: make([]byte, 5)}},
		"too long":  {Secret: nodes.Secret{Name: "x", Sealed: make([]byte, 32<<10+1)}},
	} {
		if r := f.apply(c); r.Rejection == nil {
			t.Errorf("%s: PutSecret was accepted, want a rejection", name)
		}
	}
	f.mustApply(SetKEK{2})
	if backlog := f.st.NumKeysToReseal(); backlog != 1 {
		t.Errorf("NumKeysToReseal() = %d, want 1", backlog)
	}
	old := other.Secret.Sealed
	for name, h := range map[string]ResealedKey{
		"wrong old prefix": {
			Secret:              nodes.RootSecretName,
			OldCiphertextPrefix: sealed(1, 7)[:14],
			Sealed:              sealed(2, 9),
		},
		"no such secret": {Secret: "x", OldCiphertextPrefix: old[:14], Sealed: sealed(2, 9)},
	} {
		if f.mustApply(Reseal{[]ResealedKey{h}}).Changed {
			t.Errorf("%s: Changed = true, want false", name)
		}
	}
	f.mustApply(Reseal{
		[]ResealedKey{{Secret: nodes.RootSecretName, OldCiphertextPrefix: old[:14], Sealed: sealed(2, 9)}},
	})
	s, ok := f.st.Nodes().Secret(nodes.RootSecretName)
	if !ok || !bytes.Equal(s.Sealed, sealed(2, 9)) || f.st.NumKeysToReseal() != 0 {
		t.Errorf("after Reseal: secret = %v, backlog = %d; want the resealed secret, 0", s, f.st.NumKeysToReseal())
	}
	if _, ok := f.st.WithoutSecrets().Nodes().Secret(nodes.RootSecretName); ok {
		t.Error("WithoutSecrets() still has the root secret")
	}
}

// The new cluster has other nodes, and the CA of the recovery file.
func TestRestoreForgetsOldNodes(t *testing.T) {
	f := newFixture(t)
	f.mustApply(nodes.SetCA{CA: nodes.CA{Certificate: []byte("old"), SealedKey: []byte("sealed")}})
	f.mustApply(nodes.MarkDown{Node: "node-2", Down: true})
	got := mustRestore(t, f.st, f.now).Nodes()
	if len(got.DownNodes()) > 0 || got.CA().Certificate != nil {
		t.Errorf("after the restore, DownNodes() = %+v and CA() = %+v, want neither", got.DownNodes(), got.CA())
	}
}
