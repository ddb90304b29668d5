package cluster

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"authd/state/accounts"
)

// pollMembership calls [Node.CheckMembership] once a second, as a node's process does, until it
// returns an error or timeout passes.
func (v *simCluster) pollMembership(n *Node, timeout time.Duration) (err error) {
	for deadline := time.Now().Add(timeout); err == nil && time.Now().Before(deadline); time.Sleep(time.Second) {
		err = n.CheckMembership()
	}
	return err
}

func TestRunningNodeLearnsOfRemoval(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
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
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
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
			n.removal.claim.record(errRemovedInLog)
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
		readded.removal.claim.record(nil)
		readded.Members.pollStatus(readded.ctx, readded.Members.listOthers())
		got, want := errorText(readded.removal.claim.err()), notMemberError(stalePeer.config.ID).Error()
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
