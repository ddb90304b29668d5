// Package job has what all of the leader's background jobs share: a [Term], through which a job
// reads the replicated state, proposes commands, and waits.
//
// A term is one period in which this node is the Raft leader. It holds no job and no job's
// settings, so a job can reach only what its constructor was given. Package internal/leader starts
// the jobs.
package job

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"authd/cluster"
	"authd/state"
)

// Node is the part of [cluster.Node] that a [Term] uses. See that type for the contracts.
type Node interface {
	State() state.State
	StateChanged() <-chan struct{}
	Propose(ctx context.Context, actor cluster.Actor, commands ...state.Command) ([]state.Result, uint64, error)
	WaitApplied(ctx context.Context, index uint64) error
}

// Config configures a [Term].
type Config struct {
	// Logger receives messages for the operator.
	Logger *slog.Logger
	// Now returns cluster time, which determines what is due.
	Now func() time.Time
	// MaxRoundInterval is the longest time between two rounds of [Term.Repeat].
	MaxRoundInterval time.Duration
	// MinRoundInterval, if nonzero, slows down the jobs that poll more often than that. Tests that
	// simulate years set it.
	MinRoundInterval time.Duration
}

// ActorDNSChecks is the actor in the audit log for changes that result from a check of a customer's
// DNS or of a parent zone, regardless of who triggered the check.
const ActorDNSChecks = "dns-checks"

const (
	// proposeTimeout limits one Raft proposal.
	proposeTimeout = time.Minute
	// minIdlePause is the least time that an idle job waits. Without it, each log entry would start
	// a round of every job.
	minIdlePause = 100 * time.Millisecond
)

// A Term is one period of leadership. It is safe for concurrent use.
type Term struct {
	Config
	node Node
	ctx  context.Context
	wg   sync.WaitGroup
}

// NewTerm returns a term of node that ends when ctx is done.
func NewTerm(ctx context.Context, node Node, cfg Config) *Term {
	return &Term{Config: cfg, node: node, ctx: ctx}
}

// Context returns a context that is done once the term has ended.
func (t *Term) Context() context.Context { return t.ctx }

// State returns the node's current state.
func (t *Term) State() state.State { return t.node.State() }

// StateChanged returns a channel that is closed at the next change of the state. To miss no change,
// call it before [Term.State].
func (t *Term) StateChanged() <-chan struct{} { return t.node.StateChanged() }

// WaitApplied waits until [Term.State] includes the log entry at index, or ctx is done.
func (t *Term) WaitApplied(ctx context.Context, index uint64) error {
	return t.node.WaitApplied(ctx, index)
}

// Go calls f in a new goroutine. f must return soon after the term ends.
func (t *Term) Go(f func()) { t.wg.Go(f) }

// Wait waits for all goroutines that [Term.Go] and [Term.Repeat] have started.
func (t *Term) Wait() { t.wg.Wait() }

// Repeat starts a goroutine that calls round with the current state, until the term ends. If round
// returns 0, it has more to do, and is called again at once. Otherwise the goroutine waits for the
// returned time, or until the state changes.
func (t *Term) Repeat(round func(state.State) time.Duration) {
	t.Go(func() {
		for t.ctx.Err() == nil {
			changed := t.StateChanged()
			delay := round(t.State())
			if delay == 0 {
				continue
			}
			due := time.After(min(max(delay, t.MinRoundInterval), t.MaxRoundInterval))
			t.WaitForChange(changed, due)
		}
	})
}

// WaitForChange pauses briefly, and then waits until either channel is ready or the term ends.
func (t *Term) WaitForChange(changed <-chan struct{}, due <-chan time.Time) {
	t.Sleep(minIdlePause)
	select {
	case <-changed:
	case <-due:
	case <-t.ctx.Done():
	}
}

// Sleep waits for d. It returns false if the term ends first.
func (t *Term) Sleep(d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-t.ctx.Done():
		return false
	}
}

// Submit proposes commands as one log entry, and returns their results and the entry's index. An
// error means that the entry may not have been committed. A rejection is a result, not an error.
func (t *Term) Submit(actor cluster.Actor, commands ...state.Command) ([]state.Result, uint64, error) {
	ctx, cancel := context.WithTimeout(t.ctx, proposeTimeout)
	defer cancel()
	return t.node.Propose(ctx, actor, commands...)
}

// Commit is like [Term.Submit], for a job that cannot go on unless all commands succeed. It returns
// the first rejection as an error.
func (t *Term) Commit(actor cluster.Actor, commands ...state.Command) (uint64, error) {
	results, index, err := t.Submit(actor, commands...)
	for _, r := range results {
		if err == nil && r.Rejection != nil {
			err = r.Rejection
		}
	}
	return index, err
}

// Propose is like [Term.Submit], for a job that tries again in its next round anyway. If the entry
// may not have been committed, Propose logs that and returns nil. Without commands, it does nothing.
func (t *Term) Propose(actor string, commands ...state.Command) []state.Result {
	if len(commands) == 0 {
		return nil
	}
	results, _, err := t.Submit(cluster.Actor{ID: actor}, commands...)
	if err != nil && t.ctx.Err() == nil {
		t.Logger.Info("commands not confirmed; the leader will retry", "job", actor, "error", err)
	}
	return results
}
