package nodes

import (
	"fmt"
	"reflect"
	"testing"

	"authd/cluster/state/apply"
	"authd/cluster/state/apply/applytest"
	"authd/zone"
)

type world struct {
	*applytest.World
	n *Nodes
}

func newWorld(t *testing.T) *world {
	w := &world{n: new(Nodes)}
	w.World = &applytest.World{T: t, At: applytest.Start, Apply: w.apply}
	return w
}

func (w *world) later(seconds int64) { w.At += seconds }

func (w *world) apply(by *applytest.World, c any) (changed bool, r *apply.Refusal) {
	switch c := c.(type) {
	case SetAuthority:
		return w.n.SetAuthority(by, c)
	case InviteNode:
		return w.n.InviteNode(by, c)
	case AdmitNode:
		return w.n.AdmitNode(by, c)
	case SettleNode:
		return w.n.SettleNode(by, c)
	case SetOff:
		return w.n.SetOff(by, c)
	case PutSecret:
		return w.n.PutSecret(by, c)
	case SetCookieSecret:
		return w.n.SetCookieSecret(by, c)
	case SetReads:
		return w.n.SetReads(by, c)
	}
	panic(fmt.Sprintf("no command: %T", c))
}

// check reads the data as a node that starts would, and compares them.
func (w *world) check() {
	w.T.Helper()
	var again Nodes
	if !again.Load(w.n.Header()) || !reflect.DeepEqual(again, *w.n) {
		w.T.Errorf("a snapshot is read as %+v, want %+v", again, *w.n)
	}
}

func cookie(fill byte) (s zone.CookieSecret) {
	for i := range s {
		s[i] = fill
	}
	return s
}
