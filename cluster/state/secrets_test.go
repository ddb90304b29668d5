package state

import (
	"bytes"
	"testing"

	"authd/cluster/state/apply"
	"authd/cluster/state/nodes"
	"authd/keys"
)

func TestSecretsOfThePlatform(t *testing.T) {
	w := newWorld(t)
	sealed := func(version uint16, fill byte) []byte {
		b := bytes.Repeat([]byte{fill}, keys.SealedOverhead+32)
		b[0], b[1] = byte(version>>8), byte(version)
		return b
	}
	root := nodes.PutSecret{Secret: nodes.Secret{Name: nodes.RootSecretName, Sealed: sealed(1, 7)}}
	w.must(root)
	if w.must(root).Changed {
		t.Error("the same secret again changed something")
	}
	other := root
	other.Secret.Sealed = sealed(1, 8)
	w.refuse(other, apply.KindConflict, "name") // a second leader must not replace what the first made
	other.Replace = true
	w.must(other)
	for name, c := range map[string]nodes.PutSecret{
		"no name":   {Secret: nodes.Secret{Name: "", Sealed: sealed(1, 1)}},
		"too short": {Secret: nodes.Secret{Name: "x", Sealed: make([]byte, 5)}},
		"too long":  {Secret: nodes.Secret{Name: "x", Sealed: make([]byte, 32<<10+1)}},
	} {
		if r := w.do(c); r.Rejection == nil {
			t.Errorf("%s: accepted", name)
		}
	}
	w.must(SetKEK{2})
	if left := w.m.ResealBacklog(); left != 1 {
		t.Errorf("%d to seal anew, want the secret", left)
	}
	old := other.Secret.Sealed
	for name, h := range map[string]ResealedKey{
		"another was seen": {Secret: nodes.RootSecretName, OldPrefix: sealed(1, 7)[:14], Sealed: sealed(2, 9)},
		"no such secret":   {Secret: "x", OldPrefix: old[:14], Sealed: sealed(2, 9)},
	} {
		if w.must(Reseal{[]ResealedKey{h}}).Changed {
			t.Errorf("%s: replaced", name)
		}
	}
	w.must(Reseal{[]ResealedKey{{Secret: nodes.RootSecretName, OldPrefix: old[:14], Sealed: sealed(2, 9)}}})
	if s, ok := w.m.Nodes().Secret(nodes.RootSecretName); !ok || !bytes.Equal(s.Sealed, sealed(2, 9)) || w.m.ResealBacklog() != 0 {
		t.Errorf("after it was sealed anew: %v, %d left", s, w.m.ResealBacklog())
	}
	if _, ok := w.m.WithoutSecrets().Nodes().Secret(nodes.RootSecretName); ok {
		t.Error("a machine without secrets has one")
	}
}

// The key of Domain Connect has its public key in a platform zone, which the backup replaces.
func TestARestoreKeepsSecretsTogetherWithTheirRecords(t *testing.T) {
	w := newWorld(t)
	put := func(name string, fill byte) {
		w.must(nodes.PutSecret{Secret: nodes.Secret{Name: name, Sealed: bytes.Repeat([]byte{fill}, keys.SealedOverhead+32)}, Replace: true})
	}
	put("domain-connect", 1)
	early := w.m // before the leader made the root secret
	put(nodes.RootSecretName, 2)
	backup := w.m
	put("domain-connect", 3)
	put(nodes.RootSecretName, 4)
	for name, m := range map[string]State{"with a root secret": backup, "without": early} {
		next := succeed(t, m, w.m, w.m)
		root, _ := next.Nodes().Secret(nodes.RootSecretName)
		other, _ := next.Nodes().Secret("domain-connect")
		if len(next.Nodes().Secrets()) != 2 || root.Sealed[0] != 4 || other.Sealed[0] != 1 {
			t.Errorf("a backup %s: the root secret is %v, the other %v", name, root, other)
		}
	}
}

func TestRestoredBackupKeepsTheClustersOwnAuthority(t *testing.T) {
	here, backup := newWorld(t), newWorld(t)
	here.must(nodes.SetCA{CA: nodes.CA{Certificate: []byte("ours"), SealedKey: []byte("sealed")}})
	backup.must(nodes.SetCA{CA: nodes.CA{Certificate: []byte("theirs"), SealedKey: []byte("sealed")}})
	if got := string(succeed(t, backup.m, here.m, here.m).Nodes().CA().Certificate); got != "ours" {
		t.Errorf("authority %q", got)
	}
}

// A backup that was made before knows nothing of a node that was declared off since, nor of one that is on again.
func TestARestoreKeepsWhichNodesAreOff(t *testing.T) {
	w := newWorld(t)
	w.must(nodes.MarkDown{Node: "node-2", Down: true})
	backup := w.m
	w.must(nodes.MarkDown{Node: "node-3", Down: true})
	w.must(nodes.MarkDown{Node: "node-2"})
	if off := succeed(t, backup, w.m, w.m).Nodes().DownNodes(); len(off) != 1 || off[0].ID != "node-3" {
		t.Errorf("after a restore, %+v are off", off)
	}
}
