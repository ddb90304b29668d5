package cluster

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"authd/cluster/peer"
)

// recoverThirdNode starts a cluster of three, and leaves only node-3 running, after recovering it
// on its own. That node never received the last write that the other two acknowledged.
func (c *simCluster) recoverThirdNode() *Node {
	t := c.t
	t.Helper()
	c.startAll()
	c.settle()
	c.installCA()
	addTenant(t, c.leader(), "acme")
	c.settle()
	c.kill("node-3")
	addTenant(t, c.settle(), "without-3")
	c.settle()
	c.kill("node-1")
	c.kill("node-2")
	r, err := OpenRecovery("node-3", c.dataDir("node-3"), "", slog.New(slog.DiscardHandler))
	must(t, err)
	mustCommitRecovery(t, r, "their disks are destroyed")
	c.start("node-3")
	n := c.settle()
	if e := n.State().RecoveryEpoch(); e != 1 {
		t.Fatalf("epoch after a recovery = %d, want 1", e)
	}
	return n
}

// Two returning nodes are a majority of the old configuration. Without epochs, they would elect a
// leader and serve alongside the recovered node.
func TestOldEpochNodesCannotElectLeader(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		survivor := c.recoverThirdNode()
		index := addTenant(t, survivor, "after")
		c.start("node-1", "node-2")
		c.settle(c.nodes["node-1"], c.nodes["node-2"])
		for _, id := range []string{"node-1", "node-2"} {
			n := c.nodes[id]
			if n.fence.err() == nil {
				t.Fatalf("%s is not fenced", id)
			}
			if issue := issuesOfKind(n, "node_diverged"); !strings.Contains(issue, "epoch 1, local epoch 0") {
				t.Errorf("%s: issue = %q, want both epochs", id, issue)
			}
			if hasTenant(n, "after") {
				t.Errorf("%s applied an entry from another epoch", id)
			}
		}
		if n := survivor; n.fence.err() != nil || !hasTenant(n, "after") || n.State().Index() < index {
			t.Errorf("recovered node: fence error %v at index %d, want none and the write at index %d",
				n.fence.err(), n.State().Index(), index)
		}
		if issue := issuesOfKind(survivor, "node_diverged"); issue != "" {
			t.Errorf("nonmembers raised the issue %q, want none", issue)
		}
		if stats := survivor.Stats(); survivor.State().RecoveryEpoch() != 1 || stats.PeerRejections == 0 {
			t.Errorf("epoch = %d, PeerRejections = %d, want epoch 1 and some rejections",
				survivor.State().RecoveryEpoch(), stats.PeerRejections)
		}
		// The node stays superseded after a restart, even if no peer is running.
		c.stop("node-1")
		c.stop("node-3")
		if _, err := openWithTuning(c.nodeConfig("node-1"), c.tuning); err == nil ||
			!strings.Contains(err.Error(), "join --replace") {
			t.Errorf("opening a superseded node = %v, want an error with the remedy", err)
		}
		must(t, os.Remove(filepath.Join(c.dataDir("node-1"), supersededMarkerFile)))
		n, err := openWithTuning(c.nodeConfig("node-1"), c.tuning)
		must(t, err)
		must(t, n.Close(timeoutContext(t, testTimeout)))
	})
}

// A node that was added again under its old name is a member of the new cluster, so only the epoch
// distinguishes its old disk from an empty one.
func TestOldEpochDiskIsRejected(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		survivor := c.recoverThirdNode()
		must(t, survivor.Members.Add(timeoutContext(t, testTimeout),
			Member{ID: "node-1", Address: c.member("node-1").Address}))
		c.start("node-1")
		old := c.nodes["node-1"]
		c.settle(old)
		if old.fence.err() == nil || !reportsDiverged(survivor, "node-1") {
			t.Fatalf("node-1 has the fence %v and node-3 the issues %v, want it fenced and reported",
				old.fence.err(), survivor.Issues())
		}
		index := addTenant(t, survivor, "after")
		if hasTenant(old, "after") {
			t.Error("node applied a new entry on top of the old epoch's log")
		}
		c.stop("node-1")
		must(t, os.RemoveAll(c.dataDir("node-1")))
		c.start("node-1")
		n := c.nodes["node-1"]
		must(t, n.WaitApplied(timeoutContext(t, testTimeout), index))
		wantTenants(t, n, "acme", "after")
		if e := n.State().RecoveryEpoch(); e != 1 {
			t.Errorf("epoch of the new node = %d, want 1", e)
		}
	})
}

// A mistaken recovery must not take down a majority that is still running.
func TestMistakenRecoveryLeavesMajorityRunning(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.startAll()
		c.settle()
		addTenant(t, c.leader(), "acme")
		c.settle()
		c.kill("node-3")
		c.settle()
		r, err := OpenRecovery("node-3", c.dataDir("node-3"), "", slog.New(slog.DiscardHandler))
		must(t, err)
		mustCommitRecovery(t, r, "their disks are destroyed")
		c.start("node-3")
		recovered, majority := c.nodes["node-3"], []*Node{c.nodes["node-1"], c.nodes["node-2"]}
		leader := c.settle(recovered)
		if !reportsDiverged(majority[0], "node-3") && !reportsDiverged(majority[1], "node-3") {
			t.Error("the majority does not report the epoch conflict")
		}
		for _, n := range majority {
			if reportsDiverged(n, "node-3") {
				wantCause(t, n, CauseTwoClusters)
			}
		}
		addTenant(t, leader, "goes-on")
		c.settle(recovered)
		for _, n := range majority {
			if n.fence.err() != nil || CheckSuperseded(n.config.DataDir) != nil {
				t.Errorf("%s in the running majority was fenced or superseded: %v", n.config.ID, n.fence.err())
			}
		}
	})
}

func TestPeerConflictExpires(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var r peerConflict
		if err := r.err(); err != nil {
			t.Errorf("err() of the zero value = %v, want nil", err)
		}
		r.record(errors.New("two clusters"))
		if errorText(r.err()) != "two clusters" {
			t.Errorf("err() after record = %v, want the recorded error", r.err())
		}
		time.Sleep(peerConflictTTL + time.Second)
		if err := r.err(); err != nil {
			t.Errorf("err() after peerConflictTTL = %v, want nil", err)
		}
	})
}

// Nodes of different epochs do not connect, and a node without state is compatible with any epoch.
func TestCompareEpochs(t *testing.T) {
	hello := func(epoch uint32, index uint64) peer.Hello {
		return peer.Hello{Epoch: epoch, HasState: true, AppliedIndex: index}
	}
	notMember := func(h peer.Hello) peer.Hello { h.RecipientNotMember = true; return h }
	for name, tc := range map[string]struct {
		local, remote peer.Hello
		finding       helloFinding
		compatible    bool
	}{
		"same epoch":                        {hello(1, 5), hello(1, 9), findingNone, true},
		"local node has no state":           {peer.Hello{}, hello(1, 9), findingNone, true},
		"peer has no state":                 {hello(1, 5), peer.Hello{}, findingNone, true},
		"peer in earlier epoch":             {hello(1, 5), hello(0, 9), findingPeerInOlderEpoch, false},
		"peer in later epoch":               {hello(1, 5), hello(2, 9), findingSelfInOlderEpoch, false},
		"up-to-date peer denies membership": {hello(1, 5), notMember(hello(1, 5)), findingSelfRemoved, true},
		"lagging peer denies membership":    {hello(1, 5), notMember(hello(1, 4)), findingNone, true},
	} {
		finding, err := compareEpochs("node-2", tc.local, tc.remote)
		if finding != tc.finding || (err == nil) != tc.compatible {
			t.Errorf("%s: compareEpochs() = %d, %v, want %d, compatible = %t",
				name, finding, err, tc.finding, tc.compatible)
		}
	}
}
