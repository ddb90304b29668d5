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
	PriorityLow                                 // follow-up checks, and repeated checks of unverified domains
	numPriorities
)

// slotPriorities assigns each of the ten slots in a second to a priority, which guarantees every
// priority a minimum rate. A slot that its priority does not need goes to another; see
// [serverQueue.priorityForSpareSlot].
var slotPriorities = [maxQueriesPerSecond]Priority{PriorityProvenInteractive, PriorityUnprovenInteractive, PriorityUnproven, PriorityUnprovenInteractive, PriorityProven, PriorityUnprovenInteractive, PriorityUnproven, PriorityUnprovenInteractive, PriorityProven, PriorityLow}

// A Requester identifies on whose behalf a query is sent. The rate limiter is fair among both
// tenants and registered domains. A tenant with a thousand domains gets no more slots than a tenant
// with one, and an attacker with hundreds of accounts gains nothing by verifying free subdomains of
// one registered domain.
type Requester struct {
	// Bucket is the fairness bucket, which stands for something that costs money, such as a
	// registered domain. All unverified accounts share one bucket. Each bucket gets the same rate,
	// however many accounts it holds.
	Bucket           string
	Tenant           string
	RegisteredDomain zone.Name // empty if the domain has never been verified
}

// A RateLimiter limits the rate of queries to each server address and queues them fairly. The zero
// value is ready to use. Several Probers may share one, so that the limit applies to all of them
// together.
type RateLimiter struct {
	mu     sync.Mutex // guards queues and their contents
	queues map[netip.Addr]*serverQueue
}

// A serverQueue holds the recent query times and the waiting queries of one server address.
type serverQueue struct {
	sentAt     [maxQueriesPerSecond]time.Time // ring buffer with the times of the latest queries
	next       int                            // index of the oldest entry in sentAt
	waiters    [numPriorities][]*waiter       // by priority, in order of arrival
	numWaiting int
	numGranted uint64      // waiters released so far
	timer      *time.Timer // calls RateLimiter.dispatch
}

// A waiter is a query that is queued in the rate limiter.
type waiter struct {
	requester Requester
	ready     chan struct{}
	// These hold the value of numGranted when a query of the same bucket, tenant or registered
	// domain was last released. They start at its value when the waiter is queued.
	bucketSeq, tenantSeq, domainSeq uint64
}

// goesBefore reports whether w should be released before o, because its requester was served less
// recently.
func (w *waiter) goesBefore(o *waiter) bool {
	return cmp.Or(cmp.Compare(max(w.tenantSeq, w.domainSeq), max(o.tenantSeq, o.domainSeq)), cmp.Compare(w.tenantSeq, o.tenantSeq)) < 0
}

// wait blocks until a query may be sent to the given address. It returns errServerBusy if the queue
// is full or the wait takes too long.
func (l *RateLimiter) wait(ctx context.Context, to netip.Addr, req Requester, budget *QueryBudget) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	l.mu.Lock()
	q := l.queues[to]
	if q == nil {
		if l.queues == nil {
			l.queues = map[netip.Addr]*serverQueue{}
		}
		q = &serverQueue{timer: time.AfterFunc(time.Second, func() { l.dispatch(to) })}
		l.queues[to] = q
	}
	if q.numWaiting == 0 && q.tryAcquire(time.Now()) {
		budget.admitted.Store(true)
		l.mu.Unlock()
		return nil
	}
	ready := q.enqueue(budget.priority, req, budget.admitted.Load())
	q.resetTimer(time.Now())
	l.mu.Unlock()
	if ready == nil {
		budget.serverBusy.Store(true)
		return errServerBusy
	}
	budget.admitted.Store(true)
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
		if cause := context.Cause(ctx); cause == errBudgetExhausted {
			return cause
		}
		budget.serverBusy.Store(true)
		return errServerBusy
	}
}

// dispatch releases the next waiter for an address if a slot is free, and schedules itself again.
// It removes the queue once that has been idle for a second.
func (l *RateLimiter) dispatch(to netip.Addr) {
	l.mu.Lock()
	defer l.mu.Unlock()
	q, now := l.queues[to], time.Now()
	if q == nil {
		return // the timer was reset while an earlier call was removing the queue
	}
	priority := slotPriorities[q.next]
	if q.numWaiting > 0 && now.Sub(q.lastSentAt()) >= time.Second/maxQueriesPerSecond && q.tryAcquire(now) {
		close(q.dequeue(priority))
	}
	if q.numWaiting == 0 && now.Sub(q.lastSentAt()) >= time.Second {
		delete(l.queues, to)
		return
	}
	q.resetTimer(now)
}

// lastSentAt returns the time of the most recent query.
func (q *serverQueue) lastSentAt() time.Time {
	return q.sentAt[(q.next+maxQueriesPerSecond-1)%maxQueriesPerSecond]
}

// resetTimer schedules the next dispatch for when a slot becomes free or the idle queue can be
// removed.
func (q *serverQueue) resetTimer(now time.Time) {
	due := q.lastSentAt().Add(time.Second)
	if q.numWaiting > 0 {
		due = q.lastSentAt().Add(time.Second / maxQueriesPerSecond)
		if free := q.sentAt[q.next].Add(time.Second); free.After(due) {
			due = free
		}
	}
	q.timer.Reset(due.Sub(now))
}

// tryAcquire takes a slot if the rate limit allows a query now, and reports whether it did.
func (q *serverQueue) tryAcquire(now time.Time) bool {
	if now.Sub(q.sentAt[q.next]) < time.Second {
		return false
	}
	q.sentAt[q.next] = now
	q.next = (q.next + 1) % maxQueriesPerSecond
	return true
}

// enqueue adds a waiter and returns the channel that is closed when it may proceed. It returns nil
// if the queue is full, unless the check has already been admitted.
func (q *serverQueue) enqueue(priority Priority, req Requester, admitted bool) chan struct{} {
	if !admitted && q.isFullFor(priority, req) {
		return nil
	}
	w := &waiter{requester: req, ready: make(chan struct{}), tenantSeq: q.numGranted, domainSeq: q.numGranted}
	if q.numGranted > 0 { // a newcomer goes before the bucket that was served last
		w.bucketSeq = q.numGranted - 1
	}
	for _, waiters := range q.waiters { // a tenant's bucket changes when it verifies a domain
		for _, o := range waiters {
			if o.requester.Tenant == req.Tenant {
				o.requester.Bucket = req.Bucket
			}
		}
	}
	q.waiters[priority] = append(q.waiters[priority], w)
	q.numWaiting++
	return w.ready
}

// isFullFor reports whether req may not start a check at this server. A long queue admits only
// requesters that are not yet in it.
func (q *serverQueue) isFullFor(priority Priority, req Requester) bool {
	if len(q.waiters[priority]) < maxWaitersPerPriority {
		return false
	}
	buckets := map[string]bool{}
	tenants := map[string]bool{}
	domains := map[zone.Name]bool{}
	for _, w := range q.waiters[priority] {
		buckets[w.requester.Bucket] = true
		tenants[w.requester.Tenant] = true
		domains[w.requester.RegisteredDomain] = true
	}
	if !buckets[req.Bucket] {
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
	if len(q.waiters[priority]) == 0 {
		priority = q.priorityForSpareSlot()
	}
	best := q.waiters[priority][0]
	for _, w := range q.waiters[priority] {
		if w.bucketSeq < best.bucketSeq || w.bucketSeq == best.bucketSeq && w.goesBefore(best) {
			best = w
		}
	}
	q.remove(priority, best.ready)
	q.numGranted++
	for _, waiters := range q.waiters {
		for _, w := range waiters {
			if w.requester.Bucket == best.requester.Bucket {
				w.bucketSeq = q.numGranted
			}
		}
	}
	for _, w := range q.waiters[priority] {
		if w.requester.Tenant == best.requester.Tenant {
			w.tenantSeq = q.numGranted
		}
		if w.requester.RegisteredDomain == best.requester.RegisteredDomain {
			w.domainSeq = q.numGranted
		}
	}
	return best.ready
}

// priorityForSpareSlot returns the priority that receives an unused slot: the highest priority of
// the bucket that has waited longest. PriorityLow comes last, because otherwise the follow-up
// checks of newly verified domains would delay all first checks.
func (q *serverQueue) priorityForSpareSlot() Priority {
	next := PriorityLow
	oldestSeq := uint64(math.MaxUint64)
	for priority := range PriorityLow {
		for _, w := range q.waiters[priority] {
			if w.bucketSeq < oldestSeq {
				next, oldestSeq = priority, w.bucketSeq
			}
		}
	}
	return next
}

// remove deletes the waiter with the given channel from the queue, if it is still there.
func (q *serverQueue) remove(priority Priority, ready chan struct{}) {
	if i := slices.IndexFunc(q.waiters[priority], func(w *waiter) bool { return w.ready == ready }); i >= 0 {
		q.waiters[priority] = slices.Delete(q.waiters[priority], i, i+1)
		q.numWaiting--
	}
}
