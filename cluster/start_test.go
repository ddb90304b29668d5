package cluster

import (
	"context"
	"runtime"
	"testing"
	"time"
	"weak"

	"github.com/hashicorp/raft"

	"authd/state/accounts"
)

// A slowFuture is a Raft future that resolves half of futureDrainTimeout after the node begins to
// close.
type slowFuture struct {
	node              *Node
	waiting           chan struct{}
	stateWhenResolved chan raft.RaftState // receives Raft's state when the future resolves
}

func (f slowFuture) Error() error {
	close(f.waiting)
	<-f.node.ctx.Done()
	time.Sleep(futureDrainTimeout / 2)
	f.stateWhenResolved <- f.node.raft().State()
	return nil
}

// Raft never resolves the futures that are queued when it shuts down, so their goroutines would
// leak.
func TestCloseDrainsPendingFutures(t *testing.T) {
	runSimOfSize(t, 1, monthScaleTuning(), func(t *testing.T, v *simCluster) {
		n := v.settle()
		future := slowFuture{node: n, waiting: make(chan struct{}), stateWhenResolved: make(chan raft.RaftState, 1)}
		go n.waitFuture(context.Background(), future)
		<-future.waiting
		v.stop(n.config.ID)
		if s := <-future.stateWhenResolved; s == raft.Shutdown {
			t.Error("Raft was shut down while a future was pending")
		}
		if err := n.waitFuture(context.Background(), nil); err == nil || n.pendingFutures.Load() != 0 {
			t.Errorf("waitFuture on a closed node = %v with %d pending futures, want an error and 0",
				err, n.pendingFutures.Load())
		}
	})
}

// Rotations rewrite every domain, so a node that kept its first state would hold each one twice.
func TestStateFromDiskIsFreed(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.enableLeaderJobs()
		c.startAll()
		addTenant(t, c.settle(), "before")
		must(t, c.settle().takeSnapshot()) // the other nodes will replay their logs
		c.stopAll()
		c.startAll()
		first := map[string]weak.Pointer[accounts.Accounts]{}
		for id, n := range c.nodes {
			first[id] = weak.Make(n.State().Accounts())
		}
		addTenant(t, c.settle(), "after")
		c.settle()
		runtime.GC()
		for id, p := range first {
			if p.Value() != nil {
				t.Errorf("%s still refers to the state that it read from disk", id)
			}
		}
	})
}

// Raft does not export the key under which it stores its term.
func TestRaftStartsInStoredTerm(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		n := c.openNode("node-1")
		must(t, n.disk.Log.SetCurrentTerm(70))
		must(t, n.Start())
		if got := n.raft().CurrentTerm(); got != 70 {
			t.Errorf("CurrentTerm() = %d, want 70", got)
		}
	})
}
