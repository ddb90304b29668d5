// Package fairqueue divides a scarce resource, such as memory or connections, fairly among
// its users. It does not know what the resource is. It does not limit queries to other name servers
// (see package dnsprobe) or the rate of changes with setup links (see package request).
//
// Read [Flow] first. The package has three mechanisms:
//
//   - A [Queue] limits concurrency, and serves waiting flows in round-robin order.
//   - A [Semaphore] limits a quantity, and keeps one bucket from using all of it.
//   - [ChooseEvictionVictim] picks an item of the largest bucket to evict when capacity has run
//     out.
package fairqueue

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"sync"
	"time"
)

// A Flow identifies the user of a resource for fair scheduling. Accounts are free, so an attacker
// may have hundreds, but registered domains cost money. Resources are therefore divided among
// buckets that stand for something paid for, and the accounts in one bucket split its portion.
type Flow struct {
	// Bucket names a registered domain, a contract or a network. All users who have none of these
	// share one bucket.
	Bucket string
	// Account identifies an account within the bucket. It is empty if the bucket has only one.
	Account string
}

// A Queue limits how many callers do something at once, such as scanning domains. Waiting flows are
// served in round-robin order: if one account requests a thousand scans, another account waits for
// one of them, not for all. Urgent requests go first, unless their bucket has made many recently. A
// Queue is safe for concurrent use.
type Queue struct {
	mu          sync.Mutex  // guards the fields below
	freeSlots   int         // unused slots; 0 while there are waiters
	waiters     []*waiter   // in order of arrival
	numGranted  uint64      // slots granted to waiters so far
	urgentUsage recentUsage // recent urgent requests, by bucket
}

// A waiter is a caller that is blocked in [Queue.Acquire].
type waiter struct {
	flow   Flow
	urgent bool
	ready  chan struct{} // closed when the waiter is granted a slot
	// bucketLastServedTurn and accountLastServedTurn hold the queue's numGranted at the time when
	// the waiter's bucket or account was last served, or when the waiter arrived if that is later.
	// Lower values go first.
	bucketLastServedTurn, accountLastServedTurn uint64
}

// New returns a Queue that admits up to slots callers at a time.
func New(slots int) *Queue { return &Queue{freeSlots: slots, urgentUsage: recentUsage{}} }

// Acquire blocks until a slot is available or ctx is done. If it returns nil, the caller must call
// [Queue.Release] after use.
func (q *Queue) Acquire(ctx context.Context, flow Flow, urgent bool) error {
	w := q.enqueue(flow, urgent)
	if w == nil {
		return nil
	}
	select {
	case <-w.ready:
		return nil
	case <-ctx.Done():
	}
	if !q.removeWaiter(w) {
		q.Release() // a slot was granted just as ctx ended
	}
	return fmt.Errorf("wait in queue: %w", ctx.Err())
}

// enqueue takes a free slot and returns nil. If no slot is free, it adds a waiter and returns it.
func (q *Queue) enqueue(flow Flow, urgent bool) *waiter {
	q.mu.Lock()
	defer q.mu.Unlock()
	now := time.Now()
	if urgent {
		urgent = !q.urgentUsage.overQuota(flow.Bucket, now)
		q.urgentUsage.record(flow.Bucket, now)
	}
	if q.freeSlots > 0 {
		q.freeSlots--
		return nil
	}
	w := &waiter{
		flow:                  flow,
		urgent:                urgent,
		ready:                 make(chan struct{}),
		bucketLastServedTurn:  q.numGranted,
		accountLastServedTurn: q.numGranted,
	}
	q.waiters = append(q.waiters, w)
	return w
}

// removeWaiter removes w from the queue. It returns false if w has already been granted a slot.
func (q *Queue) removeWaiter(w *waiter) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	i := slices.Index(q.waiters, w)
	if i >= 0 {
		q.waiters = slices.Delete(q.waiters, i, i+1)
	}
	return i >= 0
}

// Release returns a slot and passes it to the next waiter, if there is one.
func (q *Queue) Release() {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.waiters) == 0 {
		q.freeSlots++
		return
	}
	next := slices.MinFunc(q.waiters, (*waiter).compare) // ties go to the earliest arrival
	q.waiters = slices.DeleteFunc(q.waiters, func(w *waiter) bool { return w == next })
	q.numGranted++
	for _, w := range q.waiters {
		if w.flow.Bucket == next.flow.Bucket {
			w.bucketLastServedTurn = q.numGranted
		}
		if w.flow == next.flow {
			w.accountLastServedTurn = q.numGranted
		}
	}
	close(next.ready)
}

// compare returns a negative number if w is served before other. Urgent waiters go first, then the
// bucket that has waited longest, and within it the account that has waited longest.
func (w *waiter) compare(other *waiter) int {
	if w.urgent != other.urgent {
		if w.urgent {
			return -1
		}
		return 1
	}
	return cmp.Or(cmp.Compare(w.bucketLastServedTurn, other.bucketLastServedTurn),
		cmp.Compare(w.accountLastServedTurn, other.accountLastServedTurn))
}

// recentUsage counts the recent uses of a resource by each bucket, with exponential decay. Callers
// deny priority to a bucket that is over its quota, so that one tenant's urgent requests cannot
// starve all others. It is not safe for concurrent use.
type recentUsage map[string]decayingCount

type decayingCount struct {
	count     float64
	updatedAt time.Time // when count was last brought up to date
}

const (
	// recentUsesQuota is the decayed count above which a bucket loses its priority.
	recentUsesQuota = 30
	usageHalfLife   = 10 * time.Minute
	// maxTrackedBuckets is the number of buckets at which idle ones are dropped.
	maxTrackedBuckets = 10_000
)

func (c decayingCount) valueAt(t time.Time) float64 {
	return c.count * math.Exp2(-t.Sub(c.updatedAt).Seconds()/usageHalfLife.Seconds())
}

// record counts one use by bucket.
func (r recentUsage) record(bucket string, now time.Time) {
	if len(r) >= maxTrackedBuckets {
		for name, usage := range r {
			if usage.valueAt(now) < 1 {
				delete(r, name)
			}
		}
	}
	r[bucket] = decayingCount{r[bucket].valueAt(now) + 1, now}
}

// overQuota reports whether bucket has recently had more than its quota of uses.
func (r recentUsage) overQuota(bucket string, now time.Time) bool {
	return r[bucket].valueAt(now) > recentUsesQuota
}
