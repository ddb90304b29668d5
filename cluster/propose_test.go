package cluster

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"authd/state"
	"authd/state/accounts"
	"authd/state/apply"
)

func TestFollowerReadsItsOwnWrites(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.startAll()
		c.settle()
		for i := range 20 {
			n := c.follower()
			id := fmt.Sprintf("t%d", i)
			index := addTenant(t, n, id)
			if !hasTenant(n, id) || n.State().Index() < index {
				t.Fatalf("write %d returned index %d, but the follower at index %d does not have it",
					i, index, n.State().Index())
			}
		}
	})
}

func TestForwardedProposalReturnsRejections(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.startAll()
		c.settle()
		results, _, err := c.follower().Propose(timeoutContext(t, testTimeout), Actor{ID: "test"},
			accounts.AddTenant{ID: "good", Name: "Good"}, accounts.PatchTenant{ID: "nobody", Suspended: new(true)})
		must(t, err)
		if len(results) != 2 || results[0].Rejection != nil || results[1].Rejection == nil {
			t.Fatalf("results = %+v, want one success and one rejection", results)
		}
		if r := results[1].Rejection; r.Kind != apply.KindNotFound || r.Message == "" {
			t.Errorf("rejection = %+v, want KindNotFound with a message", r)
		}
	})
}

func TestConcurrentProposalsShareLogEntries(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.startAll()
		leader := c.settle()
		before := addTenant(t, leader, "first")
		const writers, perWriter = 64, 5
		var wg sync.WaitGroup
		for w := range writers {
			wg.Go(func() {
				for i := range perWriter {
					id := fmt.Sprintf("w%02d-%d", w, i)
					addTenant(t, leader, id)
				}
			})
		}
		wg.Wait()
		entries := leader.State().Index() - before
		t.Logf("%d writes in %d entries", writers*perWriter, entries)
		if entries > writers*perWriter/2 {
			t.Errorf("%d writes took %d log entries, want at most half as many", writers*perWriter, entries)
		}
		count := 0
		for range leader.State().Accounts().Tenants("") {
			count++
		}
		if count != writers*perWriter+1 {
			t.Errorf("%d tenants, want %d", count, writers*perWriter+1)
		}
	})
}

func TestProposeSplitsManyCommands(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		c.startAll()
		var commands []state.Command
		for i := range state.MaxBatchCommands*2 + 10 {
			commands = append(commands, accounts.AddTenant{ID: fmt.Sprintf("t%04d", i), Name: "x"})
		}
		// The last command conflicts with the first, so the results show the order of the entries.
		commands = append(commands, accounts.AddTenant{ID: "t0000", Name: "y"})
		c.settle()
		before := c.leader().State().Index()
		results, index, err := c.leader().Propose(timeoutContext(t, testTimeout), Actor{ID: "test"}, commands...)
		must(t, err)
		if got := index - before; got < 3 {
			t.Errorf("Propose used %d log entries, want at least 3", got)
		}
		for i, r := range results {
			if want := i == len(commands)-1; (r.Rejection != nil) != want {
				t.Errorf("command %d: rejection = %v, want rejected = %t", i, r.Rejection, want)
			}
		}
		if len(results) != len(commands) || c.leader().State().Index() < index {
			t.Fatalf("Propose returned %d results at index %d with the state at %d, want %d applied results",
				len(results), index, c.leader().State().Index(), len(commands))
		}
		batches, err := splitBatches(make([]state.Entry, 0))
		if err != nil || len(batches) != 0 {
			t.Errorf("splitBatches(empty) = %v, %v, want no batches", batches, err)
		}
	})
}

func TestProposeRejectsOversizeCommand(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		c.startAll()
		c.settle()
		_, _, err := c.leader().Propose(timeoutContext(t, testTimeout), Actor{ID: "test"},
			accounts.AddTenant{ID: "x", Name: strings.Repeat("x", MaxEntrySize)})
		if !errors.Is(err, ErrTooLarge) || !errors.Is(err, ErrNotCommitted) || !strings.Contains(err.Error(), "bytes") {
			t.Errorf("Propose(oversize command) = %v, want ErrTooLarge with the size", err)
		}
	})
}

func TestProposeWithoutLeader(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.start("node-1")
		start := time.Now()
		_, _, err := c.nodes["node-1"].Propose(timeoutContext(t, testTimeout),
			Actor{ID: "test"}, accounts.AddTenant{ID: "x", Name: "x"})
		if !errors.Is(err, ErrNoLeader) || errors.Is(err, ErrOutcomeUnknown) {
			t.Errorf("Propose() = %v, want ErrNoLeader", err)
		}
		if took := time.Since(start); took > 2*c.tuning.leaderWaitTimeout {
			t.Errorf("Propose took %s to fail, want at most %s", took, 2*c.tuning.leaderWaitTimeout)
		}
	})
}

func TestQuorumLossYieldsUnknownOutcome(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.startAll()
		c.settle()
		addTenant(t, c.leader(), "before")
		leader := c.settle()
		var others []string
		for _, m := range leader.Members.listOthers() {
			others = append(others, m.ID)
			c.kill(m.ID)
		}
		const tenantID = "maybe"
		ctx := timeoutContext(t, testTimeout)
		_, _, err := leader.Propose(ctx, Actor{ID: "test"}, accounts.AddTenant{ID: tenantID, Name: "x"})
		if !errors.Is(err, ErrOutcomeUnknown) || errors.Is(err, ErrNotCommitted) || errors.Is(err, ErrNoLeader) {
			t.Fatalf("Propose() = %v, want only ErrOutcomeUnknown", err)
		}
		if hasTenant(leader, tenantID) {
			t.Fatal("write was applied without a quorum")
		}
		// The write takes effect after all. The old leader's log has the entry, so the one node that
		// returns cannot win an election against it.
		c.start(others[0])
		c.settle()
		addTenant(t, c.leader(), "after")
		c.start(others[1])
		c.settle()
		addTenant(t, c.leader(), "later")
		c.settle()
		for _, n := range c.nodes {
			if !hasTenant(n, tenantID) {
				t.Errorf("%s lacks the entry from the old leader's log", n.config.ID)
			}
		}
	})
}

func TestCanceledQueuedProposalIsNotCommitted(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		c.startAll()
		leader := c.settle()
		ctx, cancel := context.WithCancel(context.Background())
		// This batcher is not running, so the proposal stays queued.
		idle := newProposalBatcher(leader)
		done := make(chan batchOutcome)
		go func() {
			done <- idle.submit(ctx,
				commandBatch{entries: []state.Entry{{Command: accounts.AddTenant{ID: "x", Name: "x"}}}})
		}()
		p := <-idle.queue
		cancel()
		if o := <-done; !errors.Is(o.err, ErrNotCommitted) || errors.Is(o.err, ErrOutcomeUnknown) {
			t.Errorf("submit after cancellation = %v, want ErrNotCommitted", o.err)
		}
		var g proposalGroup
		g.add(p)
		if list := g.drain(); len(list) != 0 {
			t.Error("drain() returned a proposal that was reported as not committed")
		}
	})
}

func TestProposalGroupOverflow(t *testing.T) {
	newProposal := func(size int) *proposal {
		return &proposal{commandBatch: commandBatch{entries: make([]state.Entry, 1), size: size}}
	}
	for _, size := range []int{1, targetEntrySize / 4, targetEntrySize, 2 * targetEntrySize} {
		fit := max(min(targetEntrySize/size, state.MaxBatchCommands), 1)
		var g proposalGroup
		for range fit {
			if g.isFull() {
				t.Fatalf("group is full with %d of %d proposals of %d bytes, want room", len(g.proposals), fit, size)
			}
			g.add(newProposal(size))
		}
		last := newProposal(size)
		g.add(last)
		if !g.isFull() {
			t.Errorf("isFull() = false with %d proposals of %d bytes, want true", fit+1, size)
		}
		if list := g.drain(); len(list) != fit {
			t.Errorf("drain() returned %d proposals of %d bytes, want %d", len(list), size, fit)
		}
		if len(g.proposals) != 1 || g.proposals[0] != last {
			t.Errorf("drain() kept %d proposals of %d bytes, want only the last", len(g.proposals), size)
		}
		if g.isFull() || g.size != size {
			t.Errorf("after drain(), isFull() = %t with %d bytes, want false with %d", g.isFull(), g.size, size)
		}
	}
}

func TestFullQueueReturnsErrBusy(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		b := newProposalBatcher(c.openNode("node-1")) // not running, so its queue is never drained
		for range maxQueuedProposals {
			b.queue <- &proposal{}
		}
		o := b.submit(context.Background(), commandBatch{})
		if !errors.Is(o.err, ErrBusy) || !errors.Is(o.err, ErrNotCommitted) || errors.Is(o.err, ErrOutcomeUnknown) {
			t.Errorf("submit with a full queue = %v, want ErrBusy", o.err)
		}
		remote := codeToError(errorToCode(o.err), o.err.Error()) // as a follower receives it
		if !errors.Is(remote, ErrBusy) || remote.Error() != o.err.Error() {
			t.Errorf("error after an RPC round trip = %v, want %v", remote, o.err)
		}
	})
}

func TestProposeBeforeStart(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		n := c.openNode("node-1")
		_, _, err := n.Propose(timeoutContext(t, time.Second), Actor{}, accounts.AddTenant{ID: "x", Name: "x"})
		if !errors.Is(err, ErrNotCommitted) {
			t.Errorf("Propose before Start = %v, want ErrNotCommitted", err)
		}
	})
}

// A leader with a stalled disk accepts a forwarded write and never responds. The write must fail as
// soon as the leader steps down or is replaced, not only when its context expires.
func TestForwardedWriteFailsWhenLeaderStalls(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.startAll()
		c.settle()
		old, follower := c.leader(), c.follower()
		addTenant(t, old, "before")
		c.settle()

		resume := make(chan struct{})
		defer close(resume)
		hang := func() error { <-resume; return nil }
		old.diskFaultHooks.log.Store(&hang)
		ctx := timeoutContext(t, 60*time.Second)
		_, _, err := follower.Propose(ctx, Actor{ID: "test"}, accounts.AddTenant{ID: "hangs", Name: "hangs"})
		if !errors.Is(err, ErrOutcomeUnknown) || ctx.Err() != nil {
			t.Fatalf("Propose() = %v with context error %v, want ErrOutcomeUnknown before the deadline", err, ctx.Err())
		}
		c.settle(old)
	})
}
