package main

import (
	"container/heap"
	"context"
	"sync"
	"time"
)

// A checkQueue holds the upcoming checks of watched domains, ordered by time.
type checkQueue struct {
	mu            sync.Mutex // guards checks and nextIdleCheck
	checks        checkHeap
	wake          chan struct{}
	nextIdleCheck map[*watchedDomain]time.Time
}

type scheduledCheck struct {
	dueAt            time.Time
	domain           *watchedDomain
	transitionKind   string
	beforeTransition bool
}

type checkHeap []scheduledCheck

func (h checkHeap) Len() int           { return len(h) }
func (h checkHeap) Less(i, j int) bool { return h[i].dueAt.Before(h[j].dueAt) }
func (h checkHeap) Swap(i, j int)      { h[i], h[j] = h[j], h[i] }
func (h *checkHeap) Push(x any)        { *h = append(*h, x.(scheduledCheck)) }
func (h *checkHeap) Pop() any {
	old := *h
	x := old[len(old)-1]
	*h = old[:len(old)-1]
	return x
}

func newCheckQueue() *checkQueue {
	return &checkQueue{wake: make(chan struct{}, 1), nextIdleCheck: map[*watchedDomain]time.Time{}}
}

// add schedules a check. It ignores an idle check (transitionNone) if the domain already has one
// pending.
func (q *checkQueue) add(at time.Time, wd *watchedDomain, kind string, before bool) {
	q.mu.Lock()
	if kind == transitionNone {
		if planned, ok := q.nextIdleCheck[wd]; ok && planned.After(time.Now()) {
			q.mu.Unlock()
			return
		}
		q.nextIdleCheck[wd] = at
	}
	heap.Push(&q.checks, scheduledCheck{at, wd, kind, before})
	q.mu.Unlock()
	select {
	case q.wake <- struct{}{}:
	default:
	}
}

// waitNextDue waits until a check is due and returns it. It reports false if ctx is done.
func (q *checkQueue) waitNextDue(ctx context.Context) (check scheduledCheck, ok bool) {
	for ctx.Err() == nil {
		q.mu.Lock()
		wait := time.Second
		if len(q.checks) > 0 {
			wait = time.Until(q.checks[0].dueAt)
			if wait <= 0 {
				check = heap.Pop(&q.checks).(scheduledCheck)
				q.mu.Unlock()
				return check, true
			}
		}
		q.mu.Unlock()
		select {
		case <-q.wake:
		case <-time.After(min(wait, time.Second)):
		case <-ctx.Done():
		}
	}
	return check, false
}
