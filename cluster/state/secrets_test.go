package state

import (
	"bytes"
	"testing"

	"authd/cluster/state/apply"
	"authd/cluster/state/nodes"
	"authd/keys"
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

// The root secret survives a restore. The Domain Connect key comes from the backup, because its
// public key is in a platform zone, which the backup replaces.
func TestRestoreKeepsOnlyCurrentRootSecret(t *testing.T) {
	f := newFixture(t)
	put := func(name string, fill byte) {
		f.mustApply(nodes.PutSecret{
			Secret:  nodes.Secret{Name: name, Sealed: bytes.Repeat([]byte{fill}, keys.SealedOverhead+32)},
			Replace: true,
		})
	}
	put("domain-connect", 1)
	early := f.st // before the leader created the root secret
	put(nodes.RootSecretName, 2)
	backup := f.st
	put("domain-connect", 3)
	put(nodes.RootSecretName, 4)
	for name, st := range map[string]State{"with a root secret": backup, "without": early} {
		next := mustRestore(t, st, f.st, f.st)
		root, _ := next.Nodes().Secret(nodes.RootSecretName)
		other, _ := next.Nodes().Secret("domain-connect")
		if len(next.Nodes().Secrets()) != 2 || root.Sealed[0] != 4 || other.Sealed[0] != 1 {
			t.Errorf("backup %s: root secret = %v, other secret = %v; want the cluster's root secret and the backup's other secret", name, root, other)
		}
	}
}

func TestRestoreKeepsClusterCA(t *testing.T) {
	current, backup := newFixture(t), newFixture(t)
	current.mustApply(nodes.SetCA{CA: nodes.CA{Certificate: []byte("ours"), SealedKey: []byte("sealed")}})
	backup.mustApply(nodes.SetCA{CA: nodes.CA{Certificate: []byte("theirs"), SealedKey: []byte("sealed")}})
	if got := string(mustRestore(t, backup.st, current.st, current.st).Nodes().CA().Certificate); got != "ours" {
		t.Errorf("CA certificate after the restore = %q, want the cluster's own", got)
	}
}

// A backup does not reflect nodes that were marked down or up after it was made.
func TestRestoreKeepsDownNodes(t *testing.T) {
	f := newFixture(t)
	f.mustApply(nodes.MarkDown{Node: "node-2", Down: true})
	backup := f.st
	f.mustApply(nodes.MarkDown{Node: "node-3", Down: true})
	f.mustApply(nodes.MarkDown{Node: "node-2"})
	if down := mustRestore(t, backup, f.st, f.st).Nodes().DownNodes(); len(down) != 1 || down[0].ID != "node-3" {
		t.Errorf("DownNodes() after the restore = %+v, want only node-3", down)
	}
}
