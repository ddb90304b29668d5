package dnsprobe

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"
)

// Effort is what one check of somebody's DNS costs, over all calls that are made in its context. Whoever has a zone decides how much
// we are sent to ask. So questions and time are bounded.
type QueryBudget struct {
	rank Priority
	end  context.CancelCauseFunc
	// left is how many questions may still be asked, and resolve how many of them may go to resolvers.
	left, resolve atomic.Int32
	joined        atomic.Bool // it has a place in a line
	busy          atomic.Bool

	mu       sync.Mutex // guards what follows
	underWay int        // questions without an answer yet
	since    time.Time  // when there was none before
	time     time.Duration
	timer    *time.Timer
}

// Bounds of one check.
const (
	maxEffort = 300
	// maxResolved is how many questions go to resolvers. They are everybody's, and do not make tenants take turns.
	maxResolved = 100
	// maxTime is how long questions may be under way. Waiting for a turn does not count: a busy DNS host must not
	// end a check without a result.
	maxTime = time.Minute
)

// errEffort is why the rest of a check is not asked.
var errEffort = errors.New("not asked: there is too much to ask on the way")

type effortKey struct{}

// Begin gives a context for the calls of one check. Call End after the last one.
func WithQueryBudget(ctx context.Context, rank Priority) (context.Context, *QueryBudget) {
	ctx, cancel := context.WithCancelCause(ctx)
	e := &QueryBudget{rank: rank, end: cancel, time: maxTime}
	e.left.Store(maxEffort)
	e.resolve.Store(maxResolved)
	return context.WithValue(ctx, effortKey{}, e), e
}

// Aside gives a context for questions that a check can do without. They count for the check. But they come after all others, and
// if a server is too busy for them, the check is complete all the same. Call end after the last one.
func WithOptionalQueries(ctx context.Context) (in context.Context, end func()) {
	of, ok := ctx.Value(effortKey{}).(*QueryBudget)
	if !ok {
		return ctx, func() {}
	}
	in, e := WithQueryBudget(ctx, PriorityLow)
	left, resolve := max(0, of.left.Load()), max(0, of.resolve.Load())
	e.left.Store(left)
	e.resolve.Store(resolve)
	return in, func() {
		e.Release()
		of.left.Add(max(0, e.left.Load()) - left)
		of.resolve.Add(max(0, e.resolve.Load()) - resolve)
	}
}

// End frees what the check holds.
func (e *QueryBudget) Release() { e.end(nil) }

// Asked is how many questions were asked, of servers and resolvers.
func (e *QueryBudget) QueriesUsed() int { return maxEffort - max(0, int(e.left.Load())) }

// Spent says whether something was not asked because the check had cost too much.
func (e *QueryBudget) Exhausted() bool { return e.left.Load() < 0 || e.resolve.Load() < 0 }

// Busy says whether a question was not asked because too many others wait for the same server. Then the check is
// incomplete, and nobody is to blame.
func (e *QueryBudget) ServerBusy() bool { return e.busy.Load() }

// NoteBusy says of the check to which a context belongs that a server was too busy. Whoever plays a Prober calls it.
func MarkServerBusy(ctx context.Context) {
	if e, ok := ctx.Value(effortKey{}).(*QueryBudget); ok {
		e.busy.Store(true)
	}
}

// effortOf is the check to which a call belongs. One that belongs to none is a check of its own; end it.
func effortOf(ctx context.Context) (context.Context, *QueryBudget, func()) {
	if e, ok := ctx.Value(effortKey{}).(*QueryBudget); ok {
		return ctx, e, func() {}
	}
	ctx, e := WithQueryBudget(ctx, PriorityProven)
	return ctx, e, e.Release
}

// ask counts a question, and the time until done is called.
func (e *QueryBudget) ask() (done func(), err error) {
	if e.left.Add(-1) < 0 {
		return nil, errEffort
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.underWay++; e.underWay == 1 {
		e.since, e.timer = time.Now(), time.AfterFunc(e.time, func() { e.end(errEffort) })
	}
	return e.done, nil
}

func (e *QueryBudget) done() {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.underWay--; e.underWay == 0 {
		e.timer.Stop()
		e.time -= time.Since(e.since)
	}
}
