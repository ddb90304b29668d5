package cluster

import (
	"bytes"
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/cluster/state/apply"
	"authd/cluster/state/nodes"
)

// corrupt makes a node's machine differ from the others' without the log, as bad
// memory or a defect would. Nothing may be under way.
func corrupt(t testing.TB, n *Node) {
	t.Helper()
	m := n.State()
	bad, results, _ := m.Apply(m.Index(), []state.Entry{{At: m.Time(), Actor: "test", Command: accounts.AddTenant{ID: "ghost", Name: "Ghost"}}})
	if results[0].Rejection != nil {
		t.Fatal(results[0].Rejection)
	}
	n.fsm.machine.Store(&bad)
}

// quiet waits until nothing of the rotator's first round is under way any more,
// and all nodes are equally far.
func (c *testCluster) quiet(n *Node) {
	c.t.Helper()
	eventually(c.t, "the leader's first secrets", func() bool { return hasSecrets(n) })
	c.waitAll(write(c.t, n, "quiet"))
}

// hasSecrets says whether the leader has made all that a new cluster needs.
func hasSecrets(n *Node) bool {
	_, root := n.State().Nodes().Secret(nodes.RootSecretName)
	return root && n.State().Nodes().CookieSecrets().RotatedAt != 0
}

func TestNodesThatAgreeStayAsTheyAre(t *testing.T) {
	c := newTestCluster(t, 3)
	c.startAll()
	leader := c.leader()
	seed(t, leader)
	claim(t, leader, "send.customer.test.")
	for _, n := range c.nodes { // a follower may ask as well
		r, err := n.CheckConsistency(within(t, ample))
		must(t, err)
		if r.Verdict != VerdictAgreed || len(r.Nodes) != 3 || r.Nodes[0].Checksum == "" || r.Nodes[0].Checksum != r.Nodes[2].Checksum {
			t.Errorf("%s found %+v", n.c.ID, r)
		}
		if k := wrongOf(n, "state_check"); n.fence.err() != nil || k != "" {
			t.Errorf("%s: %v %v", n.c.ID, n.fence.err(), k)
		}
	}
	if head, _ := leader.State().AuditLog().Head(); head == 0 {
		t.Error("no audit entries at all")
	}
}

// checkMinority corrupts one of three and has the others find out.
func checkMinority(t *testing.T, leads bool, choose func(leader *Node, c *testCluster) *Node) {
	c := newTestCluster(t, 3)
	c.startAll()
	leader := c.leader()
	seed(t, leader)
	claim(t, leader, "send.customer.test.")
	c.quiet(leader)
	bad := choose(leader, c)
	corrupt(t, bad)
	led := bad.leads()
	if led != leads {
		t.Fatalf("the bad one leads: %v", led)
	}
	go leader.CheckConsistency(within(t, ample)) // where it is the bad one it gets no answer
	eventually(t, "the fence of the one that differs", func() bool { return bad.fence.err() != nil })
	if h := problemsOf(bad); !strings.Contains(h, "state check at index") || !strings.Contains(h, "majority") {
		t.Errorf("health %q does not say why", h)
	}
	if led && bad.raft().State().String() == "Leader" {
		t.Error("the diverged leader did not hand over before it was fenced")
	}
	if bad.State().DomainCount() != 1 {
		t.Error("the fenced node stopped answering")
	}
	id := bad.c.ID
	delete(c.nodes, id)
	next := c.leader()
	index := write(t, next, "after")
	for _, n := range c.nodes {
		if n.fence.err() != nil {
			t.Errorf("%s is right and was fenced: %v", n.c.ID, n.fence.err())
		}
	}
	must(t, bad.Close(within(t, ample)))

	// Its successor takes nothing over of what had diverged.
	c.start(id)
	again := c.nodes[id]
	if again.MinServingIndex() == 0 || again.State().DomainCount() != 0 {
		t.Errorf("it began with %d domains and needs index %d", again.State().DomainCount(), again.MinServingIndex())
	}
	must(t, again.WaitApplied(within(t, ample), index))
	if has(again, "ghost") {
		t.Error("the divergence survived")
	}
	r, err := next.CheckConsistency(within(t, ample))
	must(t, err)
	if r.Verdict != VerdictAgreed || r.of(id).Checksum == "" {
		t.Errorf("afterwards: %+v", r)
	}
	wantSame(t, again, next)
}

func TestFollowerThatDivergedFencesItself(t *testing.T) {
	checkMinority(t, false, func(leader *Node, c *testCluster) *Node {
		for _, n := range c.nodes {
			if n != leader {
				return n
			}
		}
		return nil
	})
}

func TestLeaderThatDivergedHandsOverAndFencesItself(t *testing.T) {
	checkMinority(t, true, func(leader *Node, _ *testCluster) *Node { return leader })
}

// With one of three away, two that differ cannot say who is right: nobody is
// fenced, no more is written, and the third brings the decision.
func TestWithoutAMajorityNobodyIsFencedAndWritesStop(t *testing.T) {
	c := newTestCluster(t, 3)
	c.startAll()
	leader := c.leader()
	seed(t, leader)
	c.quiet(leader)
	var bad *Node
	var away string
	for id, n := range c.nodes {
		switch {
		case n == leader:
		case bad == nil:
			bad = n
		default:
			away = id
		}
	}
	c.stop(away)
	corrupt(t, bad)
	r, err := leader.CheckConsistency(within(t, ample))
	must(t, err)
	if r.Verdict != VerdictSplit {
		t.Fatalf("found %+v", r)
	}
	for _, n := range []*Node{leader, bad} {
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		_, _, err := n.Propose(ctx, Actor{ID: "test"}, accounts.AddTenant{ID: "x", Name: "x"})
		cancel()
		if !errors.Is(err, ErrWritesStopped) || !errors.Is(err, ErrNotCommitted) || errors.Is(err, ErrOutcomeUnknown) || !strings.Contains(err.Error(), "no majority agrees") {
			t.Errorf("a write through %s: %v", n.c.ID, err)
		}
		if n.fence.err() != nil {
			t.Errorf("%s was fenced: %v", n.c.ID, n.fence.err())
		}
	}
	if h := problemsOf(leader); !strings.Contains(h, "bring the missing nodes back") {
		t.Errorf("health %q does not say what to do", h)
	}
	c.start(away) // the check that failed runs again by itself
	eventually(t, "the fence of the one that differs", func() bool { return bad.fence.err() != nil })
	c.stop(bad.c.ID)
	eventually(t, "writes again", func() bool { return leader.stopped() == "" })
	c.waitFor(write(t, c.leader(), "after"), leader.c.ID, away)
	if leader.fence.err() != nil || c.nodes[away].fence.err() != nil {
		t.Error("a node that is right was fenced")
	}
}

// A comparison that too few took part in says nothing, of the one before either.
func TestWritesStopUntilAMajorityAgrees(t *testing.T) {
	n := newTestCluster(t, 1).open("node-1")
	for _, s := range []struct {
		verdict ConsistencyVerdict
		stopped bool
	}{{VerdictInconclusive, false}, {VerdictSplit, true}, {VerdictInconclusive, true}, {VerdictDiverged, false}, {VerdictSplit, true}, {VerdictAgreed, false}} {
		n.checker.settle(ConsistencyReport{Verdict: s.verdict})
		if (n.stopped() != "") != s.stopped {
			t.Errorf("after %s writes are stopped: %q", s.verdict, n.stopped())
		}
	}
}

func (c *testCluster) waitFor(index uint64, ids ...string) {
	c.t.Helper()
	for _, id := range ids {
		must(c.t, c.nodes[id].WaitApplied(within(c.t, ample), index))
	}
}

func TestJudge(t *testing.T) {
	sum := func(s apply.Checksum) *apply.Checksum { return &s }
	v := func(id string, voter bool, s *apply.Checksum) vote { return vote{id, voter, s} }
	a, b, d := sum(1), sum(2), sum(3)
	for name, x := range map[string]struct {
		votes   []vote
		verdict ConsistencyVerdict
		wrong   string
	}{
		"one node":                           {[]vote{v("1", true, a)}, VerdictAgreed, ""},
		"all agree":                          {[]vote{v("1", true, a), v("2", true, a), v("3", true, a)}, VerdictAgreed, ""},
		"one away":                           {[]vote{v("1", true, a), v("2", true, a), v("3", true, nil)}, VerdictAgreed, ""},
		"two away":                           {[]vote{v("1", true, a), v("2", true, nil), v("3", true, nil)}, VerdictInconclusive, ""},
		"one differs":                        {[]vote{v("1", true, a), v("2", true, b), v("3", true, a)}, VerdictDiverged, "2"},
		"one differs and one is away":        {[]vote{v("1", true, a), v("2", true, b), v("3", true, nil)}, VerdictSplit, ""},
		"two of five differ":                 {[]vote{v("1", true, a), v("2", true, b), v("3", true, a), v("4", true, d), v("5", true, a)}, VerdictDiverged, "2 4"},
		"two voters differ":                  {[]vote{v("1", true, a), v("2", true, b)}, VerdictSplit, ""},
		"a non-voter differs":                {[]vote{v("1", true, a), v("2", true, a), v("3", true, nil), v("4", false, b)}, VerdictDiverged, "4"},
		"non-voters make no majority":        {[]vote{v("1", true, a), v("2", true, b), v("3", false, b), v("4", false, b)}, VerdictSplit, ""},
		"non-voters alone decide nothing":    {[]vote{v("1", true, nil), v("2", true, nil), v("3", false, a), v("4", false, a)}, VerdictInconclusive, ""},
		"three voters, three different sums": {[]vote{v("1", true, a), v("2", true, b), v("3", true, d)}, VerdictSplit, ""},
	} {
		r := judge(7, x.votes)
		if r.Verdict != x.verdict || strings.Join(r.wrong(), " ") != x.wrong {
			t.Errorf("%s: %s, wrong %v", name, r.Verdict, r.wrong())
		}
	}
}

// A node finds that its own memory went bad, says so, and nobody is fenced: nothing
// it compares with others has changed.
func TestANodeFindsThatItsMemoryWentBad(t *testing.T) {
	c := newTestCluster(t, 1)
	c.tuning.scrub = 10 * time.Millisecond
	c.startAll()
	n := c.leader()
	seed(t, n)
	claim(t, n, "send.customer.test.")
	eventually(t, "a count", func() bool { return n.CheckCounts().Scrubs > 1 })
	if k := wrongOf(n, "memory"); k != "" {
		t.Fatalf("before anything is wrong: %+v", k)
	}
	c.quiet(n)
	var snapshot bytes.Buffer
	must(t, n.State().WriteSnapshot(&snapshot))
	bad, err := state.ReadSnapshot(&snapshot)
	must(t, err)
	tenant, _ := bad.Accounts().Tenant("acme")
	tenant.Name = "Acne" // where nobody may write
	n.fsm.machine.Store(&bad)
	eventually(t, "the alarm", func() bool { return wrongOf(n, "memory") != "" })
	if k := wrongOf(n, "memory"); !strings.Contains(k, "test the machine's memory") {
		t.Errorf("%+v", k)
	}
	if n.fence.err() != nil {
		t.Errorf("%+v, %v", n.CheckCounts(), n.fence.err())
	}
}

// CheckCounts says what the checks have found so far.
func (n *Node) CheckCounts() ConsistencyCounts {
	c := n.checker
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.count
}
