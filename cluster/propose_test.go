package cluster

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/cluster/state/apply"
)

func TestFollowersForwardAndHaveAppliedWhenTheyReturn(t *testing.T) {
	c := newTestCluster(t, 3)
	c.startAll()
	for i := range 20 {
		n := c.follower()
		id := fmt.Sprintf("t%d", i)
		index := write(t, n, id)
		if !has(n, id) || n.State().Index() < index {
			t.Fatalf("write %d returned at index %d, and the node is at %d without it", i, index, n.State().Index())
		}
	}
}

func TestRefusalsComeBackThroughTheLeader(t *testing.T) {
	c := newTestCluster(t, 3)
	c.startAll()
	results, _ := propose(t, c.follower(), Actor{ID: "test", Idempotency: state.NewIdempotency("test", "once")},
		accounts.AddTenant{ID: "good", Name: "Good"}, accounts.PatchTenant{ID: "nobody", Suspended: new(true)})
	if len(results) != 2 || results[0].Rejection != nil || results[1].Rejection == nil {
		t.Fatalf("results %+v", results)
	}
	if r := results[1].Rejection; r.Kind != apply.KindNotFound || r.Message == "" {
		t.Errorf("refusal %+v", r)
	}
}

func TestProposalsThatWaitTogetherShareLogEntries(t *testing.T) {
	c := newTestCluster(t, 3)
	c.startAll()
	leader := c.leader()
	before := write(t, leader, "first")
	const writers, each = 64, 5
	var wg sync.WaitGroup
	for w := range writers {
		wg.Go(func() {
			for i := range each {
				id := fmt.Sprintf("w%02d-%d", w, i)
				write(t, leader, id)
			}
		})
	}
	wg.Wait()
	entries := leader.State().Index() - before
	t.Logf("%d writes in %d entries", writers*each, entries)
	if entries > writers*each/2 {
		t.Errorf("%d writes took %d log entries", writers*each, entries)
	}
	count := 0
	for range leader.State().Accounts().Tenants("") {
		count++
	}
	if count != writers*each+1 {
		t.Errorf("%d tenants, want %d", count, writers*each+1)
	}
}

func TestManyCommandsAreCutIntoEntriesInOrder(t *testing.T) {
	c := newTestCluster(t, 1)
	c.startAll()
	var commands []state.Command
	for i := range state.MaxBatchCommands*2 + 10 {
		commands = append(commands, accounts.AddTenant{ID: fmt.Sprintf("t%04d", i), Name: "x"})
	}
	results, index, err := c.leader().Propose(within(t, ample), Actor{ID: "test"}, commands...)
	must(t, err)
	if len(results) != len(commands) || c.leader().State().Index() < index {
		t.Fatalf("%d results at %d, machine at %d", len(results), index, c.leader().State().Index())
	}
	batches, err := cut(make([]state.Entry, 0))
	if err != nil || len(batches) != 0 {
		t.Errorf("nothing is cut into %v, %v", batches, err)
	}
}

func TestOversizeCommandIsRefusedBeforeItIsLogged(t *testing.T) {
	c := newTestCluster(t, 1)
	c.startAll()
	_, _, err := c.leader().Propose(within(t, ample), Actor{ID: "test"},
		accounts.AddTenant{ID: "x", Name: strings.Repeat("x", maxEntry)})
	if !errors.Is(err, ErrNotCommitted) || !strings.Contains(err.Error(), "bytes") {
		t.Errorf("%v, want not committed, with the size", err)
	}
}

func TestWriteWithoutALeaderDidNotHappen(t *testing.T) {
	c := newTestCluster(t, 3)
	c.tuning.patience = 300 * time.Millisecond
	c.start("node-1")
	began := time.Now()
	_, _, err := c.nodes["node-1"].Propose(within(t, ample), Actor{ID: "test"}, accounts.AddTenant{ID: "x", Name: "x"})
	if !errors.Is(err, ErrNoLeader) || errors.Is(err, ErrOutcomeUnknown) {
		t.Errorf("%v, want no leader", err)
	}
	if took := time.Since(began); took > ample/2 {
		t.Errorf("took %s to say so", took)
	}
}

func TestWriteThatLostItsQuorumIsUnknownAndMayHaveHappened(t *testing.T) {
	c := newTestCluster(t, 3)
	c.startAll()
	write(t, c.leader(), "before")
	// The write must reach the leader's log before the leader's lease ends. If it comes too late, it
	// must never happen, and the test tries again with another tenant.
	var (
		leader   *Node
		others   []string
		maybe    string
		rejected []string
		attempts int
		err      error
	)
	eventually(t, "a write in the log of a leader without quorum", func() bool {
		c.start(others...)
		leader = c.leader()
		others = nil
		for id, n := range c.nodes {
			if n != leader {
				others = append(others, id)
				c.kill(id)
			}
		}
		attempts++
		maybe = fmt.Sprintf("maybe-%d", attempts)
		last := leader.raft().LastIndex()
		_, _, err = leader.Propose(within(t, ample), Actor{ID: "test"}, accounts.AddTenant{ID: maybe, Name: "x"})
		if errors.Is(err, ErrNoLeader) && !errors.Is(err, ErrOutcomeUnknown) {
			rejected = append(rejected, maybe)
			return false
		}
		return leader.raft().LastIndex() > last
	})
	if !errors.Is(err, ErrOutcomeUnknown) || errors.Is(err, ErrNotCommitted) || errors.Is(err, ErrNoLeader) {
		t.Fatalf("%v, want unknown and nothing else", err)
	}
	if has(leader, maybe) {
		t.Fatal("applied without a quorum")
	}
	// It did happen: the entry is in this log, and this log wins, because the one
	// other node that comes back cannot be elected without it.
	c.start(others[0])
	write(t, c.leader(), "after")
	c.start(others[1])
	index := write(t, c.leader(), "later")
	c.waitAll(index)
	for _, n := range c.nodes {
		if !has(n, maybe) {
			t.Errorf("%s does not have the entry that the leader's log held", n.c.ID)
		}
		for _, tenant := range rejected {
			if has(n, tenant) {
				t.Errorf("%s has tenant %s, want none after ErrNoLeader", n.c.ID, tenant)
			}
		}
	}
}

func TestGivenUpBeforeItWasTakenDidNotHappen(t *testing.T) {
	c := newTestCluster(t, 1)
	c.startAll()
	leader := c.leader()
	ctx, cancel := context.WithCancel(context.Background())
	// Nobody takes it: this batcher does not run.
	idle := newBatcher(leader)
	done := make(chan outcome)
	go func() {
		done <- idle.submit(ctx, batch{entries: []state.Entry{{Command: accounts.AddTenant{ID: "x", Name: "x"}}}})
	}()
	p := <-idle.queue
	cancel()
	if o := <-done; !errors.Is(o.err, ErrNotCommitted) || errors.Is(o.err, ErrOutcomeUnknown) {
		t.Errorf("%v, want not committed", o.err)
	}
	var g group
	g.add(p)
	if list := g.take(); len(list) != 0 {
		t.Error("a proposal whose owner was told that it did not happen was taken")
	}
}

func TestAGroupIsFullWhereTheNextDoesNotFit(t *testing.T) {
	of := func(size int) *proposal {
		return &proposal{batch: batch{entries: make([]state.Entry, 1), size: size}}
	}
	for _, size := range []int{1, usualEntry / 4, usualEntry, 2 * usualEntry} {
		fit := max(min(usualEntry/size, state.MaxBatchCommands), 1)
		var g group
		for range fit {
			if g.full() {
				t.Fatalf("full with %d of %d proposals of %d bytes", len(g.list), fit, size)
			}
			g.add(of(size))
		}
		last := of(size)
		if g.add(last); !g.full() {
			t.Errorf("%d proposals of %d bytes are not too many", fit+1, size)
		}
		if list := g.take(); len(list) != fit || g.full() || len(g.list) != 1 || g.list[0] != last || g.size != size {
			t.Errorf("of %d proposals of %d bytes %d are taken, and %d stay", fit+1, size, len(list), len(g.list))
		}
	}
}

func TestMoreWritesThanTheQueueHoldsAreTurnedAwayAtOnce(t *testing.T) {
	c := newTestCluster(t, 1)
	b := newBatcher(c.open("node-1")) // nobody takes from its queue
	for range maxQueue {
		b.queue <- &proposal{}
	}
	o := b.submit(context.Background(), batch{})
	if !errors.Is(o.err, ErrBusy) || !errors.Is(o.err, ErrNotCommitted) || errors.Is(o.err, ErrOutcomeUnknown) {
		t.Errorf("%v", o.err)
	}
	over := errorOf(codeOf(o.err), o.err.Error()) // as a follower hears it
	if !errors.Is(over, ErrBusy) || over.Error() != o.err.Error() {
		t.Errorf("over the link: %v", over)
	}
}

func TestNodeThatIsNotStartedTakesNoWrites(t *testing.T) {
	c := newTestCluster(t, 1)
	n := c.open("node-1")
	if _, _, err := n.Propose(within(t, time.Second), Actor{}, accounts.AddTenant{ID: "x", Name: "x"}); !errors.Is(err, ErrNotCommitted) {
		t.Errorf("%v, want not committed", err)
	}
}

// A leader whose disk hangs takes what is forwarded to it and answers nothing.
// Who waits for it is told when the leader gives up or another leads, and not when
// its patience ends.
func TestForwardedWritesEndWithTheLeadersTerm(t *testing.T) {
	c := newTestCluster(t, 3)
	c.startAll()
	old, follower := c.leader(), c.follower()
	c.waitAll(write(t, old, "before"))
	eventually(t, "a term", func() bool { r := follower.leaderTerm.Load(); return r != nil && r.leader == old.c.ID })

	hold := make(chan struct{})
	defer close(hold)
	hang := func() error { <-hold; return nil }
	old.faults.log.Store(&hang)
	ctx := within(t, 60*time.Second)
	_, _, err := follower.Propose(ctx, Actor{ID: "test"}, accounts.AddTenant{ID: "hangs", Name: "hangs"})
	if !errors.Is(err, ErrOutcomeUnknown) || ctx.Err() != nil {
		t.Fatalf("%v, context %v", err, ctx.Err())
	}
	eventually(t, "another leader", func() bool { now := follower.Leader(); return now != old.c.ID && now != "" })
}
