package nodes

import (
	"fmt"
	"testing"

	"authd/cluster/state/apply"
	"authd/cluster/state/audit"
)

func TestKeyAccessHeadOnlyAdvances(t *testing.T) {
	f := newFixture(t)
	f.MustApply(RecordKeyAccessHead{Node: "node-1", Seq: 5, HeadHash: audit.Hash{5}, RepeatedFetches: 9})
	f.MustApply(RecordKeyAccessHead{Node: "node-1", Seq: 5, HeadHash: audit.Hash{5}, RepeatedFetches: 10})
	f.MustReject(RecordKeyAccessHead{Node: "node-1", Seq: 4, HeadHash: audit.Hash{4}, RepeatedFetches: 10},
		apply.KindStale, "seq", "entry 5")
	f.MustReject(RecordKeyAccessHead{Node: "node-1", Seq: 6, HeadHash: audit.Hash{6}, RepeatedFetches: 9},
		apply.KindStale, "seq")
	f.MustReject(RecordKeyAccessHead{Node: "node-1", Seq: 5, HeadHash: audit.Hash{6}, RepeatedFetches: 10},
		apply.KindConflict, "head")
	f.MustReject(RecordKeyAccessHead{Seq: 5}, apply.KindInvalid, "node")
	f.advanceClock(60)
	f.MustApply(RecordKeyAccessHead{Node: "node-1", Seq: 6, HeadHash: audit.Hash{6}, RepeatedFetches: 10})
	if h, ok := f.nodes.KeyAccessHead("node-1"); !ok || h.Seq != 6 || h.RecordedAt != f.Now {
		t.Errorf("KeyAccessHead(node-1) = %+v, want seq 6 recorded at %d", h, f.Now)
	}
	if len(f.Events) > 0 {
		t.Errorf("emitted events = %v, want none", f.Events)
	}
	f.checkSnapshotRoundTrip()
}

func TestKeyAccessHeadsEvictOldest(t *testing.T) {
	f := newFixture(t)
	for n := range maxKeyAccessHeads + 3 {
		f.advanceClock(60)
		f.MustApply(RecordKeyAccessHead{Node: fmt.Sprintf("node-%d", n), Seq: 1})
	}
	if n := len(f.nodes.KeyAccessHeads()); n != maxKeyAccessHeads {
		t.Errorf("got %d heads, want %d", n, maxKeyAccessHeads)
	}
	for n, want := range map[int]bool{0: false, 2: false, 3: true, maxKeyAccessHeads + 2: true} {
		if _, ok := f.nodes.KeyAccessHead(fmt.Sprintf("node-%d", n)); ok != want {
			t.Errorf("KeyAccessHead(node-%d) found = %t, want %t", n, ok, want)
		}
	}
	f.checkSnapshotRoundTrip()
}

// A replacement host has the ID of the lost node, but a new key access log.
func TestRestoreKeepsLiveKeyAccessHeads(t *testing.T) {
	var backup, live Nodes
	backup.LoadHeader(SnapshotHeader{
		KeyAccessHeads: []KeyAccessLogHead{{Node: "node-1", Seq: 7}, {Node: "node-2", Seq: 3}},
	})
	live.LoadHeader(SnapshotHeader{KeyAccessHeads: []KeyAccessLogHead{{Node: "node-1", Seq: 2}}})
	backup.KeepLiveDataOnRestore(&live, false)
	if got := backup.KeyAccessHeads(); len(got) != 1 || got[0].Seq != 2 {
		t.Errorf("KeyAccessHeads() after restore = %v, want one head with seq 2", got)
	}
}

func TestLoadHeaderRejectsDuplicateKeyAccessHeads(t *testing.T) {
	f := newFixture(t)
	f.MustApply(RecordKeyAccessHead{Node: "node-1", Seq: 5, HeadHash: audit.Hash{5}})
	f.MustApply(RecordKeyAccessHead{Node: "node-2", Seq: 5, HeadHash: audit.Hash{5}})
	f.checkSnapshotRoundTrip()
	h := f.nodes.SnapshotHeader()
	h.KeyAccessHeads[1].Node = "node-1"
	if new(Nodes).LoadHeader(h) {
		t.Error("LoadHeader with two heads of node-1 = true, want false")
	}
}
