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
	mu      sync.Mutex  // guards what follows
	free    int         // places that nobody has; 0 while somebody waits
	waiting []*turn     // in the order in which they came
	given   uint64      // counts the turns
	urgent  RecentUsage // emergencies that went first
}

// turn is one who waits.
type turn struct {
	flow   Flow
	urgent bool
	come   chan struct{} // closed when it has a place
	// share and account are the numbers of the last turns that these had while the turn waited; at first, that of the last turn of all.
	share, account uint64
}

// New has as many places as do something at a time.
func New(places int) *Queue { return &Queue{free: places, urgent: RecentUsage{}} }

// Take waits for a place until ctx is done. After use, give the place back with Give.
func (t *Queue) Acquire(ctx context.Context, of Flow, urgent bool) error {
	own := t.join(of, urgent)
	if own == nil {
		return nil
	}
	select {
	case <-own.come:
		return nil
	case <-ctx.Done():
	}
	if !t.leave(own) {
		t.Release() // it came at the same moment
	}
	return fmt.Errorf("waiting for a turn behind others: %w", ctx.Err())
}

// join takes a place, or begins to wait for one.
func (t *Queue) join(of Flow, urgent bool) *turn {
	t.mu.Lock()
	defer t.mu.Unlock()
	if now := time.Now(); urgent {
		urgent = !t.urgent.OverQuota(of.Bucket, now)
		t.urgent.Record(of.Bucket, now)
	}
	if t.free > 0 {
		t.free--
		return nil
	}
	own := &turn{flow: of, urgent: urgent, come: make(chan struct{}), share: t.given, account: t.given}
	t.waiting = append(t.waiting, own)
	return own
}

// leave waits no more; false where the place has come already.
func (t *Queue) leave(own *turn) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	at := slices.Index(t.waiting, own)
	if at >= 0 {
		t.waiting = slices.Delete(t.waiting, at, at+1)
	}
	return at >= 0
}

// Give gives a place back, to the next who waits.
func (t *Queue) Release() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.waiting) == 0 {
		t.free++
		return
	}
	next := slices.MinFunc(t.waiting, (*turn).compare) // the first of those that are equal
	t.waiting = slices.DeleteFunc(t.waiting, func(w *turn) bool { return w == next })
	t.given++
	for _, w := range t.waiting {
		if w.flow.Bucket == next.flow.Bucket {
			w.share = t.given
		}
		if w.flow == next.flow {
			w.account = t.given
		}
	}
	close(next.come)
}

// compare is less than 0 if a turn comes before another one: emergencies, then the share that has waited longest, and of it the account.
func (w *turn) compare(o *turn) int {
	if w.urgent != o.urgent {
		if w.urgent {
			return -1
		}
		return 1
	}
	return cmp.Or(cmp.Compare(w.share, o.share), cmp.Compare(w.account, o.account))
}

// OthersWait says whether anybody else than an account waits.
func (t *Queue) HasOtherWaiters(than Flow) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.ContainsFunc(t.waiting, func(w *turn) bool { return w.flow != than })
}
