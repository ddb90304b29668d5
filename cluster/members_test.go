package cluster

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

// waitAllHealthy returns the members' statuses once all have responded to n within
// statusRPCTimeout, and none is fenced.
func waitAllHealthy(t *testing.T, n *Node) (statuses []MemberStatus) {
	t.Helper()
	eventually(t, "all members to be healthy", func() bool {
		statuses = n.Members.Status(t.Context())
		return !slices.ContainsFunc(statuses, func(s MemberStatus) bool { return !s.Healthy })
	})
	return statuses
}

func TestJoiningNodeCatchesUpBeforeServing(t *testing.T) {
	c := newTestCluster(t, 3)
	c.startAll()
	names, index := addTenants(t, c.waitForLeader(), "a", 5)

	joining := Member{ID: "node-4", Address: freeAddresses(t, 1)[0]}
	c.members = append(c.members, joining)
	c.start("node-4")
	n := c.nodes["node-4"]
	if required := n.QueryCatchUpIndex(timeoutContext(t, 300*time.Millisecond)); required != NeverReachedIndex {
		t.Fatalf("QueryCatchUpIndex() before the node was added = %d, want NeverReachedIndex", required)
	}
	if !n.mustAbstainFromElections() {
		t.Error("mustAbstainFromElections() = false with an empty log, want true")
	}
	delete(c.nodes, "node-4") // it is not a member yet and knows no leader
	must(t, c.follower().Members.Add(timeoutContext(t, testTimeout), joining))
	c.nodes["node-4"] = n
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
	must(t, c.waitForLeader().ServingNodes.WaitPropagated(timeoutContext(t, testTimeout), last))
	for _, s := range waitAllHealthy(t, n) {
		if s.Voter == (s.ID == "node-4") {
			t.Errorf("status = %+v, want only node-4 as a nonvoter", s)
		}
	}
}

func TestRemovedNodeIsRejected(t *testing.T) {
	c := newTestCluster(t, 3)
	c.startAll()
	c.waitAllApplied(addTenant(t, c.waitForLeader(), "before"))
	removed := c.follower()
	id := removed.config.ID
	c.stop(id)
	c.removeMember(id)
	index := addTenant(t, c.waitForLeader(), "after")
	must(t, c.waitForLeader().ServingNodes.WaitPropagated(timeoutContext(t, testTimeout), index)) // does not wait for the removed node

	n := c.openNode(id)
	must(t, n.Start())
	delete(c.nodes, id)
	defer n.Close(timeoutContext(t, 10*time.Second))
	// The node still considers itself a member. The others reject it and tell it why.
	if required := n.QueryCatchUpIndex(timeoutContext(t, 5*time.Second)); required != NeverReachedIndex {
		t.Errorf("QueryCatchUpIndex() on a removed node = %d, want NeverReachedIndex", required)
	}
	if issues := issueMessages(n); !strings.Contains(issues, "reports that this node is not a member") {
		t.Errorf("issues = %q, want a peer's claim that this node is not a member", issues)
	}
	var r statusResponse
	err := n.Members.call(timeoutContext(t, testTimeout), c.waitForLeader().config.ID, rpcStatus, struct{}{}, &r)
	if err == nil {
		t.Error("status RPC from a removed node succeeded, want an error")
	}
}

func TestWipedVoterCanBeAddedAgain(t *testing.T) {
	c := newTestCluster(t, 3)
	c.startAll()
	index := addTenant(t, c.waitForLeader(), "before")
	c.waitAllApplied(index)
	id := c.follower().config.ID
	c.stop(id)
	must(t, os.RemoveAll(c.dataDir(id)))
	m := c.member(id)
	c.removeMember(id)
	c.start(id)
	n := c.nodes[id]
	delete(c.nodes, id)
	must(t, c.waitForLeader().Members.Add(timeoutContext(t, testTimeout), m))
	c.nodes[id] = n
	required := n.QueryCatchUpIndex(timeoutContext(t, testTimeout))
	must(t, n.WaitApplied(timeoutContext(t, testTimeout), required))
	eventually(t, "the node to stop abstaining", func() bool { return !n.mustAbstainFromElections() })
	wantTenants(t, n, "before")
}

func TestOpenRejectsLockedDataDir(t *testing.T) {
	c := newTestCluster(t, 1)
	c.startAll()
	_, err := Open(c.nodeConfig("node-1"))
	if err == nil || !strings.Contains(err.Error(), "in use by another process") {
		t.Errorf("second Open() = %v, want an error that another process uses the directory", err)
	}
}

func TestOpenRejectsOtherNodesDataDir(t *testing.T) {
	c := newTestCluster(t, 2)
	c.openNode("node-1")
	c.stop("node-1")
	config := c.nodeConfig("node-2")
	config.DataDir = c.dataDir("node-1")
	if _, err := Open(config); err == nil || !strings.Contains(err.Error(), `belongs to node "node-1"`) {
		t.Errorf("Open() = %v, want an error that names the directory's owner", err)
	}
}

func TestOpenRejectsMissingLog(t *testing.T) {
	c := newTestCluster(t, 1)
	c.startAll()
	addTenant(t, c.waitForLeader(), "a")
	c.stop("node-1")
	must(t, os.Remove(c.dataDir("node-1")+"/"+"raft.db"))
	if _, err := Open(c.nodeConfig("node-1")); err == nil || !strings.Contains(err.Error(), "log is missing") {
		t.Errorf("Open() = %v, want an error about the missing log", err)
	}
}

func TestOpenErrorNamesMissingConfigField(t *testing.T) {
	c := newTestCluster(t, 1)
	for field, change := range map[string]func(*Config){
		"ID":        func(c *Config) { c.ID = "" },
		"DataDir":   func(c *Config) { c.DataDir = "" },
		"Bind":      func(c *Config) { c.Bind = "" },
		"CAFile":    func(c *Config) { c.CAFile = "" },
		"KEKs":      func(c *Config) { c.KEKs = nil },
		"KeySource": func(c *Config) { c.KeySource = nil },
		"Logger":    func(c *Config) { c.Logger = nil },
	} {
		config := c.nodeConfig("node-1")
		change(&config)
		if _, err := Open(config); err == nil || !strings.Contains(err.Error(), field) {
			t.Errorf("Open with invalid %s = %v, want an error that names the field", field, err)
		}
	}
}

func TestTransferLeadership(t *testing.T) {
	c := newTestCluster(t, 3)
	c.startAll()
	leader := c.waitForLeader()
	var to string
	eventually(t, "a leadership transfer", func() bool {
		// Retry, because an election may intervene on a busy machine.
		follower := c.follower()
		to = follower.config.ID
		return follower.Members.TransferLeadership(timeoutContext(t, testTimeout), to) == nil
	})
	eventually(t, "the new leader", func() bool { return c.nodes[to].isLeader() })
	if err := leader.Members.TransferLeadership(timeoutContext(t, testTimeout), "nobody"); err == nil {
		t.Error("TransferLeadership to an unknown node succeeded, want an error")
	}
	// A closing leader also transfers leadership, so the others need not wait for a timeout.
	start := time.Now()
	c.stop(to)
	c.waitForLeader()
	t.Logf("new leader elected %s after the old one was closed", time.Since(start))
}

func TestWaitPropagatedNamesUnreachableNode(t *testing.T) {
	c := newTestCluster(t, 3)
	c.startAll()
	down := c.follower().config.ID
	c.kill(down)
	index := addTenant(t, c.waitForLeader(), "a")
	err := c.waitForLeader().ServingNodes.WaitPropagated(timeoutContext(t, 500*time.Millisecond), index)
	if err == nil || !strings.Contains(err.Error(), down) {
		t.Fatalf("WaitPropagated() = %v, want an error that names %s", err, down)
	}
	c.start(down)
	must(t, c.waitForLeader().ServingNodes.WaitPropagated(timeoutContext(t, testTimeout), index))
	if applied := c.nodes[down].disk.Applied; applied.Get().AppliedIndex-applied.NumUnsynced() < index {
		t.Errorf("%s confirmed index %d with %d unsynced entries, want that index synced",
			down, index, applied.NumUnsynced())
	}
}

func TestRestoreOnFollowerFailsAndNamesLeader(t *testing.T) {
	c := newTestCluster(t, 3)
	c.startAll()
	_, err := c.follower().Backups.Restore(timeoutContext(t, testTimeout),
		Actor{}, bytes.NewReader(nil), RestoreOptions{AllowUnsealed: true})
	if !errors.Is(err, ErrNoLeader) || !strings.Contains(err.Error(), c.waitForLeader().config.ID) {
		t.Errorf("Restore on a follower = %v, want ErrNoLeader with the leader's ID", err)
	}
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
