package nodes

import (
	"fmt"
	"reflect"
	"testing"

	"authd/cluster/state/apply"
	"authd/cluster/state/apply/applytest"
	"authd/zone"
)

type fixture struct {
	*applytest.Env
	n *Nodes
}

func newFixture(t *testing.T) *fixture {
	f := &fixture{n: new(Nodes)}
	f.Env = &applytest.Env{T: t, Now: applytest.StartTime, Apply: f.apply}
	return f
}

func (f *fixture) advance(seconds int64) { f.Now += seconds }

func (f *fixture) apply(env *applytest.Env, c any) (changed bool, r *apply.Rejection) {
	switch c := c.(type) {
	case SetCA:
		return f.n.SetCA(env, c)
	case InviteNode:
		return f.n.InviteNode(env, c)
	case AdmitNode:
		return f.n.AdmitNode(env, c)
	case CloseInvitation:
		return f.n.CloseInvitation(env, c)
	case MarkDown:
		return f.n.MarkDown(env, c)
	case PutSecret:
		return f.n.PutSecret(env, c)
	case SetCookieSecret:
		return f.n.SetCookieSecret(env, c)
	case RecordKeyAccessHead:
		return f.n.RecordKeyAccessHead(env, c)
	}
	panic(fmt.Sprintf("unknown command type %T", c))
}

// checkSnapshot verifies that the data survives a round trip through a snapshot.
func (f *fixture) checkSnapshot() {
	f.T.Helper()
	var loaded Nodes
	if !loaded.LoadHeader(f.n.SnapshotHeader()) || !reflect.DeepEqual(loaded, *f.n) {
		f.T.Errorf("snapshot round trip = %+v, want %+v", loaded, *f.n)
	}
}

func cookieSecret(fill byte) (s zone.CookieSecret) {
	for i := range s {
		s[i] = fill
	}
	return s
}
