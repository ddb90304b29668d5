package nodes

import (
	"slices"
	"strings"
	"testing"

	"authd/cluster/state/apply"
	"authd/cluster/state/apply/applytest"
)

func invitation(id string, secret byte, expires int64) Invitation {
	return Invitation{ID: id, Address: "192.0.2.14:7301", Voter: true, Hash: [32]byte{secret}, ExpiresAt: expires}
}

func TestJoinTokenIsGoodOnceForOneNodeAndNotForLong(t *testing.T) {
	w := newWorld(t)
	w.Refuse(InviteNode{invitation("node-4", 1, w.At+60)}, apply.KindInvalid, "", "no CA")
	w.Must(SetAuthority{Authority{[]byte("certificate"), []byte("sealed")}})
	w.Must(InviteNode{invitation("node-4", 1, w.At+60)})
	w.Must(InviteNode{invitation("node-5", 2, w.At+60)})

	w.Refuse(AdmitNode{"node-4", [32]byte{2}}, apply.KindNotFound, "token", "not the join token")
	w.Refuse(AdmitNode{"node-6", [32]byte{1}}, apply.KindNotFound, "id", "not invited")
	w.Must(AdmitNode{"node-4", [32]byte{1}})
	w.Refuse(AdmitNode{"node-4", [32]byte{1}}, apply.KindConflict, "token", "used before")
	if i, ok := w.n.Invited("node-4"); !ok || i.AdmittedAt == 0 || !i.Voter || i.Good([32]byte{1}, w.At) {
		t.Errorf("%+v", i)
	}

	w.later(60)
	w.Refuse(AdmitNode{"node-5", [32]byte{2}}, apply.KindConflict, "token", "expired")
	w.Must(InviteNode{invitation("node-5", 3, w.At+60)})
	w.Refuse(AdmitNode{"node-5", [32]byte{2}}, apply.KindNotFound, "token")
	w.Must(AdmitNode{"node-5", [32]byte{3}})

	w.Must(SettleNode{ID: "node-4"})
	if changed, r := w.Apply(w.World, SettleNode{ID: "node-4"}); changed || r != nil {
		t.Errorf("again: %+v", r)
	}
	if _, ok := w.n.Invited("node-4"); ok {
		t.Error("still invited")
	}
}

func TestNodeAddedWithoutAVoteNeverVotesUntilItIsRemoved(t *testing.T) {
	w := newWorld(t)
	w.Must(SetAuthority{Authority{[]byte("certificate"), []byte("sealed")}})
	admit := func(id string, secret byte, voter bool) {
		i := invitation(id, secret, w.At+60)
		i.Voter = voter
		w.Must(InviteNode{i})
		w.Must(AdmitNode{id, i.Hash})
	}
	admit("node-5", 1, false)
	admit("node-4", 2, false)
	admit("node-6", 3, true)
	w.Must(SettleNode{ID: "node-4"})
	if !w.n.NeverVotes("node-4") || !w.n.NeverVotes("node-5") || w.n.NeverVotes("node-6") {
		t.Errorf("never vote: %v", w.n.neverVote)
	}
	w.Must(SettleNode{ID: "node-4", Removed: true}) // another node may get its name
	admit("node-5", 4, true)
	if len(w.n.neverVote) != 0 {
		t.Errorf("never vote: %v", w.n.neverVote)
	}
}

func TestNamesOfNodesAreNeverUsedAgain(t *testing.T) {
	w := newWorld(t)
	w.Must(SetAuthority{Authority{[]byte("certificate"), []byte("sealed")}})
	if got := w.n.NextID([]string{"node-1", "fra-7"}); got != "node-2" {
		t.Errorf("after node-1: %s", got)
	}
	i := invitation("node-2", 1, w.At+60)
	w.Must(InviteNode{i})
	if got := w.n.NextID([]string{"node-1"}); got != "node-3" {
		t.Errorf("while node-2 is invited: %s", got)
	}
	w.Must(AdmitNode{"node-2", i.Hash})
	w.Must(SettleNode{ID: "node-2", Removed: true})
	w.Must(SettleNode{ID: "node-4", Removed: true}) // it founded the cluster
	if got := w.n.NextID([]string{"node-1"}); got != "node-5" {
		t.Errorf("after the removal of node-4: %s", got)
	}
}

func TestInvitationsAreCheckedAndBounded(t *testing.T) {
	w := newWorld(t)
	w.Must(SetAuthority{Authority{[]byte("certificate"), []byte("sealed")}})
	for _, bad := range []struct {
		field  string
		change func(*Invitation)
	}{
		{"id", func(i *Invitation) { i.ID = "" }},
		{"id", func(i *Invitation) { i.ID = "Node 4" }},
		{"id", func(i *Invitation) { i.ID = strings.Repeat("n", 64) }},
		{"address", func(i *Invitation) { i.Address = "" }},
		{"address", func(i *Invitation) { i.Address = "a b" }},
		{"api", func(i *Invitation) { i.API = []string{"node-1"} }}, // another node's id
		{"api", func(i *Invitation) { i.API = []string{"10.0.0.14", "10.0.0.14:8301"} }},
		{"api", func(i *Invitation) { i.API = []string{"API.example.com"} }}, // not its one spelling
		{"api", func(i *Invitation) { i.API = []string{"0.0.0.0"} }},
		{"api", func(i *Invitation) { i.API = []string{"fe80::1%eth0"} }},
		{"api", func(i *Invitation) { i.API = []string{"*.example.com"} }},
		{"api", func(i *Invitation) { i.API = []string{""} }},
		{"api", func(i *Invitation) { i.API = slices.Repeat([]string{"10.0.0.14"}, maxAPIHosts+1) }},
		{"hash", func(i *Invitation) { i.Hash = [32]byte{} }},
		{"admitted_at", func(i *Invitation) { i.AdmittedAt = 1 }},
		{"expires_at", func(i *Invitation) { i.ExpiresAt = w.At }},
		{"expires_at", func(i *Invitation) { i.ExpiresAt = w.At + MaxInvitationLife + 1 }},
	} {
		i := invitation("node-4", 1, w.At+60)
		bad.change(&i)
		w.Refuse(InviteNode{i}, apply.KindInvalid, bad.field)
	}
	w.Refuse(SetAuthority{}, apply.KindInvalid, "certificate")
	w.Refuse(SetAuthority{Authority{[]byte("c"), make([]byte, maxAuthority+1)}}, apply.KindInvalid, "sealed")
	for n := range maxInvitations {
		w.Must(InviteNode{invitation("n"+strings.Repeat("x", n%60)+string(rune('a'+n/60)), byte(n+1), w.At+60)})
	}
	w.Refuse(InviteNode{invitation("more", 1, w.At+60)}, apply.KindInvalid, "id", "at most 64")
	w.later(60)
	w.Must(InviteNode{invitation("more", 1, w.At+60)}) // those before have expired
	if n := len(w.n.Invitations()); n != 1 {
		t.Errorf("%d invitations are left", n)
	}
}

func TestInvitationIsGoodForItsSecretUntilItEnds(t *testing.T) {
	i := invitation("node-4", 1, applytest.Start+60)
	if !i.Good([32]byte{1}, applytest.Start+59) || i.Good([32]byte{1}, applytest.Start+60) || i.Good([32]byte{2}, applytest.Start) {
		t.Error("an invitation is good for another secret, or past its end, or not before")
	}
	w := newWorld(t)
	w.Must(SetAuthority{Authority{[]byte("certificate"), []byte("sealed")}})
	w.Must(InviteNode{invitation("node-4", 1, w.At+60)})
	w.Must(InviteNode{invitation("node-4", 2, w.At+60)})
	if all := w.n.Invitations(); len(all) != 1 || all[0].Hash != [32]byte{2} {
		t.Errorf("the invitation before is not void: %+v", all)
	}
	w.Must(AdmitNode{"node-4", [32]byte{2}})
	w.later(3600)
	w.Must(InviteNode{invitation("node-5", 3, w.At+60)})
	if _, ok := w.n.Invited("node-4"); !ok {
		t.Error("a node that was let in and does not vote yet is forgotten")
	}
}
