package cluster

import (
	"fmt"
	"testing"
	"time"
)

func TestThreeNodesAgreeOnEveryWrite(t *testing.T) {
	c := newTestCluster(t, 3)
	c.startAll()
	leader := c.waitForLeader()
	seedPlatform(t, leader)
	addDomain(t, c.follower(), "send.customer.test.")
	index := addTenant(t, leader, "beta")
	c.wantConverged(index, "acme", "beta")
	must(t, leader.ServingNodes.WaitPropagated(timeoutContext(t, testTimeout), index))
	for _, s := range waitAllHealthy(t, c.follower()) {
		if s.AppliedIndex < index || !s.Voter {
			t.Errorf("status = %+v, want a healthy voter at index %d or later", s, index)
		}
	}
}

func TestNodeWithoutQuorumServesPropagatedWrites(t *testing.T) {
	c := newTestCluster(t, 3)
	c.startAll()
	seedPlatform(t, c.waitForLeader())
	addDomain(t, c.waitForLeader(), "send.customer.test.")
	var want []string
	want = append(want, "acme")
	var index uint64
	for i := range 5 {
		id := fmt.Sprintf("t%d", i)
		index = addTenant(t, c.waitForLeader(), id)
		want = append(want, id)
	}
	must(t, c.waitForLeader().ServingNodes.WaitPropagated(timeoutContext(t, testTimeout), index))
	for _, m := range c.members {
		c.kill(m.ID)
	}
	for _, m := range c.members {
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
}
