package cluster

import (
	"fmt"
	"testing"
)

// A node that signs mail must know which tokens were revoked, so contact with the leader alone is
// not enough.
func TestLastCaughtUpWaitsForCommittedEntries(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.startAll()
		leader := c.settle()
		for i := range 30 {
			index := addTenant(t, leader, fmt.Sprint("t", i))
			for _, n := range c.nodes {
				n.freshness = freshnessTracker{} // discard the cached result
				if n.LastCaughtUp(t.Context()).IsZero() {
					t.Fatalf("%s: LastCaughtUp() is zero, want the time of the check", n.config.ID)
				}
				if got := n.State().Index(); got < index {
					t.Fatalf("%s: LastCaughtUp() is nonzero at index %d, want index %d or later",
						n.config.ID, got, index)
				}
			}
		}
		follower := c.follower()
		for _, n := range c.nodes {
			if n != follower {
				c.stop(n.config.ID)
			}
		}
		follower.freshness = freshnessTracker{}
		if at := follower.LastCaughtUp(t.Context()); !at.IsZero() {
			t.Errorf("LastCaughtUp() without a leader = %v, want the zero time", at)
		}
	})
}
