package nodes

import (
	"strings"
	"testing"

	"authd/cluster/state/apply"
)

func TestNothingWaitsForANodeThatIsOff(t *testing.T) {
	w := newWorld(t)
	w.MustReject(MarkDown{"Node 3", true}, apply.KindInvalid, "id")
	if w.MustApply(MarkDown{Node: "node-3"}) {
		t.Error("a node that is on was put on again")
	}
	w.EntryReason = "its host is dead"
	w.MustApply(MarkDown{"node-3", true})
	at := w.Now
	w.later(60)
	w.EntryReason = "another"
	if w.MustApply(MarkDown{"node-3", true}) {
		t.Error("a second reason took the place of the first")
	}
	if o, ok := w.n.MarkedDown("node-3"); !ok || o != (DownNode{"node-3", at, "its host is dead"}) {
		t.Errorf("%+v", o)
	}
	w.MustApply(MarkDown{"node-2", true})
	w.check()
	w.MustApply(MarkDown{Node: "node-2"})
	if left := w.n.DownNodes(); len(left) != 1 {
		t.Errorf("%+v are off", left)
	}
	for n := range maxOff - 1 {
		w.MustApply(MarkDown{"n" + strings.Repeat("x", n%60) + string(rune('a'+n/60)), true})
	}
	w.MustReject(MarkDown{"more", true}, apply.KindInvalid, "id", "at most 64")
}
