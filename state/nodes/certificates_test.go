package nodes

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"authd/state/apply"
)

func admit(id string, voter bool) AdmitNode {
	return AdmitNode{ID: id, Address: "192.0.2.14:7301", Voter: voter}
}

func TestOneMachineJoinsPerID(t *testing.T) {
	f := newFixture(t)
	f.MustApply(admit("node-5", true))
	f.MustApply(admit("node-4", true))
	f.MustApply(admit("node-4", true)) // a retry
	f.MustReject(AdmitNode{ID: "node-4", Address: "192.0.2.15:7301"}, apply.KindConflict, "id", "another machine")
	f.checkSnapshotRoundTrip()
	f.MustApply(EndJoin{ID: "node-4"})
	if changed, r := f.Apply(f.Env, EndJoin{ID: "node-4"}); changed || r != nil {
		t.Errorf("repeated EndJoin = %t, %+v, want false, nil", changed, r)
	}
	if got, want := f.nodes.Joins(), []Join{{"node-5", "192.0.2.14:7301", f.Now}}; !slices.Equal(got, want) {
		t.Errorf("Joins() = %v, want %v", got, want)
	}
}

func TestNonvoterStatusLastsUntilRemoval(t *testing.T) {
	f := newFixture(t)
	f.MustApply(admit("node-5", false))
	f.MustApply(admit("node-4", false))
	f.MustApply(admit("node-6", true))
	f.MustApply(EndJoin{ID: "node-4"})
	if !f.nodes.IsPermanentNonvoter("node-4") || !f.nodes.IsPermanentNonvoter("node-5") ||
		f.nodes.IsPermanentNonvoter("node-6") {
		t.Errorf("permanent nonvoters = %v, want [node-4 node-5]", f.nodes.permanentNonvoterIDs)
	}
	f.MustApply(EndJoin{ID: "node-4", NodeRemoved: true}) // clears its nonvoter status
	f.MustApply(admit("node-5", true))
	if len(f.nodes.permanentNonvoterIDs) != 0 {
		t.Errorf("permanent nonvoters = %v, want none", f.nodes.permanentNonvoterIDs)
	}
}

func TestNodeIDsAreNeverReused(t *testing.T) {
	f := newFixture(t)
	if got := f.nodes.NextNodeID([]string{"node-1", "fra-7"}); got != "node-2" {
		t.Errorf("NextNodeID() after node-1 = %s, want node-2", got)
	}
	f.MustApply(admit("node-2", true))
	if got := f.nodes.NextNodeID([]string{"node-1"}); got != "node-3" {
		t.Errorf("NextNodeID() while node-2 is joining = %s, want node-3", got)
	}
	f.MustApply(EndJoin{ID: "node-2", NodeRemoved: true})
	f.MustApply(EndJoin{ID: "node-4", NodeRemoved: true}) // never joined, like the node that bootstrapped the cluster
	if got := f.nodes.NextNodeID([]string{"node-1"}); got != "node-5" {
		t.Errorf("NextNodeID() after removing node-4 = %s, want node-5", got)
	}
}

func TestJoinValidationAndLimit(t *testing.T) {
	f := newFixture(t)
	for _, id := range []string{"", "Node 4", strings.Repeat("n", 64)} {
		f.MustReject(admit(id, true), apply.KindInvalid, "id")
	}
	for _, address := range []string{"", "a b"} {
		f.MustReject(AdmitNode{ID: "node-4", Address: address}, apply.KindInvalid, "address")
	}
	f.MustReject(SetCA{}, apply.KindInvalid, "certificate")
	f.MustReject(SetCA{CA{[]byte("c"), make([]byte, maxCAFieldSize+1)}}, apply.KindInvalid, "sealed")
	for i := range maxJoins {
		f.MustApply(admit(fmt.Sprint("edge-", i), true))
	}
	f.MustReject(admit("more", true), apply.KindConflict, "id", "64 nodes")
}

func TestParseAPIHost(t *testing.T) {
	for text, want := range map[string]string{
		"10.0.0.14":                "10.0.0.14",
		"2001:DB8::14":             "2001:db8::14",
		"API.acme.example.":        "api.acme.example",
		"node-1":                   "",
		"10.0.0.14:8301":           "",
		"https://api.acme.example": "",
		"::":                       "",
		"fe80::1%eth0":             "",
		"*.acme.example":           "",
		"":                         "",
	} {
		if got, err := ParseAPIHost(text); got != want || (err != nil) != (want == "") {
			t.Errorf("ParseAPIHost(%q) = %q, %v, want %q", text, got, err, want)
		}
	}
}

// A nonvoter that is admitted without being recorded would be promoted to voter.
func TestAdmitNodeRejectsNonvoterOverLimit(t *testing.T) {
	f := newFixture(t)
	for i := range maxPermanentNonvoters {
		f.nodes.setPermanentNonvoter(fmt.Sprintf("edge-%d", i), true)
	}
	f.MustApply(admit("node-4", true))
	f.MustApply(admit("edge-0", false)) // already recorded
	f.MustReject(admit("node-5", false), apply.KindConflict, "id", "nonvoters")
	f.MustApply(EndJoin{ID: "edge-1", NodeRemoved: true})
	f.MustApply(admit("node-5", false))
}
