package cluster

import (
	"context"
	"testing"
	"time"

	"authd/cluster/state/accounts"
)

// termsSeen is a leader that tells of its terms.
type termsSeen struct {
	nobody
	began, ended chan struct{}
}

func (l termsSeen) Lead(term context.Context) {
	l.began <- struct{}{}
	<-term.Done()
	l.ended <- struct{}{}
}

func (l termsSeen) wait(t *testing.T, what string, c chan struct{}) {
	t.Helper()
	select {
	case <-c:
	case <-time.After(ample):
		t.Fatalf("waited in vain for %s", what)
	}
}

// The library goes on to call a node the leader whose disk hangs, or that is fenced off.
func TestTermEndsWithAHangingDiskAndWithTheFence(t *testing.T) {
	c := newTestCluster(t, 1) // nobody else could be elected
	n := c.open("node-1")
	l := termsSeen{began: make(chan struct{}, 10), ended: make(chan struct{}, 10)}
	n.SetLeaderJobs(l)
	must(t, n.Start())
	l.wait(t, "the first term", l.began)
	write(t, n, "before") // so that the next operation on the log is an append
	thaw := hold(t, &n.faults.log)
	go n.Propose(within(t, ample), Actor{ID: "test"}, accounts.AddTenant{ID: "stuck", Name: "x"})
	l.wait(t, "the end of the term whose disk hangs", l.ended)
	if n.raft().State().String() != "Leader" {
		t.Error("the library ended it: the test shows nothing")
	}
	thaw()
	l.wait(t, "another term, when the disk works again", l.began)
	n.fence.trip(context.Canceled)
	l.wait(t, "the end of the term of a fenced node", l.ended)
	if len(l.began) > 0 {
		t.Error("a fenced node began a term")
	}
}
