package cluster

import (
	"slices"
	"strings"
	"testing"
	"time"
)

// voters returns the sorted IDs of the voters in the leader's configuration, separated by spaces.
func (c *testCluster) voters() string { return votersKnownBy(c.waitForLeader()) }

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

// waitVoters waits until there are count voters and every running node knows them. A node votes
// only for candidates that it knows as voters, so an earlier crash of the leader could prevent an
// election.
func (c *testCluster) waitVoters(count int) {
	c.t.Helper()
	eventually(c.t, "the expected number of voters", func() bool {
		voters := c.voters()
		for _, n := range c.nodes {
			if votersKnownBy(n) != voters {
				return false
			}
		}
		return len(strings.Fields(voters)) == count
	})
}

func (c *testCluster) waitJoinEnded(id string) {
	c.t.Helper()
	eventually(c.t, "the end of the join of "+id, func() bool {
		_, open := c.waitForLeader().State().Nodes().JoinFor(id)
		return !open
	})
}

// The cluster grows from one node to three, and shrinks to two.
func TestVotersPromotedInPairs(t *testing.T) {
	c := newTestCluster(t, 1)
	c.startAll()
	c.installCA()
	c.join(t, "node-2", true)
	c.waitJoinEnded("node-2")
	time.Sleep(3 * c.tuning.voterPromotionDelay) // there is no event to wait for if no promotion happens
	if got := c.voters(); got != "node-1" {
		t.Fatalf("voters with two nodes = %q, want node-1", got)
	}
	c.kill("node-2")
	addTenant(t, c.nodes["node-1"], "without-the-second")

	c.start("node-2")
	c.nodes["node-2"].ServingNodes.SetListening(true)
	c.join(t, "node-3", true)
	c.waitVoters(3)
	addTenant(t, c.waitForLeader(), "with-three")
	dead := c.waitForLeader().config.ID
	c.kill(dead)
	addTenant(t, c.waitForLeader(), "any-one-may-fail")

	c.removeMember(dead)
	c.waitVoters(1)
	c.kill(c.follower().config.ID)
	addTenant(t, c.waitForLeader(), "alone-again")
}

func TestPermanentNonvoterIsNeverPromoted(t *testing.T) {
	c := newTestCluster(t, 1)
	c.startAll()
	c.installCA()
	c.join(t, "node-2", false)
	c.join(t, "node-3", true)
	c.waitJoinEnded("node-2")
	c.waitJoinEnded("node-3")
	time.Sleep(3 * c.tuning.voterPromotionDelay)
	if got := c.voters(); got != "node-1" {
		t.Fatalf("voters = %q, want node-1", got)
	}
	c.join(t, "node-4", true)
	c.waitVoters(3)
	if got := c.voters(); got != "node-1 node-3 node-4" {
		t.Errorf("voters = %q, want node-1 node-3 node-4", got)
	}
}

// An operator may remove a node between the leader's decision to demote it and the change.
func TestDemotionDoesNotAddRemovedNode(t *testing.T) {
	c := newTestCluster(t, 1)
	c.startAll()
	members := c.waitForLeader().Members
	removed := Member{ID: "node-2", Address: freeAddresses(t, 1)[0], Voter: true}
	if err := members.setSuffrage(timeoutContext(t, testTimeout), removed, false); err == nil {
		t.Error("setSuffrage(removed node) = nil, want an error")
	}
	if got := members.list(); containsMember(got, removed.ID) {
		t.Errorf("members = %v, want only node-1", got)
	}
}
