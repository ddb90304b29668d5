package cluster

import (
	"context"
	"errors"
	"strings"
	"syscall"
	"testing"
	"time"

	"authd/cluster/state/accounts"
)

func TestDiskErrorFencesTheLeaderAndTheOthersGoOn(t *testing.T) {
	c := newTestCluster(t, 3)
	c.startAll()
	leader := c.leader()
	seed(t, leader)
	claim(t, leader, "send.customer.test.")
	id := leader.c.ID
	full := func() error { return syscall.ENOSPC }
	leader.faults.log.Store(&full)

	_, _, err := leader.Propose(within(t, ample), Actor{ID: "test"}, accounts.AddTenant{ID: "lost", Name: "x"})
	if err == nil {
		t.Fatal("a write succeeded on a full disk")
	}
	eventually(t, "the fence", func() bool { return leader.fence.err() != nil })
	if h := problemsOf(leader); !strings.Contains(h, "fenced itself off") || !strings.Contains(h, "no space left") {
		t.Errorf("health %q does not say why", h)
	}
	wantFullNotHanging(t, leader)
	_, _, err = leader.Propose(within(t, ample), Actor{ID: "test"}, accounts.AddTenant{ID: "lost", Name: "x"})
	if !errors.Is(err, ErrNotCommitted) && !errors.Is(err, ErrNoLeader) {
		t.Errorf("a write on a fenced node: %v", err)
	}
	wantNoDiff(t, leader) // DNS goes on
	if leader.State().DomainCount() != 1 {
		t.Error("the fenced node lost its state")
	}

	delete(c.nodes, id)
	next := c.leader()
	index := write(t, next, "after")
	must(t, leader.Close(within(t, ample)))

	// A successor over the same directory catches up.
	c.start(id)
	must(t, c.nodes[id].WaitApplied(within(t, ample), index))
	wantSame(t, c.nodes[id], next)
}

func TestAppliedIndexThatCannotBeWrittenFences(t *testing.T) {
	c := newTestCluster(t, 1)
	c.startAll()
	n := c.leader()
	eventually(t, "the leader's first secrets", func() bool { return hasSecrets(n) })
	gone := func() error { return errors.New("the disk is gone") }
	n.faults.applied.Store(&gone)
	_, _, err := n.Propose(within(t, ample), Actor{ID: "test"}, accounts.AddTenant{ID: "x", Name: "x"})
	if !errors.Is(err, ErrOutcomeUnknown) {
		t.Errorf("%v: the entry is in the log, so its outcome is unknown", err)
	}
	if n.fence.err() == nil {
		t.Error("not fenced")
	}
}

func TestEntryOfALaterReleaseFencesInsteadOfBeingSkipped(t *testing.T) {
	c := newTestCluster(t, 1)
	c.startAll()
	n := c.leader()
	write(t, n, "before")
	n.raft().Apply([]byte("no batch of this release"), time.Second)
	eventually(t, "the fence", func() bool { return n.fence.err() != nil })
	if h := problemsOf(n); !strings.Contains(h, "install the release") {
		t.Errorf("health %q does not say what to do", h)
	}
	if n.State().Index() >= n.raft().LastIndex() {
		t.Error("the entry was skipped")
	}
}

func TestLeaderWhoseDiskHangsIsReplaced(t *testing.T) {
	c := newTestCluster(t, 3)
	c.startAll()
	leader := c.leader()
	write(t, leader, "before")
	thaw := make(chan struct{})
	hang := func() error { <-thaw; return nil }
	leader.faults.log.Store(&hang)
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	go leader.Propose(ctx, Actor{ID: "test"}, accounts.AddTenant{ID: "stuck", Name: "x"})
	c.anotherLeads(leader)
	close(thaw)
	index := write(t, c.leader(), "after")
	c.waitAll(index)
}

// The append that failed never returns to the library: that is no disk that hangs.
func wantFullNotHanging(t *testing.T, n *Node) {
	t.Helper()
	time.Sleep(n.tuning.stall + 10*time.Millisecond) // past which a write counts as hanging
	if k := wrongOf(n, "log"); k != "" || n.stalled() {
		t.Errorf("a full disk is called a hanging one: %+v", k)
	}
	if h := problemsOf(n); strings.Contains(h, "hangs") {
		t.Errorf("a full disk is called a hanging one: %s", h)
	}
	if k := wrongOf(n, "leader"); k != "" {
		t.Errorf("a fenced node says that the others have no majority: %s", k)
	}
}
