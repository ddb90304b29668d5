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
	w.MustReject(InviteNode{invitation("node-4", 1, w.Now+60)}, apply.KindInvalid, "", "no CA")
	w.MustApply(SetCA{CA{[]byte("certificate"), []byte("sealed")}})
	w.MustApply(InviteNode{invitation("node-4", 1, w.Now+60)})
	w.MustApply(InviteNode{invitation("node-5", 2, w.Now+60)})

	w.MustReject(AdmitNode{"node-4", [32]byte{2}}, apply.KindNotFound, "token", "not the join token")
	w.MustReject(AdmitNode{"node-6", [32]byte{1}}, apply.KindNotFound, "id", "not invited")
	w.MustApply(AdmitNode{"node-4", [32]byte{1}})
	w.MustReject(AdmitNode{"node-4", [32]byte{1}}, apply.KindConflict, "token", "used before")
	if i, ok := w.n.InvitationFor("node-4"); !ok || i.AdmittedAt == 0 || !i.Voter || i.IsValid([32]byte{1}, w.Now) {
		t.Errorf("%+v", i)
	}

	w.later(60)
	w.MustReject(AdmitNode{"node-5", [32]byte{2}}, apply.KindConflict, "token", "expired")
	w.MustApply(InviteNode{invitation("node-5", 3, w.Now+60)})
	w.MustReject(AdmitNode{"node-5", [32]byte{2}}, apply.KindNotFound, "token")
	w.MustApply(AdmitNode{"node-5", [32]byte{3}})

	w.MustApply(CloseInvitation{ID: "node-4"})
	if changed, r := w.Apply(w.Env, CloseInvitation{ID: "node-4"}); changed || r != nil {
		t.Errorf("again: %+v", r)
	}
	if _, ok := w.n.InvitationFor("node-4"); ok {
		t.Error("still invited")
	}
}

func TestNodeAddedWithoutAVoteNeverVotesUntilItIsRemoved(t *testing.T) {
	w := newWorld(t)
	w.MustApply(SetCA{CA{[]byte("certificate"), []byte("sealed")}})
	admit := func(id string, secret byte, voter bool) {
		i := invitation(id, secret, w.Now+60)
		i.Voter = voter
		w.MustApply(InviteNode{i})
		w.MustApply(AdmitNode{id, i.Hash})
	}
	admit("node-5", 1, false)
	admit("node-4", 2, false)
	admit("node-6", 3, true)
	w.MustApply(CloseInvitation{ID: "node-4"})
	if !w.n.IsPermanentNonvoter("node-4") || !w.n.IsPermanentNonvoter("node-5") || w.n.IsPermanentNonvoter("node-6") {
		t.Errorf("never vote: %v", w.n.neverVote)
	}
	w.MustApply(CloseInvitation{ID: "node-4", Removed: true}) // another node may get its name
	admit("node-5", 4, true)
	if len(w.n.neverVote) != 0 {
		t.Errorf("never vote: %v", w.n.neverVote)
	}
}

func TestNamesOfNodesAreNeverUsedAgain(t *testing.T) {
	w := newWorld(t)
	w.MustApply(SetCA{CA{[]byte("certificate"), []byte("sealed")}})
	if got := w.n.NextNodeID([]string{"node-1", "fra-7"}); got != "node-2" {
		t.Errorf("after node-1: %s", got)
	}
	i := invitation("node-2", 1, w.Now+60)
	w.MustApply(InviteNode{i})
	if got := w.n.NextNodeID([]string{"node-1"}); got != "node-3" {
		t.Errorf("while node-2 is invited: %s", got)
	}
	w.MustApply(AdmitNode{"node-2", i.Hash})
	w.MustApply(CloseInvitation{ID: "node-2", Removed: true})
	w.MustApply(CloseInvitation{ID: "node-4", Removed: true}) // it founded the cluster
	if got := w.n.NextNodeID([]string{"node-1"}); got != "node-5" {
		t.Errorf("after the removal of node-4: %s", got)
	}
}

func TestInvitationsAreCheckedAndBounded(t *testing.T) {
	w := newWorld(t)
	w.MustApply(SetCA{CA{[]byte("certificate"), []byte("sealed")}})
	for _, bad := range []struct {
		field  string
		change func(*Invitation)
	}{
		{"id", func(i *Invitation) { i.ID = "" }},
		{"id", func(i *Invitation) { i.ID = "Node 4" }},
		{"id", func(i *Invitation) { i.ID = strings.Repeat("n", 64) }},
		{"address", func(i *Invitation) { i.Address = "" }},
		{"address", func(i *Invitation) { i.Address = "a b" }},
		{"api", func(i *Invitation) { i.APIHosts = []string{"node-1"} }}, // another node's id
		{"api", func(i *Invitation) { i.APIHosts = []string{"10.0.0.14", "10.0.0.14:8301"} }},
		{"api", func(i *Invitation) { i.APIHosts = []string{"API.example.com"} }}, // not its one spelling
		{"api", func(i *Invitation) { i.APIHosts = []string{"0.0.0.0"} }},
		{"api", func(i *Invitation) { i.APIHosts = []string{"fe80::1%eth0"} }},
		{"api", func(i *Invitation) { i.APIHosts = []string{"*.example.com"} }},
		{"api", func(i *Invitation) { i.APIHosts = []string{""} }},
		{"api", func(i *Invitation) { i.APIHosts = slices.Repeat([]string{"10.0.0.14"}, maxAPIHosts+1) }},
		{"hash", func(i *Invitation) { i.Hash = [32]byte{} }},
		{"admitted_at", func(i *Invitation) { i.AdmittedAt = 1 }},
		{"expires_at", func(i *Invitation) { i.ExpiresAt = w.Now }},
		{"expires_at", func(i *Invitation) { i.ExpiresAt = w.Now + MaxInvitationTTL + 1 }},
	} {
		i := invitation("node-4", 1, w.Now+60)
		bad.change(&i)
		w.MustReject(InviteNode{i}, apply.KindInvalid, bad.field)
	}
	w.MustReject(SetCA{}, apply.KindInvalid, "certificate")
	w.MustReject(SetCA{CA{[]byte("c"), make([]byte, maxAuthority+1)}}, apply.KindInvalid, "sealed")
	for n := range maxInvitations {
		w.MustApply(InviteNode{invitation("n"+strings.Repeat("x", n%60)+string(rune('a'+n/60)), byte(n+1), w.Now+60)})
	}
	w.MustReject(InviteNode{invitation("more", 1, w.Now+60)}, apply.KindInvalid, "id", "at most 64")
	w.later(60)
	w.MustApply(InviteNode{invitation("more", 1, w.Now+60)}) // those before have expired
	if n := len(w.n.Invitations()); n != 1 {
		t.Errorf("%d invitations are left", n)
	}
}

func TestInvitationIsGoodForItsSecretUntilItEnds(t *testing.T) {
	i := invitation("node-4", 1, applytest.StartTime+60)
	if !i.IsValid([32]byte{1}, applytest.StartTime+59) || i.IsValid([32]byte{1}, applytest.StartTime+60) || i.IsValid([32]byte{2}, applytest.StartTime) {
		t.Error("an invitation is good for another secret, or past its end, or not before")
	}
	w := newWorld(t)
	w.MustApply(SetCA{CA{[]byte("certificate"), []byte("sealed")}})
	w.MustApply(InviteNode{invitation("node-4", 1, w.Now+60)})
	w.MustApply(InviteNode{invitation("node-4", 2, w.Now+60)})
	if all := w.n.Invitations(); len(all) != 1 || all[0].Hash != [32]byte{2} {
		t.Errorf("the invitation before is not void: %+v", all)
	}
	w.MustApply(AdmitNode{"node-4", [32]byte{2}})
	w.later(3600)
	w.MustApply(InviteNode{invitation("node-5", 3, w.Now+60)})
	if _, ok := w.n.InvitationFor("node-4"); !ok {
		t.Error("a node that was let in and does not vote yet is forgotten")
	}
}
