package cluster

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// wantAllHealthy checks that all members respond to n and none is fenced, and returns their
// statuses.
func wantAllHealthy(t *testing.T, n *Node) []MemberStatus {
	t.Helper()
	statuses := n.Members.Status(t.Context())
	for _, s := range statuses {
		if !s.Healthy {
			t.Errorf("status = %+v, want a healthy member", s)
		}
	}
	return statuses
}

func TestJoiningNodeCatchesUpBeforeServing(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.startAll()
		c.settle()
		names, index := addTenants(t, c.leader(), "a", 5)

		follower := c.follower()
		joining := Member{ID: "node-4", Address: c.member("node-4").Address}
		n := c.openNode("node-4")
		must(t, n.Start())
		if required := n.QueryCatchUpIndex(timeoutContext(t, 300*time.Millisecond)); required != NeverReachedIndex {
			t.Fatalf("QueryCatchUpIndex() before the node was added = %d, want NeverReachedIndex", required)
		}
		if !n.mustAbstainFromElections() {
			t.Error("mustAbstainFromElections() = false with an empty log, want true")
		}
		must(t, follower.Members.Add(timeoutContext(t, testTimeout), joining))
		required := n.QueryCatchUpIndex(timeoutContext(t, testTimeout))
		if n.MinServingIndex() < required {
			t.Errorf("MinServingIndex() = %d, want at least the peers' index %d", n.MinServingIndex(), required)
		}
		if required < index || required == NeverReachedIndex {
			t.Fatalf("QueryCatchUpIndex() = %d, want a reachable index of at least %d", required, index)
		}
		must(t, n.WaitApplied(timeoutContext(t, testTimeout), required))
		wantTenants(t, n, names...)
		wantZoneIndexConsistent(t, n)

		// As a nonvoter, it accepts writes and confirms indexes like the other nodes.
		last := addTenant(t, n, "through-the-new-one")
		c.settle()
		must(t, c.leader().ServingNodes.WaitPropagated(timeoutContext(t, testTimeout), last))
		for _, s := range wantAllHealthy(t, n) {
			if s.Voter == (s.ID == "node-4") {
				t.Errorf("status = %+v, want only node-4 as a nonvoter", s)
			}
		}
	})
}

func TestRemovedNodeIsRejected(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.startAll()
		c.settle()
		addTenant(t, c.leader(), "before")
		c.settle()
		removed := c.follower()
		id := removed.config.ID
		c.stop(id)
		c.removeNode(c.leader(), id)
		c.settle()
		index := addTenant(t, c.leader(), "after")
		must(t, c.leader().ServingNodes.WaitPropagated(timeoutContext(t, testTimeout), index)) // does not wait for the removed node

		n := c.openNode(id)
		must(t, n.Start())

		// The node still considers itself a member. The others reject it and tell it why.
		if required := n.QueryCatchUpIndex(timeoutContext(t, 5*time.Second)); required != NeverReachedIndex {
			t.Errorf("QueryCatchUpIndex() on a removed node = %d, want NeverReachedIndex", required)
		}
		if issues := issueMessages(n); !strings.Contains(issues, "reports that this node is not a member") {
			t.Errorf("issues = %q, want a peer's claim that this node is not a member", issues)
		}
		var r statusResponse
		err := n.Members.call(timeoutContext(t, testTimeout), c.leader().config.ID, rpcStatus, struct{}{}, &r)
		if err == nil {
			t.Error("status RPC from a removed node succeeded, want an error")
		}
	})
}

func TestWipedVoterCanBeAddedAgain(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.startAll()
		c.settle()
		addTenant(t, c.leader(), "before")
		c.settle()
		id := c.follower().config.ID
		c.stop(id)
		must(t, os.RemoveAll(c.dataDir(id)))
		m := c.member(id)
		c.removeNode(c.leader(), id)
		c.start(id)
		n := c.nodes[id]
		must(t, c.leader().Members.Add(timeoutContext(t, testTimeout), m))
		c.settle()
		if n.mustAbstainFromElections() {
			t.Fatal("mustAbstainFromElections() = true after catching up, want false")
		}
		wantTenants(t, n, "before")
	})
}

func TestOpenRejectsLockedDataDir(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		c.startAll()
		_, err := Open(c.nodeConfig("node-1"))
		if err == nil || !strings.Contains(err.Error(), "in use by another process") {
			t.Errorf("second Open() = %v, want an error that another process uses the directory", err)
		}
	})
}

func TestOpenRejectsOtherNodesDataDir(t *testing.T) {
	runCluster(t, 2, func(t *testing.T, c *simCluster) {
		c.openNode("node-1")
		c.stop("node-1")
		config := c.nodeConfig("node-2")
		config.DataDir = c.dataDir("node-1")
		if _, err := Open(config); err == nil || !strings.Contains(err.Error(), `belongs to node "node-1"`) {
			t.Errorf("Open() = %v, want an error that names the directory's owner", err)
		}
	})
}

func TestOpenRejectsMissingLog(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		c.startAll()
		c.settle()
		addTenant(t, c.leader(), "a")
		c.stop("node-1")
		must(t, os.Remove(c.dataDir("node-1")+"/"+"raft.db"))
		if _, err := Open(c.nodeConfig("node-1")); err == nil || !strings.Contains(err.Error(), "log is missing") {
			t.Errorf("Open() = %v, want an error about the missing log", err)
		}
	})
}

func TestTransferLeadership(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.startAll()
		leader := c.settle()
		follower := c.follower()
		to := follower.config.ID
		must(t, follower.Members.TransferLeadership(timeoutContext(t, testTimeout), to))
		if got := c.settle().config.ID; got != to {
			t.Fatalf("leader = %s, want %s", got, to)
		}
		if err := leader.Members.TransferLeadership(timeoutContext(t, testTimeout), "nobody"); err == nil {
			t.Error("TransferLeadership to an unknown node succeeded, want an error")
		}
		// A closing leader also transfers leadership, so the others need not wait for a timeout.
		start := time.Now()
		c.stop(to)
		time.Sleep(c.tuning.leaderLeaseTimeout/2 - time.Since(start))
		if _, err := c.findAgreement(nil); err != nil {
			t.Errorf("%s after the leader began to close: %v", time.Since(start), err)
		}
	})
}

func TestWaitPropagatedNamesUnreachableNode(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.startAll()
		c.settle()
		down := c.follower().config.ID
		c.kill(down)
		c.settle()
		index := addTenant(t, c.leader(), "a")
		err := c.leader().ServingNodes.WaitPropagated(timeoutContext(t, 500*time.Millisecond), index)
		if err == nil || !strings.Contains(err.Error(), down) {
			t.Fatalf("WaitPropagated() = %v, want an error that names %s", err, down)
		}
		c.start(down)
		must(t, c.leader().ServingNodes.WaitPropagated(timeoutContext(t, testTimeout), index))
		if applied := c.nodes[down].disk.Applied; applied.Get().AppliedIndex-applied.NumUnsynced() < index {
			t.Errorf("%s confirmed index %d with %d unsynced entries, want that index synced",
				down, index, applied.NumUnsynced())
		}
	})
}

func TestKnownPeersRetriesFailedWrite(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "missing")
	path := filepath.Join(dir, "known")
	k, err := openKnownPeers(path)
	must(t, err)
	if err := k.setKnown("node-2", true); err == nil {
		t.Fatal("setKnown() without a directory = nil, want an error")
	}
	must(t, os.Mkdir(dir, 0o700))
	must(t, k.setKnown("node-2", true))
	reopened, err := openKnownPeers(path)
	must(t, err)
	if !reopened.contains("node-2") {
		t.Error("contains(node-2) after reopening = false, want true")
	}
}
