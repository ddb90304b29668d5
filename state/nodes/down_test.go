package nodes

import (
	"strings"
	"testing"

	"authd/state/apply"
)

func TestMarkDownAndUp(t *testing.T) {
	f := newFixture(t)
	f.MustReject(MarkDown{"Node 3", true}, apply.KindInvalid, "id")
	if f.MustApply(MarkDown{Node: "node-3"}) {
		t.Error("unmarking a node that is not marked down reported a change")
	}
	f.EntryReason = "its host is dead"
	f.MustApply(MarkDown{"node-3", true})
	at := f.Now
	f.advanceClock(60)
	f.EntryReason = "another"
	if f.MustApply(MarkDown{"node-3", true}) {
		t.Error("marking a node down a second time reported a change")
	}
	if node, ok := f.nodes.MarkedDown("node-3"); !ok || node != (DownNode{"node-3", at, "its host is dead"}) {
		t.Errorf("MarkedDown(node-3) = %+v, want the time and reason of the first mark", node)
	}
	f.MustApply(MarkDown{"node-2", true})
	f.checkSnapshotRoundTrip()
	f.MustApply(MarkDown{Node: "node-2"})
	if down := f.nodes.DownNodes(); len(down) != 1 {
		t.Errorf("DownNodes() = %+v, want one node", down)
	}
	for n := range maxDownNodes - 1 {
		f.MustApply(MarkDown{"n" + strings.Repeat("x", n%60) + string(rune('a'+n/60)), true})
	}
	f.MustReject(MarkDown{"more", true}, apply.KindInvalid, "id", "at most 64")
}
