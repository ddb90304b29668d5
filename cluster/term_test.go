package cluster

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"authd/state/accounts"
	"authd/state/nodes"
	"authd/zone"
)

// A countingLeaderJobs is a [LeaderJobs] that counts how often its jobs start and end.
type countingLeaderJobs struct {
	noLeaderJobs
	started, ended atomic.Int64
}

func (jobs *countingLeaderJobs) Lead(ctx context.Context) {
	jobs.started.Add(1)
	<-ctx.Done()
	jobs.ended.Add(1)
}

// Raft still considers a node the leader when its disk has stalled or it is fenced. The cluster has
// one node, so that no other can be elected.
func TestLeaderJobsStopOnStallAndFence(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		jobs := new(countingLeaderJobs)
		wantRunning := func(when string, want int64) {
			t.Helper()
			if got := jobs.started.Load() - jobs.ended.Load(); got != want {
				t.Errorf("%s, the jobs run %d times, want %d", when, got, want)
			}
		}
		n := c.openNode("node-1")
		n.SetLeaderJobs(jobs)
		must(t, n.Start())
		c.settle()
		wantRunning("after the election", 1)

		_, resume := stallDisk(t, &n.diskFaultHooks.log)
		go n.Propose(timeoutContext(t, testTimeout), Actor{ID: "test"}, accounts.AddTenant{ID: "stuck", Name: "x"})
		time.Sleep(c.tuning.diskStallTimeout + time.Second)
		wantRunning("after the disk stalled", 0)
		if n.raft().State() != raft.Leader {
			t.Error("Raft stepped down by itself, so the test proves nothing")
		}
		resume()
		c.settle()
		wantRunning("after the disk recovered", 1)

		started := jobs.started.Load()
		n.fence.trip(context.Canceled)
		time.Sleep(time.Second)
		wantRunning("after the node was fenced", 0)
		if jobs.started.Load() != started {
			t.Error("jobs started on a fenced node")
		}
	})
}

func TestLeaderRotatesDNSCookieSecrets(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.editConfig = func(config *Config) { config.TrustWallClock = true }
		c.enableLeaderJobs()
		// settleSecrets returns the secrets of all nodes, which must have been rotated since start.
		settleSecrets := func(start time.Time) nodes.CookieSecrets {
			t.Helper()
			leader := c.settle()
			s := leader.State().Nodes().CookieSecrets()
			if now := leader.Now(); s.RotatedAt < start.Unix() || s.RotatedAt > now.Unix() {
				t.Errorf("RotatedAt = %d, want from %d to %d", s.RotatedAt, start.Unix(), now.Unix())
			}
			for id, n := range c.nodes {
				if n.State().Nodes().CookieSecrets() != s {
					t.Errorf("%s has other secrets than the leader", id)
				}
			}
			return s
		}
		c.startAll()
		first := settleSecrets(time.Now())
		if first.Previous != (zone.CookieSecret{}) {
			t.Errorf("first secrets = %+v, want no previous secret", first)
		}
		c.setAllClocks(day)
		if second := settleSecrets(time.Now().Add(day)); second.Previous != first.Current {
			t.Errorf("secrets after a day = %+v, want a rotation of %+v", second, first)
		}
	})
}
