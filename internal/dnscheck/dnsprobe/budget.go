package dnsprobe

import (
	"context"
	"errors"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"
)

// A QueryBudget limits the queries and the time that one DNS check may use, across all calls made
// with its context. The limits are needed because the owner of a zone controls how much work its
// resolution causes.
type QueryBudget struct {
	priority  Priority
	startedAt time.Time
	turn      time.Time // the check's place in its class, which the rate limiter sets once
	cancel    context.CancelCauseFunc
	// isScheduled is set by [QueryBudget.MarkScheduled].
	isScheduled bool
	// queriesLeft is the number of queries that may still be sent, and resolverQueriesLeft is how
	// many of them may go to resolvers.
	queriesLeft, resolverQueriesLeft atomic.Int32
	admittedByRateLimiter            atomic.Bool // the rate limiter has admitted a query of this check
	serverBusy                       atomic.Bool

	mu            sync.Mutex // guards the fields below
	inFlight      int        // queries that await a response
	inFlightSince time.Time  // when inFlight last rose from zero
	timeLeft      time.Duration
	timer         *time.Timer
	servers       map[netip.Addr]queryCounts
	numDoubtful   int // queries that failed at the high rate
}

// queryCounts counts the queries of one check to one server.
type queryCounts struct {
	sent, answered int
	isFailing      bool // a query failed at the low rate, and none has succeeded since
	lacksEDNS      bool // a query succeeded only without EDNS
}

// These are the limits of one check.
const (
	// MaxQueriesPerCheck limits the queries to name servers and resolvers.
	MaxQueriesPerCheck = 300
	// maxResolverQueriesPerCheck limits the queries to resolvers, which all tenants share without
	// fair queuing.
	maxResolverQueriesPerCheck = 100
	// maxQueryTimePerCheck limits the total time during which queries are in flight. Time spent in
	// the rate limiter is excluded, so that a busy DNS provider does not make a check time out.
	maxQueryTimePerCheck = 20 * time.Second
	// After maxDoubtfulPerCheck failures at the high rate, a check keeps to the low rate. Further
	// losses could use up its time, which would count against the domain.
	maxDoubtfulPerCheck = 3
)

// ErrBudgetExhausted is returned for the remaining queries of a check that has used up its
// [QueryBudget].
var ErrBudgetExhausted = errors.New("query not sent: query budget exhausted")

type budgetContextKey struct{}

// WithQueryBudget returns a context that carries a new [QueryBudget] for the calls of one check.
// The caller must call [QueryBudget.Release] after the last call.
func WithQueryBudget(ctx context.Context, priority Priority) (context.Context, *QueryBudget) {
	ctx, cancel := context.WithCancelCause(ctx)
	b := &QueryBudget{priority: priority, startedAt: time.Now(), cancel: cancel, timeLeft: maxQueryTimePerCheck}
	b.servers = map[netip.Addr]queryCounts{}
	b.queriesLeft.Store(MaxQueriesPerCheck)
	b.resolverQueriesLeft.Store(maxResolverQueriesPerCheck)
	return context.WithValue(ctx, budgetContextKey{}, b), b
}

// WithOptionalQueries returns a context for queries that a check can do without. They are charged
// to the check's budget, but a server that is too busy for them does not make the check
// incomplete. The caller must call release after the last query.
func WithOptionalQueries(ctx context.Context) (optionalCtx context.Context, release func()) {
	parent, ok := ctx.Value(budgetContextKey{}).(*QueryBudget)
	if !ok {
		return ctx, func() {}
	}
	optionalCtx, b := WithQueryBudget(ctx, parent.priority)
	b.turn = parent.turn
	b.admittedByRateLimiter.Store(true)
	queries := max(0, parent.queriesLeft.Load())
	resolverQueries := max(0, parent.resolverQueriesLeft.Load())
	b.queriesLeft.Store(queries)
	b.resolverQueriesLeft.Store(resolverQueries)
	return optionalCtx, func() {
		b.Release()
		parent.queriesLeft.Add(max(0, b.queriesLeft.Load()) - queries)
		parent.resolverQueriesLeft.Add(max(0, b.resolverQueriesLeft.Load()) - resolverQueries)
	}
}

// MarkScheduled records that the leader's schedule started the check. A requester's checks wait
// longer the more of them it starts. If a busy server's queue refuses a scheduled check, that check
// does not count against the requester. MarkScheduled must be called before the first query.
func (b *QueryBudget) MarkScheduled() { b.isScheduled = true }

// Release cancels the budget's context and frees its resources.
func (b *QueryBudget) Release() { b.cancel(nil) }

// QueriesUsed returns the number of queries sent to name servers and resolvers.
func (b *QueryBudget) QueriesUsed() int {
	return MaxQueriesPerCheck - max(0, int(b.queriesLeft.Load()))
}

// ServerBusy reports whether a query was dropped because too many others were waiting for the same
// server. The check is then incomplete, through no fault of the customer.
func (b *QueryBudget) ServerBusy() bool { return b.serverBusy.Load() }

// MarkServerBusy records in the budget of ctx that a server was too busy. It is for fake
// implementations of [Prober].
func MarkServerBusy(ctx context.Context) {
	if b, ok := ctx.Value(budgetContextKey{}).(*QueryBudget); ok {
		b.serverBusy.Store(true)
	}
}

// ensureBudget returns the budget of ctx, or creates one if ctx has none. The caller must call the
// returned function when it is done.
func ensureBudget(ctx context.Context) (context.Context, *QueryBudget, func()) {
	if b, ok := ctx.Value(budgetContextKey{}).(*QueryBudget); ok {
		return ctx, b, func() {}
	}
	ctx, b := WithQueryBudget(ctx, PriorityProvenInteractive) // the platform's own queries are few
	return ctx, b, b.Release
}

func (b *QueryBudget) countQuery(server netip.Addr, answered bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	n := b.servers[server]
	n.sent++
	if answered {
		n.answered++
	}
	b.servers[server] = n
}

// recordResult notes whether a query to server has failed. It returns true if the failure may be
// due only to the server's rate limit, so that the query should be repeated more slowly. That is so
// if the query was sent at the high rate, and the server was not already known to fail.
func (b *QueryBudget) recordResult(server netip.Addr, failed, isLowRate bool) (isDoubtful bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	n := b.servers[server]
	if failed && !isLowRate && !n.isFailing {
		b.numDoubtful++
		return true
	}
	n.isFailing = failed
	b.servers[server] = n
	return false
}

// needsLowRate reports whether the check's next query to server must be sent at the low rate.
func (b *QueryBudget) needsLowRate(server netip.Addr) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.numDoubtful >= maxDoubtfulPerCheck && !b.servers[server].isFailing
}

// setLacksEDNS notes that server rejects EDNS, so that each further query is not sent twice.
func (b *QueryBudget) setLacksEDNS(server netip.Addr) {
	b.mu.Lock()
	defer b.mu.Unlock()
	n := b.servers[server]
	n.lacksEDNS = true
	b.servers[server] = n
}

func (b *QueryBudget) lacksEDNS(server netip.Addr) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.servers[server].lacksEDNS
}

// isSilent reports whether server has had several queries of this check, and answered none.
func (b *QueryBudget) isSilent(server netip.Addr) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	n := b.servers[server]
	return n.answered == 0 && n.sent >= maxFailuresPerServer
}

// startQuery charges one query to the budget, and charges the elapsed time until done is called.
func (b *QueryBudget) startQuery() (done func(), err error) {
	if b.queriesLeft.Add(-1) < 0 {
		return nil, ErrBudgetExhausted
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.inFlight++
	if b.inFlight == 1 {
		b.inFlightSince = time.Now()
		b.timer = time.AfterFunc(b.timeLeft, func() { b.cancel(ErrBudgetExhausted) })
	}
	return b.finishQuery, nil
}

func (b *QueryBudget) finishQuery() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.inFlight--
	if b.inFlight == 0 {
		b.timer.Stop()
		b.timeLeft -= time.Since(b.inFlightSince)
	}
}
