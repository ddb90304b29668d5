package cluster

import (
	"fmt"
	"testing"
	"time"
)

func TestThreeNodesAgreeOnEveryWrite(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.startAll()
		leader := c.settle()
		seedPlatform(t, leader)
		addDomain(t, c.follower(), "send.customer.test.")
		index := addTenant(t, leader, "beta")
		c.wantConverged(index, "acme", "beta")
		must(t, leader.ServingNodes.WaitPropagated(timeoutContext(t, testTimeout), index))
		for _, s := range wantAllHealthy(t, c.follower()) {
			if s.AppliedIndex < index || !s.Voter {
				t.Errorf("status = %+v, want a healthy voter at index %d or later", s, index)
			}
		}
	})
}

func TestNodeWithoutQuorumServesPropagatedWrites(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.startAll()
		c.settle()
		seedPlatform(t, c.leader())
		addDomain(t, c.leader(), "send.customer.test.")
		var want []string
		want = append(want, "acme")
		var index uint64
		for i := range 5 {
			id := fmt.Sprintf("t%d", i)
			index = addTenant(t, c.leader(), id)
			want = append(want, id)
		}
		must(t, c.leader().ServingNodes.WaitPropagated(timeoutContext(t, testTimeout), index))
		for _, m := range c.initialMembers {
			c.kill(m.ID)
		}
		for _, m := range c.initialMembers {
			n := c.openNode(m.ID) // Raft has not started yet
			wantTenants(t, n, want...)
			wantZoneIndexConsistent(t, n)
			if n.State().DomainCount() != 1 {
				t.Errorf("%s has %d domains, want 1", m.ID, n.State().DomainCount())
			}
			c.stop(m.ID)
		}
		// The node keeps serving when Raft runs but has no quorum.
		c.start("node-1")
		n := c.nodes["node-1"]
		if required := n.QueryCatchUpIndex(timeoutContext(t, 5*time.Second)); required != 0 {
			t.Errorf("QueryCatchUpIndex() without peers = %d, want 0", required)
		}
		wantTenants(t, n, want...)
	})
}
