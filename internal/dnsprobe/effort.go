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
	priority Priority
	cancel   context.CancelCauseFunc
	// left is how many questions may still be asked, and resolve how many of them may go to resolvers.
	queriesLeft, resolverQueriesLeft atomic.Int32
	admitted                         atomic.Bool // it has a place in a line
	serverBusy                       atomic.Bool

	mu          sync.Mutex // guards what follows
	inFlight    int        // questions without an answer yet
	activeSince time.Time  // when there was none before
	timeLeft    time.Duration
	timer       *time.Timer
}

// Bounds of one check.
const (
	maxQueriesPerCheck = 300
	// maxResolved is how many questions go to resolvers. They are everybody's, and do not make tenants take turns.
	maxResolverQueries = 100
	// maxTime is how long questions may be under way. Waiting for a turn does not count: a busy DNS host must not
	// end a check without a result.
	maxQueryDuration = time.Minute
)

// errEffort is why the rest of a check is not asked.
var errBudgetExhausted = errors.New("not asked: there is too much to ask on the way")

type budgetKey struct{}

// Begin gives a context for the calls of one check. Call End after the last one.
func WithQueryBudget(ctx context.Context, priority Priority) (context.Context, *QueryBudget) {
	ctx, cancel := context.WithCancelCause(ctx)
	b := &QueryBudget{priority: priority, cancel: cancel, timeLeft: maxQueryDuration}
	b.queriesLeft.Store(maxQueriesPerCheck)
	b.resolverQueriesLeft.Store(maxResolverQueries)
	return context.WithValue(ctx, budgetKey{}, b), b
}

// Aside gives a context for questions that a check can do without. They count for the check. But they come after all others, and
// if a server is too busy for them, the check is complete all the same. Call end after the last one.
func WithOptionalQueries(ctx context.Context) (optionalCtx context.Context, release func()) {
	parent, ok := ctx.Value(budgetKey{}).(*QueryBudget)
	if !ok {
		return ctx, func() {}
	}
	optionalCtx, b := WithQueryBudget(ctx, PriorityLow)
	queries, resolverQueries := max(0, parent.queriesLeft.Load()), max(0, parent.resolverQueriesLeft.Load())
	b.queriesLeft.Store(queries)
	b.resolverQueriesLeft.Store(resolverQueries)
	return optionalCtx, func() {
		b.Release()
		parent.queriesLeft.Add(max(0, b.queriesLeft.Load()) - queries)
		parent.resolverQueriesLeft.Add(max(0, b.resolverQueriesLeft.Load()) - resolverQueries)
	}
}

// End frees what the check holds.
func (b *QueryBudget) Release() { b.cancel(nil) }

// Asked is how many questions were asked, of servers and resolvers.
func (b *QueryBudget) QueriesUsed() int {
	return maxQueriesPerCheck - max(0, int(b.queriesLeft.Load()))
}

// Spent says whether something was not asked because the check had cost too much.
func (b *QueryBudget) Exhausted() bool {
	return b.queriesLeft.Load() < 0 || b.resolverQueriesLeft.Load() < 0
}

// Busy says whether a question was not asked because too many others wait for the same server. Then the check is
// incomplete, and nobody is to blame.
func (b *QueryBudget) ServerBusy() bool { return b.serverBusy.Load() }

// NoteBusy says of the check to which a context belongs that a server was too busy. Whoever plays a Prober calls it.
func MarkServerBusy(ctx context.Context) {
	if b, ok := ctx.Value(budgetKey{}).(*QueryBudget); ok {
		b.serverBusy.Store(true)
	}
}

// effortOf is the check to which a call belongs. One that belongs to none is a check of its own; end it.
func ensureBudget(ctx context.Context) (context.Context, *QueryBudget, func()) {
	if b, ok := ctx.Value(budgetKey{}).(*QueryBudget); ok {
		return ctx, b, func() {}
	}
	ctx, b := WithQueryBudget(ctx, PriorityProven)
	return ctx, b, b.Release
}

// ask counts a question, and the time until done is called.
func (b *QueryBudget) startQuery() (done func(), err error) {
	if b.queriesLeft.Add(-1) < 0 {
		return nil, errBudgetExhausted
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.inFlight++; b.inFlight == 1 {
		b.activeSince, b.timer = time.Now(), time.AfterFunc(b.timeLeft, func() { b.cancel(errBudgetExhausted) })
	}
	return b.finishQuery, nil
}

func (b *QueryBudget) finishQuery() {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.inFlight--; b.inFlight == 0 {
		b.timer.Stop()
		b.timeLeft -= time.Since(b.activeSince)
	}
}
