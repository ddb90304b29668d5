package cluster

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"authd/state"
	"authd/state/accounts"
	"authd/state/apply"
)

// corruptState changes a node's state without a log entry, as faulty memory or a bug would. No
// write may be in progress.
func corruptState(t testing.TB, n *Node) { corruptStateWithTenant(t, n, "ghost") }

func corruptStateWithTenant(t testing.TB, n *Node, tenant string) {
	t.Helper()
	st := n.State()
	bad, results, _ := st.Apply(st.Index(),
		[]state.Entry{{At: st.Time(), Actor: "test", Command: accounts.AddTenant{ID: tenant, Name: tenant}}})
	if results[0].Rejection != nil {
		t.Fatalf("AddTenant was rejected: %v", results[0].Rejection)
	}
	n.fsm.currentState.Store(&bad)
}

// checkConsistency makes all nodes compare their states now, and waits for a conclusive report.
func (n *Node) checkConsistency(ctx context.Context) (consistencyReport, error) {
	_, index, err := n.Propose(ctx, Actor{ID: "consistency-check"}, state.CheckConsistency{})
	if err != nil {
		return consistencyReport{}, err
	}
	for range ticks(ctx, checksumPollInterval) {
		if r := n.consistencyChecker.lastConclusive(); r.index >= index {
			return r, nil
		}
	}
	return consistencyReport{}, ctx.Err()
}

// testDivergedNode corrupts one node of three, and checks that it is fenced and can be replaced.
func testDivergedNode(t *testing.T, wantLeader bool, choose func(leader *Node, c *simCluster) *Node) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.startAll()
		leader := c.settle()
		seedPlatform(t, leader)
		addDomain(t, leader, "send.customer.test.")
		c.settle()
		bad := choose(leader, c)
		corruptState(t, bad)
		wasLeader := bad.isLeader()
		if wasLeader != wantLeader {
			t.Fatalf("corrupted node: isLeader() = %v, want %v", wasLeader, wantLeader)
		}
		go leader.checkConsistency(timeoutContext(t, testTimeout)) // a corrupted leader may get no result
		next := c.settle(bad)
		if bad.fence.err() == nil {
			t.Fatal("the diverged node is not fenced")
		}
		issues := issueMessages(bad)
		if !strings.Contains(issues, "consistency check at index") || !strings.Contains(issues, "majority") {
			t.Errorf("issues = %q, want a state check that differs from the majority", issues)
		}
		if wasLeader && bad.raft().State() == raft.Leader {
			t.Error("diverged node is still the Raft leader, want a transfer before it is fenced")
		}
		if bad.State().DomainCount() != 1 {
			t.Error("fenced node lost its domain, want it to keep serving")
		}
		id := bad.config.ID
		index := addTenant(t, next, "after")
		for _, n := range c.nodes {
			if n != bad && n.fence.err() != nil {
				t.Errorf("%s agrees with the majority but was fenced: %v", n.config.ID, n.fence.err())
			}
		}
		must(t, bad.Close(timeoutContext(t, testTimeout)))

		// A restart changes nothing.
		c.start(id)
		if n := c.nodes[id]; issuesOfKind(n, "node_diverged") == "" || n.State().DomainCount() != 1 {
			t.Errorf("after a restart: issues %q and %d domains, want a diverged node that keeps its data",
				issueMessages(n), n.State().DomainCount())
		}
		if _, err := next.ServingNodes.ConfirmApplied(timeoutContext(t, testTimeout), c.member(id), 1); err == nil {
			t.Error("the diverged node confirmed an index, so keys would not wait for it")
		}
		c.stop(id)
		c.settle()
		c.installCA()
		c.admit(t, Member{ID: "node-4", Address: c.member(id).Address, Voter: true})
		replacement := c.startJoinedNode(t, "node-4")
		must(t, replacement.WaitApplied(timeoutContext(t, testTimeout), index))
		r, err := next.checkConsistency(timeoutContext(t, testTimeout))
		must(t, err)
		agreeing, _ := r.split()
		if r.verdict != verdictAgreed || len(agreeing) != 3 || !slices.Contains(agreeing, "node-4") {
			t.Errorf("checkConsistency() = %+v, want agreement of three nodes that include the replacement", r)
		}
		wantSameState(t, replacement, next)
	})
}

func TestDivergedFollowerFencesItself(t *testing.T) {
	testDivergedNode(t, false, func(leader *Node, c *simCluster) *Node {
		for _, n := range c.nodes {
			if n != leader {
				return n
			}
		}
		return nil
	})
}

func TestDivergedLeaderStepsDownAndFences(t *testing.T) {
	testDivergedNode(t, true, func(leader *Node, _ *simCluster) *Node { return leader })
}

// With one of three nodes down, two different checksums have no majority. No node is fenced and
// writes stop until the third node returns.
func TestSplitVerdictStopsWritesWithoutFencing(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.startAll()
		leader := c.settle()
		seedPlatform(t, leader)
		c.settle()
		var bad *Node
		var down string
		for id, n := range c.nodes {
			switch {
			case n == leader:
			case bad == nil:
				bad = n
			default:
				down = id
			}
		}
		c.stop(down)
		corruptState(t, bad)
		r, err := leader.checkConsistency(timeoutContext(t, testTimeout))
		must(t, err)
		if r.verdict != verdictNoMajority {
			t.Fatalf("checkConsistency() = %+v, want a split verdict", r)
		}
		wantCause(t, leader, CauseNoMajority)
		for _, n := range []*Node{leader, bad} {
			ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
			_, _, err := n.Propose(ctx, Actor{ID: "test"}, accounts.AddTenant{ID: "x", Name: "x"})
			cancel()
			if !errors.Is(err, ErrWritesStopped) || !strings.Contains(err.Error(), "no majority agrees") {
				t.Errorf("Propose through %s = %v, want ErrWritesStopped because no majority agrees", n.config.ID, err)
			}
			if !errors.Is(err, ErrNotCommitted) || errors.Is(err, ErrOutcomeUnknown) {
				t.Errorf("Propose through %s = %v, want ErrNotCommitted as the only outcome", n.config.ID, err)
			}
			if n.fence.err() != nil {
				t.Errorf("%s was fenced: %v", n.config.ID, n.fence.err())
			}
		}
		if issues := issueMessages(leader); !strings.Contains(issues, "Start any nodes that are down") {
			t.Errorf("issues = %q, want the remedy to Start any nodes that are down", issues)
		}
		c.start(down) // the leader repeats the check on its own
		time.Sleep(2 * c.tuning.consistencyRetryInterval)
		c.settle(bad)
		if bad.fence.err() == nil {
			t.Fatal("the diverged node is not fenced")
		}
		c.stop(bad.config.ID)
		c.settle()
		addTenant(t, c.leader(), "after")
		c.settle()
		if leader.fence.err() != nil || c.nodes[down].fence.err() != nil {
			t.Error("a node in the majority was fenced")
		}
	})
}

// An inconclusive check leaves the effect of the previous verdict in place.
func TestWritesStopUntilMajorityChecksumsAgree(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		n := c.openNode("node-1")
		for _, s := range []struct {
			verdict     consistencyVerdict
			wantStopped bool
		}{
			{verdictTooFewResponses, false},
			{verdictNoMajority, true},
			{verdictTooFewResponses, true},
			{verdictMinorityDiverged, false},
			{verdictNoMajority, true},
			{verdictAgreed, false},
		} {
			n.consistencyChecker.handleReport(consistencyReport{verdict: s.verdict})
			if (n.checkWritable() != nil) != s.wantStopped {
				t.Errorf("after verdict %s: checkWritable() = %v, want stopped = %t",
					s.verdict, n.checkWritable(), s.wantStopped)
			}
		}
	})
}

func TestCompareChecksums(t *testing.T) {
	sum := func(s apply.Checksum) *apply.Checksum { return &s }
	v := func(id string, voter bool, s *apply.Checksum) checksumVote { return checksumVote{id, voter, s} }
	a := sum(1)
	b := sum(2)
	d := sum(3)
	for name, tc := range map[string]struct {
		votes    []checksumVote
		verdict  consistencyVerdict
		diverged string
	}{
		"one node": {[]checksumVote{v("1", true, a)}, verdictAgreed, ""},
		"all agree": {[]checksumVote{v("1", true, a), v("2", true, a), v("3", true, a)},
			verdictAgreed, ""},
		"one down": {[]checksumVote{v("1", true, a), v("2", true, a), v("3", true, nil)},
			verdictIncomplete, ""},
		"two down": {[]checksumVote{v("1", true, a),
			v("2", true, nil), v("3", true, nil)}, verdictTooFewResponses, ""},
		"one differs": {[]checksumVote{v("1", true, a), v("2", true, b), v("3", true, a)},
			verdictMinorityDiverged, "2"},
		"one differs and one is down": {[]checksumVote{v("1", true, a), v("2", true, b), v("3", true, nil)},
			verdictNoMajority, ""},
		"two of five differ": {[]checksumVote{v("1", true, a), v("2", true, b),
			v("3", true, a), v("4", true, d), v("5", true, a)}, verdictMinorityDiverged, "2 4"},
		"two voters differ": {[]checksumVote{v("1", true, a), v("2", true, b)},
			verdictNoMajority, ""},
		"a non-voter differs": {[]checksumVote{v("1", true, a),
			v("2", true, a), v("3", true, nil), v("4", false, b)}, verdictMinorityDiverged, "4"},
		"non-voters make no majority": {[]checksumVote{v("1", true, a),
			v("2", true, b), v("3", false, b), v("4", false, b)}, verdictNoMajority, ""},
		"non-voters alone decide nothing": {[]checksumVote{v("1", true, nil),
			v("2", true, nil), v("3", false, a), v("4", false, a)}, verdictTooFewResponses, ""},
		"three voters, three different checksums": {[]checksumVote{v("1", true, a), v("2", true, b), v("3", true, d)},
			verdictNoMajority, ""},
	} {
		r := compareChecksums(7, tc.votes)
		_, diverged := r.split()
		if r.verdict != tc.verdict || strings.Join(diverged, " ") != tc.diverged {
			t.Errorf("%s: verdict %s, diverged nodes %v, want %s, %q",
				name, r.verdict, diverged, tc.verdict, tc.diverged)
		}
	}
}

func TestDroppedChecksumIsNotAwaited(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		checker := c.openNode("node-1").consistencyChecker
		checker.checksums = []indexedChecksum{{index: 9}}
		ctx := timeoutContext(t, testTimeout)
		if _, err := checker.handleChecksum(ctx, checksumRequest{Index: 5}); err == nil || ctx.Err() != nil {
			t.Errorf("handleChecksum(5) = %v, want an error before the timeout", err)
		}
	})
}

// A member that does not respond delays each comparison. Meanwhile, the others must report their
// checksums for any number of new checkpoints, and must compare the last one.
func TestSilentMemberDelaysButDropsNoCheck(t *testing.T) {
	runSim(t, hourScaleTuning(), func(t *testing.T, sim *simCluster) {
		leader := sim.settle()
		silent := leader.Members.listOthers()[0].ID
		for id := range sim.nodes {
			sim.network.cut(id, silent)
			defer sim.network.heal(id, silent)
		}
		for range 2 * maxRecentConsistencyChecks {
			sim.mustPropose(leader, state.CheckConsistency{})
		}
		r, err := leader.checkConsistency(timeoutContext(t, 3*sim.tuning.checksumTimeout))
		must(t, err)
		if agreeing, _ := r.split(); len(agreeing) != 2 {
			t.Errorf("checkConsistency() = %v, want two equal checksums", r)
		}
	})
}
