package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"authd/cluster/peer"
	"authd/state"
)

const (
	// targetEntrySize is the size in bytes at which a log entry is considered full, and
	// MaxEntrySize is the hard limit. Large entries delay heartbeats (see
	// [raft.SuggestedMaxDataSize]).
	targetEntrySize = 64 << 10
	MaxEntrySize    = 256 << 10
	// maxQueuedProposals limits the proposals that wait on the leader. maxEntriesInFlight limits
	// the log entries that have been passed to Raft but not applied yet.
	maxQueuedProposals = 4096
	maxEntriesInFlight = 4
	// raftEnqueueTimeout is how long Raft may take to accept an entry.
	raftEnqueueTimeout = 2 * time.Second
	// internalWriteTimeout limits a write that the node proposes on its own initiative.
	internalWriteTimeout = time.Minute
	// proposeRetryDelay is the delay before a proposal is retried, for example while there is no
	// leader.
	proposeRetryDelay = 20 * time.Millisecond
)

// An Actor identifies the originator of a write, such as a token or a job, for the audit log, and
// carries the write's options.
type Actor struct {
	ID            string // token ID
	Kind          state.ActorKind
	ClientAddress string // client address
	Reason        string
	// Idempotency makes the commands take effect only once, however often they are proposed. The
	// zero value disables that.
	Idempotency state.Idempotency
	// Precondition must hold for the object that the command changes. It may be used only with a
	// single command.
	Precondition state.Precondition
}

// Propose sends commands to the leader, which timestamps them and appends them to the log. Once
// this node has applied them, Propose returns their results and the log index. If the commands do
// not fit in one log entry, it proposes several entries in sequence. If a later one fails, Propose
// returns the results of the earlier ones and an error that wraps [ErrOutcomeUnknown].
func (n *Node) Propose(ctx context.Context, actor Actor, commands ...state.Command) ([]state.Result, uint64, error) {
	entries := make([]state.Entry, len(commands))
	for i, c := range commands {
		entries[i] = state.Entry{
			Actor:        actor.ID,
			ActorKind:    actor.Kind,
			Source:       actor.ClientAddress,
			Reason:       actor.Reason,
			Idempotency:  actor.Idempotency.ForCommand(i),
			Precondition: actor.Precondition,
			Command:      c,
		}
	}
	batches, err := splitBatches(entries)
	if err != nil {
		return nil, 0, err
	}
	var results []state.Result
	var index uint64
	for _, b := range batches {
		result := n.proposeBatch(ctx, b)
		if result.err != nil && len(results) > 0 {
			return results, index, classifiedError{ErrOutcomeUnknown,
				fmt.Errorf("only %d of %d commands were committed, at index %d: %w",
					len(results), len(commands), index, result.err)}
		}
		if result.err != nil {
			return nil, 0, result.err
		}
		results = append(results, result.results...)
		index = result.index
	}
	if err := n.WaitApplied(ctx, index); err != nil {
		return results, index, classifiedError{ErrOutcomeUnknown, fmt.Errorf(
			"committed at index %d, but not yet applied on this node: %w", index, err)}
	}
	return results, index, nil
}

// A commandBatch is a list of commands that must go into the same log entry.
type commandBatch struct {
	entries []state.Entry
	size    int
}

// isExemptFromStartupChecks reports whether b may be written while a newly started leader is still
// comparing its clock and log with those of the other members (see [peerChecker]). Other writes
// wait for that comparison. The commands that advance cluster time or compare the nodes' states
// must not, because the leader may need them to finish it.
func (b commandBatch) isExemptFromStartupChecks() bool {
	return b.isConsistencyCheck() || slices.ContainsFunc(b.entries, func(e state.Entry) bool {
		_, ok := e.Command.(state.AdvanceTime)
		return ok
	})
}

// splitBatches divides entries into batches that each fit in one log entry. Its errors wrap
// [ErrNotCommitted].
func splitBatches(entries []state.Entry) ([]commandBatch, error) {
	var batches []commandBatch
	var b commandBatch
	for i := range entries {
		size, err := entries[i].Encode()
		if err != nil {
			return nil, classifiedError{ErrNotCommitted, fmt.Errorf("encoding command %d: %w", i+1, err)}
		}
		if size > MaxEntrySize {
			return nil, classifiedError{ErrTooLarge, fmt.Errorf("command %d has %d bytes, which exceeds the limit of %d",
				i+1, size, MaxEntrySize)}
		}
		if len(b.entries) > 0 && (len(b.entries) >= state.MaxBatchCommands || b.size+size > targetEntrySize) {
			batches, b = append(batches, b), commandBatch{}
		}
		b.entries = append(b.entries, entries[i])
		b.size += size
	}
	if len(b.entries) > 0 {
		batches = append(batches, b)
	}
	return batches, nil
}

// A batchOutcome is the result of proposing a commandBatch.
type batchOutcome struct {
	results []state.Result
	index   uint64
	err     error
}

func failedOutcome(kind, cause error) batchOutcome {
	return batchOutcome{err: classifiedError{kind, cause}}
}

// proposeBatch submits b to the leader, forwarding it if necessary. It retries only when it is
// certain that no leader accepted the batch.
func (n *Node) proposeBatch(ctx context.Context, b commandBatch) batchOutcome {
	if cause := n.fence.divergence(); cause != nil {
		return failedOutcome(ErrWritesStopped, fmt.Errorf("%w: %w", errFenced, cause))
	}
	if n.raft() == nil {
		return failedOutcome(ErrNotCommitted, errors.New("the node is not started"))
	}
	timeout := time.NewTimer(n.tuning.leaderWaitTimeout)
	defer timeout.Stop()
	for {
		var o batchOutcome
		switch leader := n.Leader(); {
		case n.isLeader():
			o = n.proposalBatcher.submit(ctx, b)
		case leader != "" && leader != n.config.ID:
			o = n.forwardToLeader(ctx, leader, b)
		default:
			o = failedOutcome(ErrNoLeader, nil)
		}
		if !errors.Is(o.err, ErrNoLeader) {
			return o
		}
		select {
		case <-time.After(proposeRetryDelay):
		case <-timeout.C:
			return o
		case <-ctx.Done():
			return o
		case <-n.fence.tripped:
			return failedOutcome(ErrNotCommitted, errFenced)
		case <-n.ctx.Done():
			return failedOutcome(ErrNotCommitted, errors.New("node closed"))
		}
	}
}

type proposeRequest struct {
	Batch []byte `cbor:"1,keyasint"`
}

type proposeResponse struct {
	Results []state.Result `cbor:"1,keyasint"`
	Index   uint64         `cbor:"2,keyasint"`
}

// forwardToLeader sends b to the leader in an RPC.
func (n *Node) forwardToLeader(ctx context.Context, leader string, b commandBatch) batchOutcome {
	data, err := state.EncodeBatch(b.entries)
	if err != nil {
		return failedOutcome(ErrNotCommitted, err)
	}
	var reply proposeResponse
	ctx, cancel := n.leaderObserver.cancelOnChange(ctx, leader)
	defer cancel()
	err = n.Members.call(ctx, leader, rpcPropose, proposeRequest{Batch: data}, &reply)
	switch {
	case err == nil && len(reply.Results) == len(b.entries):
		return batchOutcome{results: reply.Results, index: reply.Index}
	case err == nil:
		return failedOutcome(ErrOutcomeUnknown, fmt.Errorf("leader %s returned %d results for %d commands",
			leader, len(reply.Results), len(b.entries)))
	case errors.Is(err, peer.ErrNotSent):
		return failedOutcome(ErrNoLeader, fmt.Errorf("leader %s is unreachable: %w", leader, err))
	case errors.Is(err, ErrNotCommitted), errors.Is(err, ErrNoLeader), errors.Is(err, ErrOutcomeUnknown):
		return batchOutcome{err: err}
	default:
		return failedOutcome(ErrOutcomeUnknown, fmt.Errorf("forwarding to leader %s: %w", leader, err))
	}
}

// A leaderTenure is the period during which this node knows one particular node as the leader. Its
// context is canceled when another leader becomes known.
type leaderTenure struct {
	leader string
	ctx    context.Context
	cancel context.CancelFunc
}

// A leaderObserver tracks the tenure of the most recently known leader.
type leaderObserver struct {
	tenure     atomic.Pointer[leaderTenure]
	numChanges atomic.Uint64
}

// run keeps l.tenure up to date, and cancels the old tenure when a different leader becomes known.
func (l *leaderObserver) run(ctx context.Context, r *raft.Raft, currentLeader func() string) {
	// A dropped observation is harmless, because the loop rereads the leader.
	observations := make(chan raft.Observation, 1)
	observer := raft.NewObserver(observations, false, func(o *raft.Observation) bool {
		_, ok := o.Data.(raft.LeaderObservation)
		return ok
	})
	r.RegisterObserver(observer)
	defer r.DeregisterObserver(observer)
	for {
		old, leader := l.tenure.Load(), currentLeader()
		if leader != "" && (old == nil || old.leader != leader) {
			tenureCtx, cancel := context.WithCancel(ctx)
			l.tenure.Store(&leaderTenure{leader, tenureCtx, cancel})
			if old != nil {
				old.cancel()
				l.numChanges.Add(1)
			}
		}
		select {
		case <-observations:
		case <-ctx.Done():
			return
		}
	}
}

// cancelOnChange returns a copy of ctx that is also canceled when a node other than leader becomes
// the leader. The old leader is then probably hung or partitioned, so the caller should not wait
// for its response.
func (l *leaderObserver) cancelOnChange(ctx context.Context, leader string) (context.Context, func()) {
	tenure := l.tenure.Load()
	if tenure == nil || tenure.leader != leader {
		return ctx, func() {}
	}
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(tenure.ctx, cancel)
	return ctx, func() { stop(); cancel() }
}

// handlePropose handles a batch that a follower forwarded to this leader.
func (n *Node) handlePropose(ctx context.Context, req proposeRequest) (proposeResponse, error) {
	if !n.isLeader() {
		return proposeResponse{}, classifiedError{ErrNoLeader, fmt.Errorf("node %s is not the leader", n.config.ID)}
	}
	if len(req.Batch) > MaxEntrySize {
		return proposeResponse{}, classifiedError{ErrNotCommitted, fmt.Errorf(
			"batch of %d bytes exceeds the limit of %d", len(req.Batch), MaxEntrySize)}
	}
	// Decode the batch before appending it to the log, because an entry that this node cannot read
	// would fence it.
	entries, err := state.DecodeBatch(req.Batch)
	if errors.Is(err, state.ErrIncompatibleRelease) {
		return proposeResponse{}, classifiedError{ErrStorageVersionTooLow, fmt.Errorf(
			"leader %s runs a release that does not support this command: upgrade it", n.config.ID)}
	}
	if err != nil {
		return proposeResponse{}, classifiedError{ErrNotCommitted, err}
	}
	o := n.proposalBatcher.submit(ctx, commandBatch{entries: entries, size: len(req.Batch)})
	return proposeResponse{Results: o.results, Index: o.index}, o.err
}

// A proposal is a batch of commands that is queued on the leader.
type proposal struct {
	commandBatch
	isTaken atomic.Bool // set by the batcher, or by a submitter that stopped waiting
	done    chan batchOutcome
}

// A proposalBatcher turns proposals into log entries. Proposals that are queued at the same time
// share one entry and one timestamp.
type proposalBatcher struct {
	node        *Node
	queue       chan *proposal
	entryDone   chan struct{}                 // receives a value when an entry is no longer in flight
	diskStalled atomic.Pointer[chan struct{}] // closed when this leader steps down because its disk stalled
}

func newProposalBatcher(n *Node) *proposalBatcher {
	b := &proposalBatcher{
		node:      n,
		queue:     make(chan *proposal, maxQueuedProposals),
		entryDone: make(chan struct{}, maxEntriesInFlight),
	}
	b.failPending()
	return b
}

// failPending makes all waiting calls of submit fail because the disk has stalled.
func (b *proposalBatcher) failPending() {
	next := make(chan struct{})
	if stalled := b.diskStalled.Swap(&next); stalled != nil {
		close(*stalled)
	}
}

// submit queues batch on this leader and waits for its outcome.
func (b *proposalBatcher) submit(ctx context.Context, batch commandBatch) batchOutcome {
	p := &proposal{commandBatch: batch, done: make(chan batchOutcome, 1)}
	if err := b.node.storageVersions.checkEntries(batch.entries); err != nil {
		return failedOutcome(ErrStorageVersionTooLow, err)
	}
	if err := b.node.checkWritable(); err != nil && !batch.isConsistencyCheck() {
		return failedOutcome(ErrWritesStopped, err)
	}
	checker := b.node.peerChecker
	if !batch.isExemptFromStartupChecks() && !checker.waitAsLeader(ctx, checker.acceptsWrites) {
		return failedOutcome(ErrNoLeader, errors.New("the leader has not completed its startup checks"))
	}
	abandon := func(cause error) batchOutcome {
		if p.isTaken.CompareAndSwap(false, true) {
			return failedOutcome(ErrNotCommitted, cause)
		}
		return failedOutcome(ErrOutcomeUnknown, cause)
	}
	stalled := *b.diskStalled.Load()
	select {
	case b.queue <- p:
	default:
		// A proposal behind thousands of others would time out anyway.
		return failedOutcome(ErrBusy, fmt.Errorf("%d writes are already queued: try again in a second",
			maxQueuedProposals))
	}
	select {
	case o := <-p.done:
		return o
	case <-stalled:
		return abandon(errors.New("disk stalled, and this node is no longer the leader"))
	case <-ctx.Done():
		return abandon(ctx.Err())
	case <-b.node.fence.tripped:
		return abandon(errFenced)
	case <-b.node.ctx.Done():
		return abandon(errors.New("node closed"))
	}
}

// run groups queued proposals into log entries until the node closes. While one entry is in flight,
// new proposals accumulate for the next one, because an entry costs a sync and several messages on
// every node regardless of its size. Only full entries are sent without waiting for the previous
// one.
func (b *proposalBatcher) run() {
	var g proposalGroup
	inFlight := 0 // entries that Raft has not finished
	for {
		for len(g.proposals) == 0 || (inFlight > 0 && (!g.isFull() || inFlight == maxEntriesInFlight)) {
			queue := b.queue
			if g.isFull() {
				queue = nil
			}
			select {
			case p := <-queue:
				g.add(p)
			case <-b.entryDone:
				inFlight--
			case <-b.node.ctx.Done():
				return
			}
		}
		for more := true; more && !g.isFull(); {
			select {
			case p := <-b.queue:
				g.add(p)
			default:
				more = false
			}
		}
		if proposals := g.drain(); len(proposals) > 0 {
			inFlight++
			b.proposeGroup(proposals)
		}
	}
}

// A proposalGroup accumulates the proposals for one log entry.
type proposalGroup struct {
	proposals         []*proposal
	numCommands, size int
	overflowProposal  *proposal // the first proposal that did not fit
}

func (g *proposalGroup) isFull() bool { return g.overflowProposal != nil }

func (g *proposalGroup) add(p *proposal) {
	if len(g.proposals) > 0 && (g.numCommands+len(p.entries) > state.MaxBatchCommands ||
		g.size+p.size > targetEntrySize) {
		g.overflowProposal = p
		return
	}
	g.proposals = append(g.proposals, p)
	g.numCommands += len(p.entries)
	g.size += p.size
}

// drain returns the proposals whose submitters are still waiting, and marks them as taken, so that
// the submitters can no longer withdraw them. It then starts the next group, with the proposal that
// did not fit in this one, if any.
func (g *proposalGroup) drain() []*proposal {
	proposals := slices.DeleteFunc(g.proposals, func(p *proposal) bool {
		return !p.isTaken.CompareAndSwap(false, true)
	})
	overflow := g.overflowProposal
	*g = proposalGroup{}
	if overflow != nil {
		g.add(overflow)
	}
	return proposals
}

// proposeGroup timestamps the proposals and passes them to Raft as one entry. Each proposal
// receives its outcome asynchronously.
func (b *proposalBatcher) proposeGroup(group []*proposal) {
	deliver := func(o batchOutcome) {
		b.entryDone <- struct{}{} // never blocks; the buffer holds maxEntriesInFlight values
		for _, p := range group {
			result := o
			if o.err == nil {
				n := len(p.entries)
				result.results = o.results[:n:n]
				o.results = o.results[n:]
			}
			p.done <- result
		}
	}
	now := b.node.clock.proposalTime()
	var entries []state.Entry
	for _, p := range group {
		for _, e := range p.entries {
			e.At = now
			entries = append(entries, e)
		}
	}
	data, err := state.EncodeBatch(entries)
	if err != nil {
		deliver(failedOutcome(ErrNotCommitted, err))
		return
	}
	start := time.Now()
	future := b.node.raft().Apply(data, raftEnqueueTimeout)
	b.node.wg.Go(func() {
		o := b.waitForEntry(future, len(entries))
		if o.err == nil {
			b.node.commitDurations.observe(time.Since(start))
		}
		deliver(o)
	})
}

// waitForEntry waits until the entry of f has been applied, and returns the results of its
// numCommands commands.
func (b *proposalBatcher) waitForEntry(f raft.ApplyFuture, numCommands int) batchOutcome {
	if err := b.node.waitFuture(b.node.ctx, f); err != nil {
		return batchOutcome{err: classifyRaftError(err)}
	}
	result, ok := f.Response().(applyResult)
	if !ok || len(result.results) != numCommands {
		return failedOutcome(ErrOutcomeUnknown, fmt.Errorf("entry %d returned %d results for %d commands",
			f.Index(), len(result.results), numCommands))
	}
	return batchOutcome{results: result.results, index: result.index}
}

// classifyRaftError wraps an error from Raft with the sentinel that tells whether the write may
// have happened.
func classifyRaftError(err error) error {
	switch {
	case errors.Is(err, raft.ErrNotLeader), errors.Is(err, raft.ErrLeadershipTransferInProgress):
		// The entry was rejected before it was appended, so another leader may accept it.
		return classifiedError{ErrNoLeader, err}
	case errors.Is(err, raft.ErrEnqueueTimeout):
		return classifiedError{ErrNotCommitted, err} // never appended
	default:
		// Leadership was lost, or the node was closed or fenced. Other nodes may have the entry.
		return classifiedError{ErrOutcomeUnknown, err}
	}
}
