package cluster

import (
	"errors"
	"strings"
	"testing"
	"time"

	"authd/cluster/state/nodes"

	"github.com/hashicorp/raft"
)

func TestANodeSaysWhatIsWrong(t *testing.T) {
	c, d := withDisks(t, 1)
	c.startAll()
	n := c.leader()
	write(t, n, "x")
	if said := problemsOf(n); said != "" {
		t.Errorf("wrong: %s", said)
	}
	if f := n.Stats(); f.Disk.Total == 0 {
		t.Errorf("%+v", f)
	}
	d.set(n.c.DataDir, 1)
	eventually(t, "the disk", func() bool { return wrongOf(n, "disk") != "" })
	n.fence.trip(errors.New("a test"))
	if wrongOf(n, "fence") == "" {
		t.Errorf("wrong: %s", problemsOf(n))
	}
}

func TestLeaderNamesTheNodeItDoesNotReach(t *testing.T) {
	c := newTestCluster(t, 3)
	c.startAll()
	leader := c.leader()
	write(t, leader, "x")
	var gone, other *Node
	for _, n := range c.nodes {
		if n != leader {
			gone, other = n, gone
		}
	}
	if said := wrongOf(leader, "node_silent"); said != "" {
		t.Error(said)
	}
	if err := gone.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
	eventually(t, "silence", func() bool {
		leader.Members.silent.mu.Lock()
		defer leader.Members.silent.mu.Unlock()
		return !leader.Members.silent.since[gone.c.ID].IsZero()
	})
	if said := wrongOf(leader, "node_silent"); said != "" {
		t.Errorf("before %s: %s", silentFor, said)
	}
	leader.Members.silent.mu.Lock()
	leader.Members.silent.since[gone.c.ID] = leader.c.Now().Add(-silentFor)
	leader.Members.silent.mu.Unlock()
	if said := wrongOf(leader, "node_silent"); !strings.HasPrefix(said, gone.c.ID+" ") || strings.Contains(said, other.c.ID) {
		t.Errorf("%q is silent, want %s", said, gone.c.ID)
	}
	if said := wrongOf(other, "node_silent"); said != "" {
		t.Errorf("a follower says %q", said)
	}
	for _, s := range other.Members.Status(t.Context()) {
		if said := len(s.Issues) == 1 && s.Issues[0].Subject == gone.c.ID; said != (s.ID == leader.c.ID) {
			t.Errorf("%s: %+v", s.ID, s.Issues)
		}
	}
	settle(t, leader, nodes.MarkDown{Node: gone.c.ID, Down: true})
	if said := wrongOf(leader, "node_silent"); said != "" {
		t.Errorf("stated to be off: %s", said)
	}
}

func TestNodeThatIsAddedAgainIsNotCalledSilent(t *testing.T) {
	var s silence
	s.observe(raft.FailedHeartbeatObservation{PeerID: "node-2"}, time.Unix(1, 0))
	if s.since["node-2"].IsZero() {
		t.Fatal("the silence is not noted")
	}
	if s.add("node-2"); !s.since["node-2"].IsZero() {
		t.Error("it has the silence of the one before it")
	}
}
