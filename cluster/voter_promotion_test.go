package cluster

import (
	"slices"
	"strings"
	"testing"
	"time"
)

// voters returns the sorted IDs of the voters in the leader's configuration, separated by spaces.
func (c *simCluster) voters() string { return votersKnownBy(c.leader()) }

func votersKnownBy(n *Node) string {
	var ids []string
	for _, m := range n.Members.list() {
		if m.Voter {
			ids = append(ids, m.ID)
		}
	}
	slices.Sort(ids)
	return strings.Join(ids, " ")
}

// settleVoters gives the leader time to promote or demote members, and checks that there are count
// voters and that every running node knows them.
func (c *simCluster) settleVoters(count int) {
	c.t.Helper()
	c.settle()
	time.Sleep(c.tuning.voterPromotionDelay)
	voters := votersKnownBy(c.settle())
	for id, n := range c.nodes {
		if got := votersKnownBy(n); got != voters || len(strings.Fields(got)) != count {
			c.t.Fatalf("%s knows the voters %q and the leader %q, want the same %d", id, got, voters, count)
		}
	}
}

// wantJoinEnded checks that the leader no longer treats a node as joining.
func (c *simCluster) wantJoinEnded(id string) {
	c.t.Helper()
	if _, open := c.leader().State().Nodes().JoinFor(id); open {
		c.t.Fatalf("the join of %s has not ended", id)
	}
}

// The cluster grows from one node to three, and shrinks to two.
func TestVotersPromotedInPairs(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		c.startAll()
		c.settle()
		c.installCA()
		c.join(t, "node-2", true)
		c.wantJoinEnded("node-2")
		time.Sleep(3 * c.tuning.voterPromotionDelay)
		if got := c.voters(); got != "node-1" {
			t.Fatalf("voters with two nodes = %q, want node-1", got)
		}
		c.kill("node-2")
		addTenant(t, c.nodes["node-1"], "without-the-second")

		c.start("node-2")
		c.join(t, "node-3", true)
		c.settleVoters(3)
		c.settle()
		addTenant(t, c.leader(), "with-three")
		dead := c.leader().config.ID
		c.kill(dead)
		c.settle()
		addTenant(t, c.leader(), "any-one-may-fail")

		c.removeNode(c.leader(), dead)
		c.settleVoters(1)
		c.kill(c.follower().config.ID)
		c.settle()
		addTenant(t, c.leader(), "alone-again")
	})
}

func TestPermanentNonvoterIsNeverPromoted(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		c.startAll()
		c.settle()
		c.installCA()
		c.join(t, "node-2", false)
		c.join(t, "node-3", true)
		c.wantJoinEnded("node-2")
		c.wantJoinEnded("node-3")
		time.Sleep(3 * c.tuning.voterPromotionDelay)
		if got := c.voters(); got != "node-1" {
			t.Fatalf("voters = %q, want node-1", got)
		}
		c.join(t, "node-4", true)
		c.settleVoters(3)
		if got := c.voters(); got != "node-1 node-3 node-4" {
			t.Errorf("voters = %q, want node-1 node-3 node-4", got)
		}
	})
}

// An operator may remove a node between the leader's decision to demote it and the change.
func TestDemotionDoesNotAddRemovedNode(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		c.startAll()
		c.settle()
		members := c.leader().Members
		removed := Member{ID: "node-2", Address: "node-2:7300", Voter: true}
		if err := members.setSuffrage(timeoutContext(t, testTimeout), removed, false); err == nil {
			t.Error("setSuffrage(removed node) = nil, want an error")
		}
		if got := members.list(); containsMember(got, removed.ID) {
			t.Errorf("members = %v, want only node-1", got)
		}
	})
}
