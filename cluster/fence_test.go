package cluster

import (
	"errors"
	"os"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"authd/state/accounts"
)

func TestDiskErrorFencesLeader(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.startAll()
		leader := c.settle()
		seedPlatform(t, leader)
		addDomain(t, leader, "send.customer.test.")
		id := leader.config.ID
		full := func() error { return syscall.ENOSPC }
		leader.diskFaultHooks.log.Store(&full)

		_, _, err := leader.Propose(timeoutContext(t, testTimeout),
			Actor{ID: "test"}, accounts.AddTenant{ID: "lost", Name: "x"})
		if err == nil {
			t.Fatal("Propose on a full disk succeeded, want an error")
		}
		next := c.settle(leader)
		issues := issueMessages(leader)
		if !strings.Contains(issues, "this node is fenced") || !strings.Contains(issues, "no space left") {
			t.Errorf("issues = %q, want the fence and its cause", issues)
		}
		wantNotStalled(t, leader)
		_, _, err = leader.Propose(timeoutContext(t, testTimeout),
			Actor{ID: "test"}, accounts.AddTenant{ID: "lost", Name: "x"})
		if !errors.Is(err, ErrNotCommitted) && !errors.Is(err, ErrNoLeader) {
			t.Errorf("Propose on a fenced node = %v, want ErrNotCommitted or ErrNoLeader", err)
		}
		wantZoneIndexConsistent(t, leader) // the node still answers DNS queries
		if leader.State().DomainCount() != 1 {
			t.Error("the fenced node lost its state")
		}

		addTenant(t, next, "after")
		must(t, leader.Close(timeoutContext(t, testTimeout)))

		// A new process catches up from the same data directory.
		c.start(id)
		c.settle()
		wantSameState(t, c.nodes[id], next)
	})
}

func TestCanResumeAfterFullDisk(t *testing.T) {
	const reserve = 100 << 20
	for _, tt := range []struct {
		name             string
		cause            error
		free             uint64
		writeFails, want bool
	}{
		{name: "space was freed", cause: syscall.ENOSPC, free: 2 * reserve, want: true},
		{name: "little space", cause: syscall.ENOSPC, free: reserve + 1<<20},
		{name: "writes still fail", cause: syscall.ENOSPC, free: 2 * reserve, writeFails: true},
		{name: "another cause", cause: syscall.EIO, free: 2 * reserve},
		{name: "not fenced", free: 2 * reserve},
	} {
		n := &Node{config: Config{DataDir: t.TempDir(), DiskReserveBytes: reserve}, fence: &fence{cause: tt.cause}}
		n.tuning.statfs = func(string) (free, total uint64, err error) { return tt.free, 10 * reserve, nil }
		n.diskMonitor = &diskMonitor{node: n}
		n.diskMonitor.measure()
		if tt.writeFails {
			must(t, os.Remove(n.config.DataDir))
		}
		if got := n.CanResumeAfterFullDisk(); got != tt.want {
			t.Errorf("%s: CanResumeAfterFullDisk() = %t, want %t", tt.name, got, tt.want)
		}
	}
}

func TestUnreadableEntryFencesNode(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		c.startAll()
		n := c.settle()
		addTenant(t, n, "before")
		n.raft().Apply([]byte("no batch of this release"), time.Second)
		synctest.Wait()
		if n.fence.err() == nil {
			t.Fatal("the node is not fenced")
		}
		if issues := issueMessages(n); !strings.Contains(issues, "install the release") {
			t.Errorf("issues = %q, want the remedy to install the release", issues)
		}
		if err := n.CheckReleaseCompatible(); err != nil {
			t.Errorf("CheckReleaseCompatible() = %v, want nil, because the entry would stop every node", err)
		}
		if n.State().Index() >= n.raft().LastIndex() {
			t.Error("unreadable entry was skipped, want the state to stay before it")
		}
		c.kill("node-1")
		issue := issuesOfKind(c.openNode("node-1"), "no_leader")
		if !strings.Contains(issue, "cannot decode log entry") {
			t.Errorf("no_leader in the next process = %q, want it to name the entry", issue)
		}
	})
}

// wantNotStalled checks that a fenced node does not report a stalled disk, although its failed
// append never returns to Raft.
func wantNotStalled(t *testing.T, n *Node) {
	t.Helper()
	time.Sleep(n.tuning.diskStallTimeout + 10*time.Millisecond) // longer than a write may block
	if issue := issuesOfKind(n, "disk_failing"); issue != "" || n.isDiskStalled() {
		t.Errorf("fenced node counts as stalled or has log issue %q, want neither", issue)
	}
	if issues := issueMessages(n); strings.Contains(issues, "hangs") {
		t.Errorf("issues = %q, want no stalled disk", issues)
	}
	if issue := issuesOfKind(n, "no_leader"); issue != "" {
		t.Errorf("leader issue on a fenced node = %q, want none", issue)
	}
}
