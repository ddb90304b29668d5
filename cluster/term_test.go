package cluster

import (
	"context"
	"testing"
	"time"

	"authd/cluster/state/accounts"
)

// A termRecorder is a [LeaderJobs] that signals when its jobs start and end.
type termRecorder struct {
	noLeaderJobs
	started, ended chan struct{}
}

func (jobs termRecorder) Lead(ctx context.Context) {
	jobs.started <- struct{}{}
	<-ctx.Done()
	jobs.ended <- struct{}{}
}

func (jobs termRecorder) wait(t *testing.T, desc string, c chan struct{}) {
	t.Helper()
	select {
	case <-c:
	case <-time.After(testTimeout):
		t.Fatalf("waited in vain for %s", desc)
	}
}

// Raft still considers a node the leader when its disk has stalled or it is fenced.
func TestLeaderJobsStopOnStallAndFence(t *testing.T) {
	c := newTestCluster(t, 1) // no other node can be elected
	n := c.open("node-1")
	jobs := termRecorder{started: make(chan struct{}, 10), ended: make(chan struct{}, 10)}
	n.SetLeaderJobs(jobs)
	must(t, n.Start())
	jobs.wait(t, "the first term", jobs.started)
	addTenant(t, n, "before") // ensures that the next log operation is an append
	resume := stallDisk(t, &n.faults.log)
	go n.Propose(timeoutContext(t, testTimeout), Actor{ID: "test"}, accounts.AddTenant{ID: "stuck", Name: "x"})
	jobs.wait(t, "the end of the term whose disk hangs", jobs.ended)
	if n.raft().State().String() != "Leader" {
		t.Error("the library ended it: the test shows nothing")
	}
	resume()
	jobs.wait(t, "another term, when the disk works again", jobs.started)
	n.fence.trip(context.Canceled)
	jobs.wait(t, "the end of the term of a fenced node", jobs.ended)
	if len(jobs.started) > 0 {
		t.Error("a fenced node began a term")
	}
}
