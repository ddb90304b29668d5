package nodes

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"authd/cluster/state/apply"
	"authd/cluster/state/apply/applytest"
)

func newInvitation(id string, secret byte, expires int64) Invitation {
	return Invitation{ID: id, Address: "192.0.2.14:7301", Voter: true, TokenSecretHash: [32]byte{secret}, ExpiresAt: expires}
}

func TestJoinTokenIsSingleUseAndExpires(t *testing.T) {
	f := newFixture(t)
	f.MustReject(InviteNode{newInvitation("node-4", 1, f.Now+60)}, apply.KindInvalid, "", "no CA")
	f.MustApply(SetCA{CA{[]byte("certificate"), []byte("sealed")}})
	f.MustApply(InviteNode{newInvitation("node-4", 1, f.Now+60)})
	f.MustApply(InviteNode{newInvitation("node-5", 2, f.Now+60)})

	f.MustReject(AdmitNode{"node-4", [32]byte{2}}, apply.KindNotFound, "token", "does not match")
	f.MustReject(AdmitNode{"node-6", [32]byte{1}}, apply.KindNotFound, "id", "has no invitation")
	f.MustApply(AdmitNode{"node-4", [32]byte{1}})
	f.MustReject(AdmitNode{"node-4", [32]byte{1}}, apply.KindConflict, "token", "already been used")
	if i, ok := f.nodes.InvitationFor("node-4"); !ok || i.AdmittedAt == 0 || !i.Voter || i.AcceptsToken([32]byte{1}, f.Now) {
		t.Errorf("InvitationFor(node-4) = %+v, want a used voter invitation that is no longer valid", i)
	}

	f.advanceClock(60)
	f.MustReject(AdmitNode{"node-5", [32]byte{2}}, apply.KindConflict, "token", "expired")
	f.MustApply(InviteNode{newInvitation("node-5", 3, f.Now+60)})
	f.MustReject(AdmitNode{"node-5", [32]byte{2}}, apply.KindNotFound, "token")
	f.MustApply(AdmitNode{"node-5", [32]byte{3}})

	f.MustApply(CloseInvitation{ID: "node-4"})
	if changed, r := f.Apply(f.Env, CloseInvitation{ID: "node-4"}); changed || r != nil {
		t.Errorf("repeated CloseInvitation = %t, %+v, want false, nil", changed, r)
	}
	if _, ok := f.nodes.InvitationFor("node-4"); ok {
		t.Error("node-4 still has an invitation after CloseInvitation")
	}
}

func TestNonvoterStatusLastsUntilRemoval(t *testing.T) {
	f := newFixture(t)
	f.MustApply(SetCA{CA{[]byte("certificate"), []byte("sealed")}})
	admit := func(id string, secret byte, voter bool) {
		i := newInvitation(id, secret, f.Now+60)
		i.Voter = voter
		f.MustApply(InviteNode{i})
		f.MustApply(AdmitNode{id, i.TokenSecretHash})
	}
	admit("node-5", 1, false)
	admit("node-4", 2, false)
	admit("node-6", 3, true)
	f.MustApply(CloseInvitation{ID: "node-4"})
	if !f.nodes.IsPermanentNonvoter("node-4") || !f.nodes.IsPermanentNonvoter("node-5") || f.nodes.IsPermanentNonvoter("node-6") {
		t.Errorf("permanent nonvoters = %v, want [node-4 node-5]", f.nodes.permanentNonvoterIDs)
	}
	f.MustApply(CloseInvitation{ID: "node-4", NodeRemoved: true}) // clears its nonvoter status
	admit("node-5", 4, true)
	if len(f.nodes.permanentNonvoterIDs) != 0 {
		t.Errorf("permanent nonvoters = %v, want none", f.nodes.permanentNonvoterIDs)
	}
}

func TestNodeIDsAreNeverReused(t *testing.T) {
	f := newFixture(t)
	f.MustApply(SetCA{CA{[]byte("certificate"), []byte("sealed")}})
	if got := f.nodes.NextNodeID([]string{"node-1", "fra-7"}); got != "node-2" {
		t.Errorf("NextNodeID() after node-1 = %s, want node-2", got)
	}
	i := newInvitation("node-2", 1, f.Now+60)
	f.MustApply(InviteNode{i})
	if got := f.nodes.NextNodeID([]string{"node-1"}); got != "node-3" {
		t.Errorf("NextNodeID() while node-2 is invited = %s, want node-3", got)
	}
	f.MustApply(AdmitNode{"node-2", i.TokenSecretHash})
	f.MustApply(CloseInvitation{ID: "node-2", NodeRemoved: true})
	f.MustApply(CloseInvitation{ID: "node-4", NodeRemoved: true}) // never invited, like the node that bootstrapped the cluster
	if got := f.nodes.NextNodeID([]string{"node-1"}); got != "node-5" {
		t.Errorf("NextNodeID() after removing node-4 = %s, want node-5", got)
	}
}

func TestInvitationValidationAndLimit(t *testing.T) {
	f := newFixture(t)
	f.MustApply(SetCA{CA{[]byte("certificate"), []byte("sealed")}})
	for _, tt := range []struct {
		field  string
		change func(*Invitation)
	}{
		{"id", func(i *Invitation) { i.ID = "" }},
		{"id", func(i *Invitation) { i.ID = "Node 4" }},
		{"id", func(i *Invitation) { i.ID = strings.Repeat("n", 64) }},
		{"address", func(i *Invitation) { i.Address = "" }},
		{"address", func(i *Invitation) { i.Address = "a b" }},
		{"api_hosts", func(i *Invitation) { i.APIHosts = []string{"node-1"} }}, // another node's ID
		{"api_hosts", func(i *Invitation) { i.APIHosts = []string{"10.0.0.14", "10.0.0.14:8301"} }},
		{"api_hosts", func(i *Invitation) { i.APIHosts = []string{"API.example.com"} }}, // not in canonical form
		{"api_hosts", func(i *Invitation) { i.APIHosts = []string{"0.0.0.0"} }},
		{"api_hosts", func(i *Invitation) { i.APIHosts = []string{"fe80::1%eth0"} }},
		{"api_hosts", func(i *Invitation) { i.APIHosts = []string{"*.example.com"} }},
		{"api_hosts", func(i *Invitation) { i.APIHosts = []string{""} }},
		{"api_hosts", func(i *Invitation) { i.APIHosts = slices.Repeat([]string{"10.0.0.14"}, maxAPIHosts+1) }},
		{"hash", func(i *Invitation) { i.TokenSecretHash = [32]byte{} }},
		{"admitted_at", func(i *Invitation) { i.AdmittedAt = 1 }},
		{"expires_at", func(i *Invitation) { i.ExpiresAt = f.Now }},
		{"expires_at", func(i *Invitation) { i.ExpiresAt = f.Now + MaxInvitationTTL + 1 }},
	} {
		i := newInvitation("node-4", 1, f.Now+60)
		tt.change(&i)
		f.MustReject(InviteNode{i}, apply.KindInvalid, tt.field)
	}
	f.MustReject(SetCA{}, apply.KindInvalid, "certificate")
	f.MustReject(SetCA{CA{[]byte("c"), make([]byte, maxCAFieldSize+1)}}, apply.KindInvalid, "sealed")
	for n := range maxInvitations {
		f.MustApply(InviteNode{newInvitation("n"+strings.Repeat("x", n%60)+string(rune('a'+n/60)), byte(n+1), f.Now+60)})
	}
	f.MustReject(InviteNode{newInvitation("more", 1, f.Now+60)}, apply.KindInvalid, "id", "at most 64")
	f.advanceClock(60)
	f.MustApply(InviteNode{newInvitation("more", 1, f.Now+60)}) // the earlier invitations have expired
	if n := len(f.nodes.Invitations()); n != 1 {
		t.Errorf("got %d invitations, want 1", n)
	}
}

func TestInvitationValidityAndReplacement(t *testing.T) {
	i := newInvitation("node-4", 1, applytest.StartTime+60)
	if !i.AcceptsToken([32]byte{1}, applytest.StartTime+59) || i.AcceptsToken([32]byte{1}, applytest.StartTime+60) || i.AcceptsToken([32]byte{2}, applytest.StartTime) {
		t.Error("AcceptsToken() must be true only for the right secret before the expiry time")
	}
	f := newFixture(t)
	f.MustApply(SetCA{CA{[]byte("certificate"), []byte("sealed")}})
	f.MustApply(InviteNode{newInvitation("node-4", 1, f.Now+60)})
	f.MustApply(InviteNode{newInvitation("node-4", 2, f.Now+60)})
	if all := f.nodes.Invitations(); len(all) != 1 || all[0].TokenSecretHash != [32]byte{2} {
		t.Errorf("Invitations() = %+v, want only the second invitation", all)
	}
	f.MustApply(AdmitNode{"node-4", [32]byte{2}})
	f.advanceClock(3600)
	f.MustApply(InviteNode{newInvitation("node-5", 3, f.Now+60)})
	if _, ok := f.nodes.InvitationFor("node-4"); !ok {
		t.Error("a used invitation was dropped before CloseInvitation")
	}
}

// A nonvoter that is admitted without being recorded would be promoted to voter.
func TestAdmitNodeRejectsNonvoterOverLimit(t *testing.T) {
	f := newFixture(t)
	f.MustApply(SetCA{CA{[]byte("certificate"), []byte("sealed")}})
	for i := range maxPermanentNonvoters {
		f.nodes.setPermanentNonvoter(fmt.Sprintf("edge-%d", i), true)
	}
	invite := func(id string, voter bool) AdmitNode {
		inv := newInvitation(id, 1, f.Now+60)
		inv.Voter = voter
		f.MustApply(InviteNode{inv})
		return AdmitNode{id, inv.TokenSecretHash}
	}
	f.MustApply(invite("node-4", true))
	f.MustApply(invite("edge-0", false)) // already recorded
	admit := invite("node-5", false)
	f.MustReject(admit, apply.KindConflict, "id", "nonvoters")
	f.MustApply(CloseInvitation{ID: "edge-1", NodeRemoved: true})
	f.MustApply(admit)
}
