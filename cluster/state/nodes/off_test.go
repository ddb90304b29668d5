package nodes

import (
	"strings"
	"testing"

	"authd/cluster/state/apply"
)

func TestNothingWaitsForANodeThatIsOff(t *testing.T) {
	w := newWorld(t)
	w.Refuse(SetOff{"Node 3", true}, apply.KindInvalid, "id")
	if w.Must(SetOff{Node: "node-3"}) {
		t.Error("a node that is on was put on again")
	}
	w.Why = "its host is dead"
	w.Must(SetOff{"node-3", true})
	at := w.At
	w.later(60)
	w.Why = "another"
	if w.Must(SetOff{"node-3", true}) {
		t.Error("a second reason took the place of the first")
	}
	if o, ok := w.n.Off("node-3"); !ok || o != (OffNode{"node-3", at, "its host is dead"}) {
		t.Errorf("%+v", o)
	}
	w.Must(SetOff{"node-2", true})
	w.check()
	w.Must(SetOff{Node: "node-2"})
	if left := w.n.OffNodes(); len(left) != 1 {
		t.Errorf("%+v are off", left)
	}
	for n := range maxOff - 1 {
		w.Must(SetOff{"n" + strings.Repeat("x", n%60) + string(rune('a'+n/60)), true})
	}
	w.Refuse(SetOff{"more", true}, apply.KindInvalid, "id", "at most 64")
}
