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
	*applytest.Env
	n *Nodes
}

func newWorld(t *testing.T) *world {
	w := &world{n: new(Nodes)}
	w.Env = &applytest.Env{T: t, Now: applytest.StartTime, Apply: w.apply}
	return w
}

func (w *world) later(seconds int64) { w.Now += seconds }

func (w *world) apply(by *applytest.Env, c any) (changed bool, r *apply.Rejection) {
	switch c := c.(type) {
	case SetCA:
		return w.n.SetCA(by, c)
	case InviteNode:
		return w.n.InviteNode(by, c)
	case AdmitNode:
		return w.n.AdmitNode(by, c)
	case CloseInvitation:
		return w.n.CloseInvitation(by, c)
	case MarkDown:
		return w.n.MarkDown(by, c)
	case PutSecret:
		return w.n.PutSecret(by, c)
	case SetCookieSecret:
		return w.n.SetCookieSecret(by, c)
	case RecordKeyAccessHead:
		return w.n.RecordKeyAccessHead(by, c)
	}
	panic(fmt.Sprintf("no command: %T", c))
}

// check reads the data as a node that starts would, and compares them.
func (w *world) check() {
	w.T.Helper()
	var again Nodes
	if !again.LoadHeader(w.n.SnapshotHeader()) || !reflect.DeepEqual(again, *w.n) {
		w.T.Errorf("a snapshot is read as %+v, want %+v", again, *w.n)
	}
}

func cookie(fill byte) (s zone.CookieSecret) {
	for i := range s {
		s[i] = fill
	}
	return s
}
