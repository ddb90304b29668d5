package state

import (
	"bytes"
	"testing"

	"authd/keys"
	"authd/state/apply"
	"authd/state/nodes"
)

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
