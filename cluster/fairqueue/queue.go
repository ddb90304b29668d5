// Package fairqueue divides what is scarce between those who want it, such as new keys, connections, or places at a mail vendor. It does not
// know what it divides. Two things have rules of their own: queries to other people's name servers (internal/dnsprobe/turns.go), and how many
// changes an hour a tenant makes (internal/apiserver/request/limits.go).
//
//   - Queue: a few do something at a time, and the others wait. Flows take turns.
//   - Room: there is so much of something. No flow gets more than is left for others.
//   - Recent: who had more than a share lately comes after the others.
//   - Leaves: all places are taken, and somebody else comes. Somebody of the largest flow makes room.
package fairqueue

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"
)

// Flow is for whom something is. Accounts are free, so somebody may have hundreds. Registered domains cost money. So each share is for
// something that somebody pays for, and all accounts behind it divide the share.
type Flow struct {
	// Share is a registered domain, a contract, or a network. All who have nothing like that have the same.
	Bucket string
	// Account is one of those with this share; empty: there is only one.
	Account string
}

// Queue lets a few do something at a time, such as make a key. Flows take turns: if an account asks for a thousand keys at once, another
// one waits for one of them, not for all. Emergencies go first, unless their flow had many lately. Safe for concurrent use.
type Queue struct {
	mu          sync.Mutex  // guards what follows
	free        int         // places that nobody has; 0 while somebody waits
	waiters     []*waiter   // in the order in which they came
	numGranted  uint64      // counts the turns
	urgentUsage RecentUsage // emergencies that went first
}

// turn is one who waits.
type waiter struct {
	flow   Flow
	urgent bool
	ready  chan struct{} // closed when it has a place
	// share and account are the numbers of the last turns that these had while the turn waited; at first, that of the last turn of all.
	bucketTurn, accountTurn uint64
}

// New has as many places as do something at a time.
func New(slots int) *Queue { return &Queue{free: slots, urgentUsage: RecentUsage{}} }

// Take waits for a place until ctx is done. After use, give the place back with Give.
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
		q.Release() // it came at the same moment
	}
	return fmt.Errorf("waiting for a turn behind others: %w", ctx.Err())
}

// join takes a place, or begins to wait for one.
func (q *Queue) enqueue(flow Flow, urgent bool) *waiter {
	q.mu.Lock()
	defer q.mu.Unlock()
	if now := time.Now(); urgent {
		urgent = !q.urgentUsage.OverQuota(flow.Bucket, now)
		q.urgentUsage.Record(flow.Bucket, now)
	}
	if q.free > 0 {
		q.free--
		return nil
	}
	w := &waiter{flow: flow, urgent: urgent, ready: make(chan struct{}), bucketTurn: q.numGranted, accountTurn: q.numGranted}
	q.waiters = append(q.waiters, w)
	return w
}

// leave waits no more; false where the place has come already.
func (q *Queue) removeWaiter(w *waiter) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	i := slices.Index(q.waiters, w)
	if i >= 0 {
		q.waiters = slices.Delete(q.waiters, i, i+1)
	}
	return i >= 0
}

// Give gives a place back, to the next who waits.
func (q *Queue) Release() {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.waiters) == 0 {
		q.free++
		return
	}
	next := slices.MinFunc(q.waiters, (*waiter).compare) // the first of those that are equal
	q.waiters = slices.DeleteFunc(q.waiters, func(w *waiter) bool { return w == next })
	q.numGranted++
	for _, w := range q.waiters {
		if w.flow.Bucket == next.flow.Bucket {
			w.bucketTurn = q.numGranted
		}
		if w.flow == next.flow {
			w.accountTurn = q.numGranted
		}
	}
	close(next.ready)
}

// compare is less than 0 if a turn comes before another one: emergencies, then the share that has waited longest, and of it the account.
func (w *waiter) compare(other *waiter) int {
	if w.urgent != other.urgent {
		if w.urgent {
			return -1
		}
		return 1
	}
	return cmp.Or(cmp.Compare(w.bucketTurn, other.bucketTurn), cmp.Compare(w.accountTurn, other.accountTurn))
}

// OthersWait says whether anybody else than an account waits.
func (q *Queue) HasOtherWaiters(flow Flow) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return slices.ContainsFunc(q.waiters, func(w *waiter) bool { return w.flow != flow })
}
