// Package fairqueue divides a scarce resource, such as memory or connections, fairly among
// its users. It does not know what the resource is. It does not limit queries to other name servers
// (see package dnsprobe) or the rate of changes with setup links (see package request).
//
// Accounts are free, so an attacker may have hundreds, but registered domains cost money. Resources
// are therefore divided among buckets. A bucket names something that is paid for: a registered
// domain, a contract or a network. All users who have none of these share one bucket.
//
// The package has four mechanisms:
//
//   - A [Queue] limits concurrency, and serves waiting buckets in round-robin order.
//   - A [RoundRobin] holds work in that order, for a caller that does its own scheduling.
//   - A [Semaphore] limits a quantity, and keeps one bucket from using all of it.
//   - [ChooseEvictionVictim] picks an item of the largest bucket to evict when capacity has run
//     out.
package fairqueue

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
)

// A Queue limits how many callers do something at once, such as scanning domains. Each caller names
// a bucket, the party on whose behalf it acts, such as a customer's registered domain. Waiting
// buckets are served in round-robin order: if one bucket requests a thousand scans, another waits
// for one of them, not for all. Urgent requests go first. A Queue is safe for concurrent use.
type Queue struct {
	mu         sync.Mutex // guards the fields below
	freeSlots  int        // unused slots; 0 while there are waiters
	waiters    []*waiter  // in order of arrival
	numGranted uint64     // slots granted to waiters so far
}

// A waiter is a caller that is blocked in [Queue.Acquire].
type waiter struct {
	bucket string
	urgent bool
	ready  chan struct{} // closed when the waiter is granted a slot
	// turn is the queue's numGranted at the time when the waiter's bucket was last served, or when
	// the waiter arrived if that is later. Lower values go first.
	turn uint64
}

// New returns a Queue that admits up to slots callers at a time.
func New(slots int) *Queue { return &Queue{freeSlots: slots} }

// Acquire blocks until a slot is available or ctx is done. If it returns nil, the caller must call
// [Queue.Release] after use.
func (q *Queue) Acquire(ctx context.Context, bucket string, urgent bool) error {
	w := q.enqueue(bucket, urgent)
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
func (q *Queue) enqueue(bucket string, urgent bool) *waiter {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.freeSlots > 0 {
		q.freeSlots--
		return nil
	}
	w := &waiter{bucket: bucket, urgent: urgent, ready: make(chan struct{}), turn: q.numGranted}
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
		if w.bucket == next.bucket {
			w.turn = q.numGranted
		}
	}
	close(next.ready)
}

// compare returns a negative number if w is served before other. Urgent waiters go first, then
// those whose bucket (the party for which they act) has gone longest without a turn.
func (w *waiter) compare(other *waiter) int {
	if w.urgent != other.urgent {
		if w.urgent {
			return -1
		}
		return 1
	}
	return cmp.Compare(w.turn, other.turn)
}

// A RoundRobin is a queue in which each item belongs to a bucket, such as its tenant. The buckets
// take turns, so that one bucket's backlog does not delay the others. The zero value is empty. It
// is not safe for concurrent use.
type RoundRobin[T any] struct {
	items   map[string][]T // by bucket, oldest first
	buckets []string       // the keys of items, the next one first
}

// NumBuckets returns the number of buckets that have items.
func (r *RoundRobin[T]) NumBuckets() int { return len(r.buckets) }

// Push adds an item after the others of its bucket.
func (r *RoundRobin[T]) Push(bucket string, item T) {
	if r.items == nil {
		r.items = map[string][]T{}
	}
	if r.items[bucket] == nil {
		r.buckets = append(r.buckets, bucket)
	}
	r.items[bucket] = append(r.items[bucket], item)
}

// PushFirst is like Push, but if the bucket has no other items, it goes to the front of the
// rotation, so that Pop returns this item next.
func (r *RoundRobin[T]) PushFirst(bucket string, item T) {
	r.Push(bucket, item)
	if len(r.items[bucket]) == 1 {
		r.buckets = slices.Insert(r.buckets[:len(r.buckets)-1], 0, bucket)
	}
}

// Pop removes and returns the oldest item of the bucket whose turn it is. r must not be empty.
func (r *RoundRobin[T]) Pop() T {
	bucket := r.buckets[0]
	items := r.items[bucket]
	r.buckets = r.buckets[1:]
	delete(r.items, bucket)
	if len(items) > 1 {
		r.buckets = append(r.buckets, bucket)
		r.items[bucket] = items[1:]
	}
	return items[0]
}
