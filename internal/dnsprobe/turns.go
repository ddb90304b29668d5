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

// A server gets at most perSecond questions from this node within any second. More wait, and go one by one, so that
// nobody waits for a second with each question. Each rank has some of the turns. In a rank, the shares take turns, and so do the parties of one share.
const (
	maxQueriesPerSecond = 10
	// maxWaiting is how many questions of one rank wait for a server before it is busy. Then only a party that has
	// none there may begin another check, until questions of as many parties wait.
	maxWaitersPerPriority = 300
	// maxPatience is how long a question waits if a person waits for the answer. A check has up to 25 at a time, and others may have half of the
	// turns.
	interactiveWaitTimeout = 5 * time.Second
)

var errServerBusy = errors.New("too many other questions wait for this server")

// Rank says whose questions a busy server gets first. Accounts are free, so a rule by tenant alone would be none:
// a domain whose records were found once comes before those that never proved anything.
type Priority uint8

const (
	PriorityProvenInteractive   Priority = iota // a domain whose records were found once, while a person waits for the answer
	PriorityProven                              // the same, while nobody waits
	PriorityUnprovenInteractive                 // a domain that never proved anything, while a person waits
	PriorityUnproven                            // its first check
	PriorityLow                                 // what has time: the rest after a first check, and checks of claims that were checked before
	numPriorities
)

// shares says whose turn each of ten is. If nobody of that rank waits, somebody else gets the turn (line.spare). So each rank
// has a part that no other can take, and this part binds only while others wait.
var slotPriorities = [maxQueriesPerSecond]Priority{PriorityProvenInteractive, PriorityUnprovenInteractive, PriorityUnproven, PriorityUnprovenInteractive, PriorityProven, PriorityUnprovenInteractive, PriorityUnproven, PriorityUnprovenInteractive, PriorityProven, PriorityLow}

// Party is for whom a question is asked: a tenant, and the domain that somebody pays a registry for. Both take turns. A
// tenant with a thousand domains gets no more turns than one with a single domain. And somebody with hundreds of
// accounts gets no more turns by proving names that a DNS host gives away, because the host pays for one domain.
type Requester struct {
	// Share is for something that somebody pays for, such as a registered domain. All who proved nothing have the same. However many accounts
	// have a share, they get no more turns than another share.
	Bucket           string
	Tenant           string
	RegisteredDomain zone.Name // empty: nobody has proven which one
}

// Turns has a line for each address. The zero value is ready. Several Probers may share one, so that together they ask no
// server more often than one would.
type RateLimiter struct {
	mu     sync.Mutex // guards what follows, and the lines
	queues map[netip.Addr]*serverQueue
}

type serverQueue struct {
	sentAt     [maxQueriesPerSecond]time.Time // when the last questions went, in a ring
	next       int                            // the oldest of them
	waiters    [numPriorities][]*waiter       // in the order in which they came
	numWaiting int
	numGranted uint64      // how many of them had their turn
	timer      *time.Timer // calls serve
}

// waiting is a question.
type waiter struct {
	requester Requester
	ready     chan struct{}
	// share, tenant and paid are the numbers of the last turns that these had; at first, that of the last turn of all.
	bucketSeq, tenantSeq, domainSeq uint64
}

// before says whether a question's turn is before another's: its party has waited longer since its last turn.
func (w *waiter) goesBefore(o *waiter) bool {
	return cmp.Or(cmp.Compare(max(w.tenantSeq, w.domainSeq), max(o.tenantSeq, o.domainSeq)), cmp.Compare(w.tenantSeq, o.tenantSeq)) < 0
}

// wait returns when a question may go to an address. It fails with errBusy if that would take too long.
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

// serve gives turns away, and comes again until nobody asked for a second.
func (l *RateLimiter) dispatch(to netip.Addr) {
	l.mu.Lock()
	defer l.mu.Unlock()
	q, now := l.queues[to], time.Now()
	if q == nil {
		return // the timer was set anew while another call waited for the lock, and that one removed the line
	}
	if priority := slotPriorities[q.next]; q.numWaiting > 0 && now.Sub(q.lastSentAt()) >= time.Second/maxQueriesPerSecond && q.tryAcquire(now) {
		close(q.dequeue(priority))
	}
	if q.numWaiting == 0 && now.Sub(q.lastSentAt()) >= time.Second {
		delete(l.queues, to)
		return
	}
	q.resetTimer(now)
}

// last is when the last question went.
func (q *serverQueue) lastSentAt() time.Time {
	return q.sentAt[(q.next+maxQueriesPerSecond-1)%maxQueriesPerSecond]
}

// arm makes serve come when the next turn is due, or the line may go.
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

// take notes a question, if one may go now.
func (q *serverQueue) tryAcquire(now time.Time) bool {
	if now.Sub(q.sentAt[q.next]) < time.Second {
		return false
	}
	q.sentAt[q.next] = now
	q.next = (q.next + 1) % maxQueriesPerSecond
	return true
}

// join queues a question; nil: too many are there. A check that has begun always goes on.
func (q *serverQueue) enqueue(priority Priority, req Requester, admitted bool) chan struct{} {
	if !admitted && q.isFullFor(priority, req) {
		return nil
	}
	w := &waiter{requester: req, ready: make(chan struct{}), tenantSeq: q.numGranted, domainSeq: q.numGranted}
	if q.numGranted > 0 { // whoever comes now goes before the share that had the last turn
		w.bucketSeq = q.numGranted - 1
	}
	for _, waiters := range q.waiters { // a tenant's share changes when it proves a domain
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

// full says whether a party may begin no check here. If many questions wait, it needs to be a new one.
func (q *serverQueue) isFullFor(priority Priority, req Requester) bool {
	if len(q.waiters[priority]) < maxWaitersPerPriority {
		return false
	}
	buckets, tenants, domains := map[string]bool{}, map[string]bool{}, map[zone.Name]bool{}
	for _, w := range q.waiters[priority] {
		buckets[w.requester.Bucket], tenants[w.requester.Tenant], domains[w.requester.RegisteredDomain] = true, true, true
	}
	if !buckets[req.Bucket] {
		return len(buckets) >= maxWaitersPerPriority
	}
	if req.RegisteredDomain != "" && !domains[req.RegisteredDomain] {
		return tenants[req.Tenant] || len(domains) >= maxWaitersPerPriority
	}
	return tenants[req.Tenant] || len(tenants) >= maxWaitersPerPriority
}

// first takes the question whose turn it is: one of a rank, or another one if nobody of that rank waits. Shares take turns in both.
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

// spare is the rank of the question that gets a turn which its own rank does not need: the highest rank of the share that has waited longest. What
// has time comes last. Otherwise, those whose domains were just found would keep back all who are still new.
func (q *serverQueue) priorityForSpareSlot() Priority {
	next, oldestSeq := PriorityLow, uint64(math.MaxUint64)
	for priority := range PriorityLow {
		for _, w := range q.waiters[priority] {
			if w.bucketSeq < oldestSeq {
				next, oldestSeq = priority, w.bucketSeq
			}
		}
	}
	return next
}

// leave takes a question out of its line.
func (q *serverQueue) remove(priority Priority, ready chan struct{}) {
	if i := slices.IndexFunc(q.waiters[priority], func(w *waiter) bool { return w.ready == ready }); i >= 0 {
		q.waiters[priority] = slices.Delete(q.waiters[priority], i, i+1)
		q.numWaiting--
	}
}
