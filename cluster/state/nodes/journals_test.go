package nodes

import (
	"fmt"
	"testing"

	"authd/cluster/state/apply"
	"authd/cluster/state/audit"
)

func TestHeadsOfJournalsOnlyGrow(t *testing.T) {
	w := newWorld(t)
	w.MustApply(RecordKeyAccessHead{Node: "node-1", Seq: 5, Head: audit.Hash{5}, Repeats: 9})
	w.MustApply(RecordKeyAccessHead{Node: "node-1", Seq: 5, Head: audit.Hash{5}, Repeats: 10})
	w.MustReject(RecordKeyAccessHead{Node: "node-1", Seq: 4, Head: audit.Hash{4}, Repeats: 10}, apply.KindStale, "seq", "5 entries")
	w.MustReject(RecordKeyAccessHead{Node: "node-1", Seq: 6, Head: audit.Hash{6}, Repeats: 9}, apply.KindStale, "seq")
	w.MustReject(RecordKeyAccessHead{Node: "node-1", Seq: 5, Head: audit.Hash{6}, Repeats: 10}, apply.KindConflict, "head")
	w.MustReject(RecordKeyAccessHead{Seq: 5}, apply.KindInvalid, "node")
	w.later(60)
	w.MustApply(RecordKeyAccessHead{Node: "node-1", Seq: 6, Head: audit.Hash{6}, Repeats: 10})
	if h, ok := w.n.KeyAccessHead("node-1"); !ok || h.Seq != 6 || h.RecordedAt != w.Now {
		t.Errorf("%+v", h)
	}
	if len(w.Events) > 0 {
		t.Errorf("they told %v", w.Events)
	}
	w.check()
}

func TestHeadsOfJournalsAreBounded(t *testing.T) {
	w := newWorld(t)
	for n := range maxReadsHeads + 3 {
		w.later(60)
		w.MustApply(RecordKeyAccessHead{Node: fmt.Sprintf("node-%d", n), Seq: 1})
	}
	if n := len(w.n.KeyAccessHeads()); n != maxReadsHeads {
		t.Errorf("%d heads", n)
	}
	for n, there := range map[int]bool{0: false, 2: false, 3: true, maxReadsHeads + 2: true} {
		if _, ok := w.n.KeyAccessHead(fmt.Sprintf("node-%d", n)); ok != there {
			t.Errorf("node-%d: %t", n, ok)
		}
	}
	w.check()
}

// A new machine has the name of the lost one, and a journal of its own.
func TestABackupDoesNotKnowTheJournalsOfToday(t *testing.T) {
	var backup, today Nodes
	backup.LoadHeader(SnapshotHeader{KeyAccessHeads: []KeyAccessHead{{Node: "node-1", Seq: 7}, {Node: "node-2", Seq: 3}}})
	today.LoadHeader(SnapshotHeader{KeyAccessHeads: []KeyAccessHead{{Node: "node-1", Seq: 2}}})
	backup.CarryOver(&today, false)
	if got := backup.KeyAccessHeads(); len(got) != 1 || got[0].Seq != 2 {
		t.Errorf("after a restore: %v", got)
	}
}
