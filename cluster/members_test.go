package cluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"authd/internal/testenv"
	"authd/state/accounts"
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

// pollMembership calls [Node.CheckMembership] once a second, as a node's process does, until it
// returns an error or timeout passes.
func (v *simCluster) pollMembership(n *Node, timeout time.Duration) (err error) {
	for deadline := time.Now().Add(timeout); err == nil && time.Now().Before(deadline); time.Sleep(time.Second) {
		err = n.CheckMembership()
	}
	return err
}

func TestRunningNodeLearnsOfRemoval(t *testing.T) {
	testenv.MarkSlow(t)
	runSimOfSize(t, 5, hourScaleTuning(), func(t *testing.T, v *simCluster) {
		leader := v.settle()
		id := v.memberIDsExcept(leader.config.ID)[0]
		removed := v.nodes[id]
		if err := v.pollMembership(removed, 5*time.Minute); err != nil {
			t.Fatalf("CheckMembership() of a member = %v, want nil", err)
		}
		v.removeNode(leader, id)
		must(t, v.trackedWrite(v.settle(removed), "after", time.Minute))
		err := v.pollMembership(removed, 5*time.Minute)
		if !strings.Contains(errorText(err), "not a member of the cluster") && !errors.Is(err, errRemovedInLog) {
			t.Errorf("CheckMembership() of a removed node = %v, want its removal", err)
		}
		if issuesOfKind(removed, "node_diverged") == "" {
			t.Error("removed node has no member issue, want one")
		}
		// Once it is added again, the node hears from the leader and is a member immediately.
		m := v.member(id)
		must(t, v.settle(removed).Members.Add(timeoutContext(t, time.Minute), m))
		v.setExpectedMember(id, true)
		v.settle()
		if err := removed.CheckMembership(); err != nil {
			t.Errorf("CheckMembership() after being added again = %v, want nil", err)
		}

		old := v.settle()
		v.removeNode(old, old.config.ID)
		v.settle(old)
		if err := v.pollMembership(old, 5*time.Minute); err == nil {
			t.Error("CheckMembership() of a leader that removed itself = nil, want an error")
		}
		v.stop(old.config.ID)
	})
}

// A node that misses its own removal must believe its peers, also in the process that joined.
func TestJoinedNodeLearnsOfRemovalFromPeers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sim := startMistakeSim(t, 3, nil)
		leader := sim.settle()
		host := sim.memberIDsExcept(leader.config.ID)[0]
		sim.replace(host, leader)
		sim.followAdvice()
		id := sim.members[len(sim.members)-1].ID
		joined := sim.nodes[id]
		for _, name := range []string{id, host} { // it dials as id, and listens at host
			sim.network.cut(name, leader.config.ID)
			sim.network.cut(leader.config.ID, name)
		}
		sim.removeNode(leader, id)
		if err := sim.pollMembership(joined, 5*time.Minute); err == nil {
			t.Error("CheckMembership() of a removed node = nil, want its removal")
		}
		sim.stop(id)
		sim.shutdown()
	})
}

// A leader in a minority partition may append a removal that is never committed. A node that acted
// on it would stop serving for no reason.
func TestUncommittedRemovalIsIgnored(t *testing.T) {
	testenv.MarkSlow(t)
	runSimOfSize(t, 5, hourScaleTuning(), func(t *testing.T, v *simCluster) {
		leader := v.settle()
		others := v.memberIDsExcept(leader.config.ID)
		target := v.nodes[others[0]]
		for _, far := range others[1:] {
			for _, near := range []string{leader.config.ID, target.config.ID} {
				v.network.cut(near, far)
				v.network.cut(far, near)
			}
		}
		ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
		defer cancel()
		removal := membershipRequest{Op: opRemoveMember, Member: Member{ID: target.config.ID}}
		if err := leader.Members.changeConfiguration(ctx, removal, nil); err == nil {
			t.Fatal("a removal with two of five voters succeeded, want an error")
		}
		if leader.Members.isKnownNonMember(target.config.ID) {
			t.Error("isKnownNonMember() = true for an uncommitted removal, want false")
		}
		if err := v.pollMembership(target, 10*time.Minute); err != nil {
			t.Errorf("CheckMembership() during the partition = %v, want nil", err)
		}
		v.heal()
		v.settle()
		if err := v.pollMembership(target, time.Minute); err != nil {
			t.Errorf("CheckMembership() after the partition = %v, want nil", err)
		}
	})
}

// A lagging peer may not know yet that a node was added again, but the leader does.
func TestPeerRemovalClaimIgnoredWhileLeaderIsKnown(t *testing.T) {
	runSim(t, hourScaleTuning(), func(t *testing.T, v *simCluster) {
		n := v.nodes[v.memberIDsExcept(v.settle().config.ID)[0]]
		for range 120 {
			n.removal.peerReport.record(errRemovedInLog)
			if err := n.CheckMembership(); err != nil {
				t.Fatalf("CheckMembership() while a leader is known = %v, want nil", err)
			}
			time.Sleep(time.Second)
		}
		if issue := issuesOfKind(n, "node_diverged"); issue != "" {
			t.Errorf("member issue = %q, want none", issue)
		}
	})
}

// A peer that was partitioned after a node's removal does not know that the node was added again.
func TestReaddedNodeServesDespiteStalePeer(t *testing.T) {
	runSimOfSize(t, 5, hourScaleTuning(), func(t *testing.T, v *simCluster) {
		leader := v.settle()
		others := v.memberIDsExcept(leader.config.ID)
		readded := v.nodes[others[0]]
		stalePeer := v.nodes[others[1]]
		v.removeNode(leader, readded.config.ID)
		must(t, v.trackedWrite(leader, "after", time.Minute))
		v.settle(readded)
		if !stalePeer.Members.isKnownNonMember(readded.config.ID) {
			t.Fatal("the peer does not know of the removal")
		}
		for _, id := range v.memberIDsExcept(stalePeer.config.ID) {
			v.network.cut(id, stalePeer.config.ID)
			v.network.cut(stalePeer.config.ID, id)
		}
		v.setExpectedMember(stalePeer.config.ID, false)
		v.settle(readded, stalePeer)
		if readded.QueryCatchUpIndex(timeoutContext(t, time.Minute)) != NeverReachedIndex {
			t.Error("QueryCatchUpIndex() of a removed node is reachable, want NeverReachedIndex")
		}
		before := readded.fsm.currentState.Load()
		must(t, v.settle(readded, stalePeer).Members.Add(timeoutContext(t, time.Minute), v.member(readded.config.ID)))
		v.settle(stalePeer)
		current := readded.fsm.currentState.Swap(before) // pretend that the node is still catching up
		readded.removal.peerReport.record(nil)
		readded.Members.pollStatus(readded.ctx, readded.Members.listOthers())
		got, want := errorText(readded.removal.peerReport.err()), notMemberError(stalePeer.config.ID).Error()
		if got != want {
			t.Fatalf("removal claim = %q, want %q", got, want)
		}
		if readded.QueryCatchUpIndex(timeoutContext(t, time.Minute)) == NeverReachedIndex {
			t.Error("QueryCatchUpIndex() = NeverReachedIndex for a member that hears from the leader")
		}
		readded.fsm.currentState.Store(current)
		v.setExpectedMember(readded.config.ID, true)
		v.setExpectedMember(stalePeer.config.ID, true)
		v.heal()
		v.settle()
	})
}

// Whichever voter an operator deletes while others are down, the cluster must keep accepting writes.
func TestRemovalKeepsQuorum(t *testing.T) {
	for _, tt := range []struct {
		size, down int
		target     string
		wantError  bool
	}{
		{3, 1, "leader", true},
		{3, 1, "follower", true},
		{3, 1, "down", false},
		{5, 1, "follower", false},
		{5, 2, "follower", true},
	} {
		runCluster(t, tt.size, func(t *testing.T, c *simCluster) {
			c.startAll()
			leader := c.settle()
			others := c.memberIDsExcept(leader.config.ID)
			for _, id := range others[:tt.down] {
				c.stop(id)
			}
			ids := map[string]string{"leader": leader.config.ID, "follower": others[tt.down], "down": others[0]}
			err := leader.Members.Remove(t.Context(), ids[tt.target])
			namesDownNode := strings.Contains(errorText(err), "start or delete "+others[0])
			if (err != nil) != tt.wantError || namesDownNode != tt.wantError {
				t.Errorf("%+v: Remove() = %v", tt, err)
			}
			c.mustPropose(leader, accounts.AddTenant{ID: "after"})
		})
	}
}

// Raft's second transfer to a follower whose replication is blocked never ends, and the leader
// rejects all writes meanwhile (hashicorp/raft issue 696).
func TestFailedTransfersDoNotBlockWrites(t *testing.T) {
	for name, fail := range map[string]func(*simCluster, *Node) (repair func()){
		"dead target": func(c *simCluster, n *Node) func() {
			c.kill(n.config.ID)
			return func() { c.start(n.config.ID) }
		},
		"stalled target": func(c *simCluster, n *Node) func() {
			_, resume := stallDisk(c.t, &n.diskFaultHooks.log)
			return resume
		},
	} {
		t.Run(name, func(t *testing.T) {
			runCluster(t, 3, func(t *testing.T, c *simCluster) {
				c.startAll()
				leader := c.settle()
				term := leader.raft().CurrentTerm()
				to := c.follower().config.ID
				repair := fail(c, c.nodes[to])
				addTenant(t, leader, "before")
				time.Sleep(time.Second) // until replication to the target is blocked
				for range 2 {
					if err := leader.Members.TransferLeadership(t.Context(), to); err == nil {
						t.Fatal("TransferLeadership to a failed node succeeded, want an error")
					}
				}
				must(t, c.trackedWrite(leader, "during", time.Second))

				repair()
				if got := c.settle().raft().CurrentTerm(); got != term {
					t.Fatalf("term after the failed transfers = %d, want %d", got, term)
				}
				// A transfer must still succeed while the target always lacks the latest write.
				c.network.setLatency(10 * time.Millisecond)
				var writers sync.WaitGroup
				for i := range 100 {
					writers.Go(func() {
						time.Sleep(time.Duration(i) * 3 * time.Millisecond)
						if err := c.trackedWrite(leader, fmt.Sprint("busy", i), time.Minute); err != nil {
							t.Errorf("write %d during the transfer: %v", i, err)
						}
					})
				}
				time.Sleep(50 * time.Millisecond)
				err := leader.Members.TransferLeadership(t.Context(), to)
				writers.Wait()
				must(t, err)
				if got := c.settle().config.ID; got != to {
					t.Errorf("leader after a transfer to the repaired node = %s, want %s", got, to)
				}
			})
		})
	}
}
