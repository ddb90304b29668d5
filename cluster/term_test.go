package cluster

import (
	"context"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"authd/cluster/state/accounts"
)

// A recordingLeaderJobs is a [LeaderJobs] that signals when its jobs start and end.
type recordingLeaderJobs struct {
	noLeaderJobs
	started, ended chan struct{}
}

func (jobs recordingLeaderJobs) Lead(ctx context.Context) {
	jobs.started <- struct{}{}
	<-ctx.Done()
	jobs.ended <- struct{}{}
}

func (jobs recordingLeaderJobs) wait(t *testing.T, desc string, c chan struct{}) {
	t.Helper()
	select {
	case <-c:
	case <-time.After(testTimeout):
		t.Fatalf("timed out waiting for %s", desc)
	}
}

// Raft still considers a node the leader when its disk has stalled or it is fenced.
func TestLeaderJobsStopOnStallAndFence(t *testing.T) {
	c := newTestCluster(t, 1) // no other node can be elected
	c.tuning.diskStallTimeout = fastTuning().diskStallTimeout
	n := c.openNode("node-1")
	jobs := recordingLeaderJobs{started: make(chan struct{}, 10), ended: make(chan struct{}, 10)}
	n.SetLeaderJobs(jobs)
	must(t, n.Start())
	c.waitForLeader()
	jobs.wait(t, "the jobs to start", jobs.started)
	addTenant(t, n, "before") // ensures that the next log operation is an append
	resume := stallDisk(t, &n.diskFaultHooks.log)
	go n.Propose(timeoutContext(t, testTimeout), Actor{ID: "test"}, accounts.AddTenant{ID: "stuck", Name: "x"})
	jobs.wait(t, "the jobs to stop after the disk stalled", jobs.ended)
	if n.raft().State() != raft.Leader {
		t.Error("Raft stepped down by itself, so the test proves nothing")
	}
	resume()
	jobs.wait(t, "the jobs to restart after the disk recovered", jobs.started)
	n.fence.trip(context.Canceled)
	jobs.wait(t, "the jobs to stop after the node was fenced", jobs.ended)
	if len(jobs.started) > 0 {
		t.Error("jobs started on a fenced node")
	}
}
