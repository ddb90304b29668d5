package cluster

import (
	"errors"
	"strings"
	"testing"
	"time"

	"authd/state/nodes"

	"github.com/hashicorp/raft"
)

func TestNodeReportsIssues(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		d := c.useFakeDisks()
		c.startAll()
		n := c.settle()
		addTenant(t, n, "x")
		if issues := issueMessages(n); issues != "" {
			t.Errorf("issues of a healthy node = %q, want none", issues)
		}
		if stats := n.Stats(); stats.Disk.Total == 0 {
			t.Errorf("Stats() = %+v, want a nonzero disk size", stats)
		}
		d.setFree(n.config.DataDir, 1)
		c.settle()
		if issuesOfKind(n, "disk_failing") == "" {
			t.Fatalf("issues = %q, want one about the disk", issueMessages(n))
		}
		n.fence.trip(errors.New("a test"))
		if issuesOfKind(n, "node_fenced") == "" {
			t.Errorf("issues = %q, want a fence issue", issueMessages(n))
		}
	})
}

func TestLeaderReportsUnresponsiveNode(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.startAll()
		leader := c.settle()
		addTenant(t, leader, "x")
		var stopped, other *Node
		for _, n := range c.nodes {
			if n != leader {
				stopped, other = n, stopped
			}
		}
		if issues := issuesOfKind(leader, "node_down"); issues != "" {
			t.Errorf("node_down issue with all nodes running = %q, want none", issues)
		}
		c.stop(stopped.config.ID)
		time.Sleep(unresponsiveTimeout - time.Second)
		if issues := issuesOfKind(leader, "node_down"); issues != "" {
			t.Errorf("node_down issue before %s = %q, want none", unresponsiveTimeout, issues)
		}
		c.settle()
		issues := issuesOfKind(leader, "node_down")
		if !strings.HasPrefix(issues, stopped.config.ID+" ") || strings.Contains(issues, other.config.ID) {
			t.Errorf("node_down issue = %q, want only %s", issues, stopped.config.ID)
		}
		if issues := issuesOfKind(other, "node_down"); issues != "" {
			t.Errorf("node_down issue on a follower = %q, want none", issues)
		}
		for _, s := range other.Members.Status(t.Context()) {
			reported := len(s.Issues) == 1 && s.Issues[0].Subject == stopped.config.ID
			if reported != (s.ID == leader.config.ID) {
				t.Errorf("%s reports issues %+v, want only the leader to report the stopped node", s.ID, s.Issues)
			}
		}
		mustCommit(t, leader, nodes.MarkDown{Node: stopped.config.ID, Down: true})
		if issues := issuesOfKind(leader, "node_down"); issues != "" {
			t.Errorf("node_down issue for a node marked down = %q, want none", issues)
		}
	})
}

func TestMarkAddedClearsHeartbeatFailure(t *testing.T) {
	var s heartbeatTracker
	s.observe(raft.FailedHeartbeatObservation{PeerID: "node-2"}, time.Unix(1, 0))
	if s.failingSinceByNode["node-2"].IsZero() {
		t.Fatal("failed heartbeat was not recorded")
	}
	s.markAdded("node-2")
	if !s.failingSinceByNode["node-2"].IsZero() {
		t.Error("markAdded kept the failure of the previous node with that name")
	}
}

// A heartbeat from an earlier term can fail after this node has been elected again. Raft never
// reports the end of such a failure.
func TestLateHeartbeatFailureClears(t *testing.T) {
	runSim(t, hourScaleTuning(), func(t *testing.T, sim *simCluster) {
		leader := sim.settle()
		follower := raft.ServerID(sim.memberIDsExcept(leader.config.ID)[0])
		leader.Members.heartbeats.observe(raft.FailedHeartbeatObservation{PeerID: follower}, leader.Now())
		time.Sleep(2 * unresponsiveTimeout)
		if got := issuesOfKind(leader, "node_down"); got != "" {
			t.Errorf("issues = %q, want none about a node that responds", got)
		}
	})
}
