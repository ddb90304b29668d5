package cluster

import (
	"errors"
	"strings"
	"testing"
	"time"

	"authd/cluster/state/nodes"

	"github.com/hashicorp/raft"
)

func TestNodeReportsIssues(t *testing.T) {
	c, d := newClusterWithFakeDisks(t, 1)
	c.startAll()
	n := c.leader()
	addTenant(t, n, "x")
	if issues := issueMessages(n); issues != "" {
		t.Errorf("wrong: %s", issues)
	}
	if stats := n.Stats(); stats.Disk.Total == 0 {
		t.Errorf("%+v", stats)
	}
	d.setFree(n.config.DataDir, 1)
	eventually(t, "the disk", func() bool { return issuesWithCode(n, "disk") != "" })
	n.fence.trip(errors.New("a test"))
	if issuesWithCode(n, "fence") == "" {
		t.Errorf("wrong: %s", issueMessages(n))
	}
}

func TestLeaderReportsUnresponsiveNode(t *testing.T) {
	c := newTestCluster(t, 3)
	c.startAll()
	leader := c.leader()
	addTenant(t, leader, "x")
	var stopped, other *Node
	for _, n := range c.nodes {
		if n != leader {
			stopped, other = n, stopped
		}
	}
	if issues := issuesWithCode(leader, "node_silent"); issues != "" {
		t.Error(issues)
	}
	if err := stopped.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
	eventually(t, "silence", func() bool {
		leader.Members.heartbeats.mu.Lock()
		defer leader.Members.heartbeats.mu.Unlock()
		return !leader.Members.heartbeats.failingSince[stopped.config.ID].IsZero()
	})
	if issues := issuesWithCode(leader, "node_silent"); issues != "" {
		t.Errorf("before %s: %s", unresponsiveTimeout, issues)
	}
	leader.Members.heartbeats.mu.Lock()
	leader.Members.heartbeats.failingSince[stopped.config.ID] = leader.config.Now().Add(-unresponsiveTimeout)
	leader.Members.heartbeats.mu.Unlock()
	if issues := issuesWithCode(leader, "node_silent"); !strings.HasPrefix(issues, stopped.config.ID+" ") || strings.Contains(issues, other.config.ID) {
		t.Errorf("%q is silent, want %s", issues, stopped.config.ID)
	}
	if issues := issuesWithCode(other, "node_silent"); issues != "" {
		t.Errorf("a follower says %q", issues)
	}
	for _, s := range other.Members.Status(t.Context()) {
		if reported := len(s.Issues) == 1 && s.Issues[0].Subject == stopped.config.ID; reported != (s.ID == leader.config.ID) {
			t.Errorf("%s: %+v", s.ID, s.Issues)
		}
	}
	mustCommit(t, leader, nodes.MarkDown{Node: stopped.config.ID, Down: true})
	if issues := issuesWithCode(leader, "node_silent"); issues != "" {
		t.Errorf("stated to be off: %s", issues)
	}
}

func TestMarkAddedClearsHeartbeatFailure(t *testing.T) {
	var s heartbeatTracker
	s.observe(raft.FailedHeartbeatObservation{PeerID: "node-2"}, time.Unix(1, 0))
	if s.failingSince["node-2"].IsZero() {
		t.Fatal("the silence is not noted")
	}
	if s.markAdded("node-2"); !s.failingSince["node-2"].IsZero() {
		t.Error("it has the silence of the one before it")
	}
}
