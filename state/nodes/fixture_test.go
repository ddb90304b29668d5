package nodes

import (
	"fmt"
	"reflect"
	"testing"

	"authd/state/apply"
	"authd/state/apply/applytest"
	"authd/zone"
)

type fixture struct {
	*applytest.Env
	nodes *Nodes
}

func newFixture(t *testing.T) *fixture {
	f := &fixture{nodes: new(Nodes)}
	f.Env = &applytest.Env{T: t, Now: applytest.StartTime, Apply: f.apply}
	return f
}

func (f *fixture) advanceClock(seconds int64) { f.Now += seconds }

func (f *fixture) apply(env *applytest.Env, c any) (changed bool, r *apply.Rejection) {
	switch c := c.(type) {
	case SetCA:
		return f.nodes.SetCA(env, c)
	case AdmitNode:
		return f.nodes.AdmitNode(env, c)
	case EndJoin:
		return f.nodes.EndJoin(env, c)
	case MarkDown:
		return f.nodes.MarkDown(env, c)
	case PutSecret:
		return f.nodes.PutSecret(env, c)
	case SetCookieSecret:
		return f.nodes.SetCookieSecret(env, c)
	}
	panic(fmt.Sprintf("unknown command type %T", c))
}

// checkSnapshotRoundTrip verifies that the data survives a round trip through a snapshot.
func (f *fixture) checkSnapshotRoundTrip() {
	f.T.Helper()
	var loaded Nodes
	if !loaded.LoadHeader(f.nodes.SnapshotHeader()) || !reflect.DeepEqual(loaded, *f.nodes) {
		f.T.Errorf("snapshot round trip = %+v, want %+v", loaded, *f.nodes)
	}
}

func cookieSecret(fill byte) (s zone.CookieSecret) {
	for i := range s {
		s[i] = fill
	}
	return s
}
