package dnsprobe

import (
	"cmp"
	"context"
	"errors"
	"net/netip"
	"slices"
	"sync"
	"time"

	"authd/zone/dnsdata"
)

const (
	// Anyone can add a domain, and so choose the addresses that a check queries. An address
	// therefore gets lowRate queries a second, unless it has answered authoritatively within
	// highRateTimeout.
	lowRate         = 10
	defaultHighRate = 100
	highRateTimeout = 2 * time.Second
	// A busy address pauses for a second if queries need the low rate, but only once per
	// minPauseInterval. A few lame zones would otherwise slow down all others at their provider.
	minPauseInterval = 5 * time.Second

	// A background check does not start at a server where maxWaitersAhead queries of its class would
	// go first. The checks for one crowded provider would otherwise occupy all of the leader's workers.
	maxWaitersAhead = 64

	// The checks of a class are served in the order of their turns. A requester gets one turn per
	// turnInterval, at most maxTurnDelay from now, so one who asks often goes after those who do not.
	turnInterval = time.Minute
	maxTurnDelay = 10 * time.Minute
	// An interactive check that has run for promptCheckTime is probably part of a crowd. It goes after
	// newer ones, so that the crowd does not delay those who come later.
	promptCheckTime = 3 * time.Second
)

var errServerBusy = errors.New("too many queries are waiting for this server")

// A Priority is a class of DNS queries, by whether their domain was ever verified and whether a
// user waits. Each class gets a share of the queries to a busy name server, so none can starve
// another. Equal shares for tenants would not be enough, because an attacker can open many free
// accounts.
type Priority uint8

const (
	PriorityProvenInteractive   Priority = iota // a domain that has been verified, while a user waits
	PriorityUnprovenInteractive                 // a pending domain, while a user waits
	PriorityProven                              // a domain that has been verified, in the background
	PriorityUnproven                            // the first check of a pending domain, in the background
	PriorityLow                                 // a check that is unlikely to verify a pending domain
	numPriorities
)

func (p Priority) isInteractive() bool { return p < PriorityProven }

// cost returns what one query of the class p counts for at a busy name server. The class with the
// lowest total goes next, so a class with eight times the cost gets an eighth as many queries.
func (p Priority) cost() int64 { return [numPriorities]int64{1, 1, 8, 8, 64}[p] }

// A Requester identifies on whose behalf a query is sent. Requesters with the same registered domain
// count as one, because subdomains are free. Those without one count by tenant.
type Requester struct {
	Tenant           string
	RegisteredDomain dnsdata.Name // empty if the domain has never been verified
}

// A rateLimiter spaces the queries to each server address, and decides which goes next.
type rateLimiter struct {
	interval time.Duration // between two queries at the high rate

	mu        sync.Mutex // guards the fields below, and the contents of the queues
	queues    map[netip.Addr]*serverQueue
	nextTurns ttlCache[turnKey, time.Time]
}

type turnKey struct {
	priority  Priority
	requester string
}

// A serverQueue holds the recent and the waiting queries of one server address.
type serverQueue struct {
	sentAt     [lowRate]time.Time // of the latest queries, oldest first
	answeredAt time.Time          // of the latest authoritative answer
	pausedAt   time.Time          // start of the latest pause
	waiters    []*waiter
	timer      *time.Timer // calls rateLimiter.dispatch

	// spent sums the costs of each class's queries. The class that has spent least goes next, as in
	// start-time fair queuing (Goyal et al., 1996).
	spent [numPriorities]int64
}

// A waiter is a query that is queued in the rate limiter.
type waiter struct {
	budget       *QueryBudget
	needsLowRate bool
	ready        chan bool // receives whether the query is within the low rate
}

// turn returns the time by which the waiting query w is ordered among those of the same priority.
// The earliest goes first. An interactive check that has already run for long is probably one of a
// crowd, so it moves behind newer ones.
func (w *waiter) turn(now time.Time) time.Time {
	b := w.budget
	if age := now.Sub(b.startedAt); b.priority.isInteractive() && age > promptCheckTime {
		return b.turn.Add(2 * age) // reverses the order of arrival
	}
	return b.turn
}

// wait blocks until the rate limit allows c to be sent. isLowRate reports whether its server then
// has had at most lowRate queries in a second. If needsLowRate is set, wait blocks until that is
// so, and other queries may have to pause. It returns errServerBusy if the server's queue is too
// long to admit the check, or if the check ends while it waits.
func (l *rateLimiter) wait(
	ctx context.Context, c query, budget *QueryBudget, needsLowRate bool,
) (isLowRate bool, err error) {
	if err := ctx.Err(); err != nil {
		return false, err
	}
	w := &waiter{budget: budget, needsLowRate: needsLowRate, ready: make(chan bool, 1)}
	if q := l.enqueue(c.serverAddr.Addr(), c.requester, w); q != nil {
		select {
		case isLowRate = <-w.ready:
			return isLowRate, nil
		case <-ctx.Done():
		}
		l.mu.Lock()
		q.remove(w)
		l.mu.Unlock()
	}
	if cause := context.Cause(ctx); cause == ErrBudgetExhausted {
		return false, cause
	}
	budget.serverBusy.Store(true)
	return false, errServerBusy
}

// enqueue adds w to the queue of an address, and returns that queue. It returns nil if it refuses w.
func (l *rateLimiter) enqueue(to netip.Addr, req Requester, w *waiter) *serverQueue {
	l.mu.Lock()
	defer l.mu.Unlock()
	b, now := w.budget, time.Now()
	key := turnKey{b.priority, cmp.Or(string(req.RegisteredDomain), req.Tenant)}
	if b.turn.IsZero() {
		next, _ := l.nextTurns.get(key)
		delay := min(max(next.Sub(now), 0), maxTurnDelay)
		b.turn = now.Add(delay)
		l.nextTurns.put(key, b.turn.Add(turnInterval), delay+turnInterval)
	}
	q := l.queues[to]
	if q == nil {
		q = new(serverQueue)
		q.timer = time.AfterFunc(highRateTimeout, func() {
			l.mu.Lock()
			defer l.mu.Unlock()
			l.dispatch(to)
		})
		l.queues[to] = q
	}
	if b.ServerBusy() {
		return nil
	}
	mayBeRefused := !b.priority.isInteractive() && !b.admittedByRateLimiter.Load()
	if mayBeRefused && q.numAhead(b) >= maxWaitersAhead {
		// The leader repeats a refused scheduled check by itself. If each attempt cost a turn, every
		// refusal would make the next more likely. So the check returns its turn, unless its
		// requester has since taken a later one.
		if next, _ := l.nextTurns.get(key); b.isScheduled && next.Equal(b.turn.Add(turnInterval)) {
			l.nextTurns.put(key, b.turn, next.Sub(now))
		}
		return nil
	}
	b.admittedByRateLimiter.Store(true)
	q.waiters = append(q.waiters, w)
	l.dispatch(to)
	return q
}

// recordAnswer allows the high rate for an address that has just answered authoritatively.
func (l *rateLimiter) recordAnswer(from netip.Addr) {
	l.mu.Lock()
	defer l.mu.Unlock()
	q := l.queues[from]
	if q == nil {
		return
	}
	wasSlow := time.Since(q.answeredAt) > highRateTimeout
	q.answeredAt = time.Now()
	if wasSlow {
		l.dispatch(from)
	}
}

// dispatch releases the next query to an address if the rate limit allows that now, and sets the
// timer for the next call. It removes the queue once that is idle. The caller must hold l.mu.
func (l *rateLimiter) dispatch(to netip.Addr) {
	q, now := l.queues[to], time.Now()
	if q == nil {
		return // the timer was reset while an earlier call was removing the queue
	}
	elapsed := now.Sub(q.sentAt[lowRate-1])
	if len(q.waiters) == 0 {
		if elapsed >= highRateTimeout {
			delete(l.queues, to)
		} else {
			q.timer.Reset(highRateTimeout - elapsed)
		}
		return
	}
	interval := l.interval
	isSlow := now.Sub(q.answeredAt) > highRateTimeout
	if isSlow {
		interval = max(interval, time.Second/lowRate)
	}
	if elapsed < interval {
		q.timer.Reset(interval - elapsed)
		return
	}
	untilLowRate := q.sentAt[0].Add(time.Second).Sub(now)
	isLowRate := untilLowRate <= 0
	// At the high rate, a query that needs the low one takes any opportunity, even out of turn.
	isHeld := func(w *waiter) bool { return w.needsLowRate && !isSlow }
	held := q.next(now, isHeld)
	w := q.next(now, func(w *waiter) bool { return !isHeld(w) })
	if held != nil && !isLowRate && now.Sub(q.pausedAt) >= minPauseInterval {
		q.pausedAt = now
	}
	switch isPausing := now.Sub(q.pausedAt) < time.Second; {
	case isLowRate && held != nil:
		w = held
	case !isLowRate && (isSlow || isPausing || w == nil):
		q.timer.Reset(untilLowRate)
		return
	default:
		priority := w.budget.priority
		for other := range q.spent { // a class that is idle or held saves up nothing
			q.spent[other] = max(q.spent[other], q.spent[priority])
		}
		q.spent[priority] += priority.cost()
	}
	q.sentAt = [lowRate]time.Time(append(q.sentAt[1:], now))
	q.remove(w)
	w.ready <- isLowRate
	q.timer.Reset(interval)
}

// next returns the waiting query that should be sent first, among those for which matches returns
// true, or nil. It chooses the priority class that has used the least of its share, and in that
// class the query with the earliest turn.
func (q *serverQueue) next(now time.Time, matches func(*waiter) bool) (first *waiter) {
	for _, w := range q.waiters {
		if !matches(w) {
			continue
		}
		first = cmp.Or(first, w)
		own, other := w.budget.priority, first.budget.priority
		if cmp.Or(cmp.Compare(q.spent[own], q.spent[other]), cmp.Compare(own, other),
			w.turn(now).Compare(first.turn(now))) < 0 {
			first = w
		}
	}
	return first
}

// numAhead returns how many waiting queries of the same priority would be sent before a query of
// the check whose budget is b.
func (q *serverQueue) numAhead(b *QueryBudget) (n int) {
	for _, w := range q.waiters {
		if w.budget.priority == b.priority && !w.budget.turn.After(b.turn) {
			n++
		}
	}
	return n
}

func (q *serverQueue) remove(w *waiter) {
	q.waiters = slices.DeleteFunc(q.waiters, func(o *waiter) bool { return o == w })
}
