package dnsprobe

import (
	"cmp"
	"context"
	"errors"
	"math"
	"net/netip"
	"slices"
	"sync"
	"time"

	"authd/zone"
)

// A server receives at most maxQueriesPerSecond queries from this node in any one second. Further
// queries wait and are released at even intervals, so that a check does not stall for a full second
// at each step. Each priority is guaranteed some of the slots. Within a priority, buckets are
// served round-robin, as are the requesters in each bucket.
const (
	maxQueriesPerSecond = 10
	// maxWaitersPerPriority is the queue length at which a server counts as busy. Beyond it, only a
	// requester with no waiting query may start a check, until that many distinct requesters are
	// waiting.
	maxWaitersPerPriority = 300
	// interactiveWaitTimeout limits the time that a query is queued while a user waits for the
	// result. A check has up to 25 queries queued at once, and other requesters may take half of
	// the slots.
	interactiveWaitTimeout = 5 * time.Second
)

var errServerBusy = errors.New("too many queries are waiting for this server")

// A Priority determines which queries a busy server receives first. Accounts are free, so fairness
// among tenants alone would not stop an attacker. Domains that have been verified therefore come
// before those that never were.
type Priority uint8

const (
	PriorityProvenInteractive   Priority = iota // a domain that has been verified, while a user waits
	PriorityProven                              // a domain that has been verified, in the background
	PriorityUnprovenInteractive                 // a domain that was never verified, while a user waits
	PriorityUnproven                            // the first check of a domain that was never verified
	PriorityLow                                 // repeated checks of such a domain
	numPriorities
)

// priorityByRateSlot assigns each of the ten slots in a second to a priority, which guarantees
// every priority a minimum rate. A slot that its priority does not need goes to another; see
// [serverQueue.priorityForSpareSlot].
var priorityByRateSlot = [maxQueriesPerSecond]Priority{
	PriorityProvenInteractive, PriorityUnprovenInteractive, PriorityUnproven, PriorityUnprovenInteractive,
	PriorityProven, PriorityUnprovenInteractive, PriorityUnproven, PriorityUnprovenInteractive, PriorityProven,
	PriorityLow,
}

// A Requester identifies on whose behalf a query is sent. The rate limiter is fair among both
// tenants and registered domains. A tenant with a thousand domains gets no more slots than a tenant
// with one, and an attacker with hundreds of accounts gains nothing by verifying free subdomains of
// one registered domain.
type Requester struct {
	// FairnessBucket is the fairness bucket, which stands for something that costs money, such as a
	// registered domain. All unverified accounts share one bucket. Each bucket gets the same rate,
	// however many accounts it holds.
	FairnessBucket   string
	Tenant           string
	RegisteredDomain zone.Name // empty if the domain has never been verified
}

// A rateLimiter limits the rate of queries to each server address and queues them fairly. The zero
// value is ready to use.
type rateLimiter struct {
	mu             sync.Mutex // guards queuesByServer and their contents
	queuesByServer map[netip.Addr]*serverQueue
}

// A serverQueue holds the recent query times and the waiting queries of one server address.
type serverQueue struct {
	recentSendTimes   [maxQueriesPerSecond]time.Time // ring buffer with the times of the latest queries
	oldestSendIndex   int                            // index of the oldest entry in recentSendTimes
	waitersByPriority [numPriorities][]*waiter       // by priority, in order of arrival
	numWaiting        int
	numGranted        uint64      // waiters released so far
	dispatchTimer     *time.Timer // calls rateLimiter.dispatch
}

// A waiter is a query that is queued in the rate limiter.
type waiter struct {
	requester Requester
	ready     chan struct{}
	// These hold the value of numGranted when a query of the same bucket, tenant or registered
	// domain was last released. They start at its value when the waiter is queued.
	bucketLastServedSeq, tenantLastServedSeq, domainLastServedSeq uint64
}

// goesBefore reports whether w should be released before o, because its requester was served less
// recently.
func (w *waiter) goesBefore(o *waiter) bool {
	own := max(w.tenantLastServedSeq, w.domainLastServedSeq)
	other := max(o.tenantLastServedSeq, o.domainLastServedSeq)
	return cmp.Or(cmp.Compare(own, other), cmp.Compare(w.tenantLastServedSeq, o.tenantLastServedSeq)) < 0
}

// wait blocks until a query may be sent to the given address. It returns errServerBusy if the queue
// is full or the wait takes too long.
func (l *rateLimiter) wait(ctx context.Context, to netip.Addr, req Requester, budget *QueryBudget) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	if budget.ServerBusy() {
		return errServerBusy // the check is already incomplete
	}
	l.mu.Lock()
	q := l.queuesByServer[to]
	if q == nil {
		if l.queuesByServer == nil {
			l.queuesByServer = map[netip.Addr]*serverQueue{}
		}
		q = &serverQueue{dispatchTimer: time.AfterFunc(time.Second, func() { l.dispatch(to) })}
		l.queuesByServer[to] = q
	}
	if q.numWaiting == 0 && q.tryAcquire(time.Now()) {
		budget.admittedByRateLimiter.Store(true)
		l.mu.Unlock()
		return nil
	}
	ready := q.enqueue(budget.priority, req, budget.admittedByRateLimiter.Load())
	q.resetTimer(time.Now())
	l.mu.Unlock()
	if ready == nil {
		budget.serverBusy.Store(true)
		return errServerBusy
	}
	budget.admittedByRateLimiter.Store(true)
	if budget.priority == PriorityProvenInteractive || budget.priority == PriorityUnprovenInteractive {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, interactiveWaitTimeout)
		defer cancel()
	}
	select {
	case <-ready:
		return nil
	case <-ctx.Done():
		l.mu.Lock()
		defer l.mu.Unlock()
		q.remove(budget.priority, ready)
		if cause := context.Cause(ctx); cause == ErrBudgetExhausted {
			return cause
		}
		budget.serverBusy.Store(true)
		return errServerBusy
	}
}

// dispatch releases the next waiter for an address if a slot is free, and schedules itself again.
// It removes the queue once that has been idle for a second.
func (l *rateLimiter) dispatch(to netip.Addr) {
	l.mu.Lock()
	defer l.mu.Unlock()
	q, now := l.queuesByServer[to], time.Now()
	if q == nil {
		return // the timer was reset while an earlier call was removing the queue
	}
	priority := priorityByRateSlot[q.oldestSendIndex]
	if q.numWaiting > 0 && now.Sub(q.lastSentAt()) >= time.Second/maxQueriesPerSecond && q.tryAcquire(now) {
		close(q.dequeue(priority))
	}
	if q.numWaiting == 0 && now.Sub(q.lastSentAt()) >= time.Second {
		delete(l.queuesByServer, to)
		return
	}
	q.resetTimer(now)
}

// lastSentAt returns the time of the most recent query.
func (q *serverQueue) lastSentAt() time.Time {
	return q.recentSendTimes[(q.oldestSendIndex+maxQueriesPerSecond-1)%maxQueriesPerSecond]
}

// resetTimer schedules the next dispatch for when a slot becomes free or the idle queue can be
// removed.
func (q *serverQueue) resetTimer(now time.Time) {
	due := q.lastSentAt().Add(time.Second)
	if q.numWaiting > 0 {
		due = q.lastSentAt().Add(time.Second / maxQueriesPerSecond)
		if free := q.recentSendTimes[q.oldestSendIndex].Add(time.Second); free.After(due) {
			due = free
		}
	}
	q.dispatchTimer.Reset(due.Sub(now))
}

// tryAcquire takes a slot if the rate limit allows a query now, and reports whether it did.
func (q *serverQueue) tryAcquire(now time.Time) bool {
	if now.Sub(q.recentSendTimes[q.oldestSendIndex]) < time.Second {
		return false
	}
	q.recentSendTimes[q.oldestSendIndex] = now
	q.oldestSendIndex = (q.oldestSendIndex + 1) % maxQueriesPerSecond
	return true
}

// enqueue adds a waiter and returns the channel that is closed when it may proceed. It returns nil
// if the queue is full, unless the check has already been admitted.
func (q *serverQueue) enqueue(priority Priority, req Requester, admitted bool) chan struct{} {
	if !admitted && q.isFullFor(priority, req) {
		return nil
	}
	w := &waiter{
		requester:           req,
		ready:               make(chan struct{}),
		tenantLastServedSeq: q.numGranted,
		domainLastServedSeq: q.numGranted,
	}
	if q.numGranted > 0 { // a newcomer goes before the bucket that was served last
		w.bucketLastServedSeq = q.numGranted - 1
	}
	for _, waiters := range q.waitersByPriority { // a tenant's bucket changes when it verifies a domain
		for _, o := range waiters {
			if o.requester.Tenant == req.Tenant {
				o.requester.FairnessBucket = req.FairnessBucket
			}
		}
	}
	q.waitersByPriority[priority] = append(q.waitersByPriority[priority], w)
	q.numWaiting++
	return w.ready
}

// isFullFor reports whether req may not start a check at this server. A long queue admits only
// requesters that are not yet in it.
func (q *serverQueue) isFullFor(priority Priority, req Requester) bool {
	if len(q.waitersByPriority[priority]) < maxWaitersPerPriority {
		return false
	}
	buckets := map[string]bool{}
	tenants := map[string]bool{}
	domains := map[zone.Name]bool{}
	for _, w := range q.waitersByPriority[priority] {
		buckets[w.requester.FairnessBucket] = true
		tenants[w.requester.Tenant] = true
		domains[w.requester.RegisteredDomain] = true
	}
	if !buckets[req.FairnessBucket] {
		return len(buckets) >= maxWaitersPerPriority
	}
	if req.RegisteredDomain != "" && !domains[req.RegisteredDomain] {
		return tenants[req.Tenant] || len(domains) >= maxWaitersPerPriority
	}
	return tenants[req.Tenant] || len(tenants) >= maxWaitersPerPriority
}

// dequeue removes the next waiter of the given priority, or of another priority if that has none,
// and returns its channel. In both cases, buckets are served round-robin.
func (q *serverQueue) dequeue(priority Priority) chan struct{} {
	if len(q.waitersByPriority[priority]) == 0 {
		priority = q.priorityForSpareSlot()
	}
	best := q.waitersByPriority[priority][0]
	for _, w := range q.waitersByPriority[priority] {
		if w.bucketLastServedSeq < best.bucketLastServedSeq ||
			w.bucketLastServedSeq == best.bucketLastServedSeq && w.goesBefore(best) {
			best = w
		}
	}
	q.remove(priority, best.ready)
	q.numGranted++
	for _, waiters := range q.waitersByPriority {
		for _, w := range waiters {
			if w.requester.FairnessBucket == best.requester.FairnessBucket {
				w.bucketLastServedSeq = q.numGranted
			}
		}
	}
	for _, w := range q.waitersByPriority[priority] {
		if w.requester.Tenant == best.requester.Tenant {
			w.tenantLastServedSeq = q.numGranted
		}
		if w.requester.RegisteredDomain == best.requester.RegisteredDomain {
			w.domainLastServedSeq = q.numGranted
		}
	}
	return best.ready
}

// priorityForSpareSlot returns the priority that receives an unused slot: the highest priority of
// the bucket that has waited longest. PriorityLow comes last, because otherwise the repeated
// checks of abandoned claims would delay all first checks.
func (q *serverQueue) priorityForSpareSlot() Priority {
	next := PriorityLow
	oldestSeq := uint64(math.MaxUint64)
	for priority := range PriorityLow {
		for _, w := range q.waitersByPriority[priority] {
			if w.bucketLastServedSeq < oldestSeq {
				next, oldestSeq = priority, w.bucketLastServedSeq
			}
		}
	}
	return next
}

// remove deletes the waiter with the given channel from the queue, if it is still there.
func (q *serverQueue) remove(priority Priority, ready chan struct{}) {
	isWaiter := func(w *waiter) bool { return w.ready == ready }
	if i := slices.IndexFunc(q.waitersByPriority[priority], isWaiter); i >= 0 {
		q.waitersByPriority[priority] = slices.Delete(q.waitersByPriority[priority], i, i+1)
		q.numWaiting--
	}
}
