package fairqueue

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
)

// startWaiters adds one waiter to q for each name, in order. The returned function releases a slot
// and returns the names in the order in which they were served. A name is a bucket,
// followed by "!" if the request is urgent.
func startWaiters(t *testing.T, q *Queue, names ...string) func() string {
	t.Helper()
	order := make(chan string, len(names))
	for _, name := range names {
		go func() {
			if q.Acquire(t.Context(), strings.TrimSuffix(name, "!"), strings.HasSuffix(name, "!")) == nil {
				order <- name
				q.Release()
			}
		}()
		synctest.Wait() // until the goroutine is blocked in Acquire
	}
	return func() string {
		q.Release()
		synctest.Wait()
		close(order)
		var served []string
		for name := range order {
			served = append(served, name)
		}
		return strings.Join(served, " ")
	}
}

func TestQueueServesBucketsRoundRobin(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := New(1)
		if err := q.Acquire(t.Context(), "first", false); err != nil {
			t.Fatal(err)
		}
		run := startWaiters(t, q, "a", "a", "a", "a", "b", "a", "b", "c")
		if got := run(); got != "a b c a b a a a" {
			t.Errorf("service order = %q, want %q", got, "a b c a b a a a")
		}
		if q.freeSlots != 1 || len(q.waiters) != 0 {
			t.Errorf("queue = %+v, want 1 free slot and no waiters", q)
		}
	})
}

func TestUrgentRequestsGoFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := New(1)
		if err := q.Acquire(t.Context(), "first", false); err != nil {
			t.Fatal(err)
		}
		if got := startWaiters(t, q, "a", "a", "b", "a!", "c!")(); got != "a! c! b a a" {
			t.Errorf("service order = %q, want %q", got, "a! c! b a a")
		}
	})
}

func TestCanceledWaiterHoldsNoSlot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := New(2)
		for range 2 {
			if err := q.Acquire(t.Context(), "first", false); err != nil {
				t.Fatal(err)
			}
		}
		ctx, cancel := context.WithCancel(t.Context())
		errs := make(chan error, 4)
		for i, name := range []string{"a", "a", "b", "c"} {
			go func() { errs <- q.Acquire(ctx, name, i == 3) }()
		}
		synctest.Wait()
		run := startWaiters(t, q, "a")
		cancel()
		for range 4 {
			if err := <-errs; !errors.Is(err, context.Canceled) {
				t.Errorf("Acquire() = %v, want context.Canceled", err)
			}
		}
		if got := run(); got != "a" {
			t.Errorf("service order = %q, want %q", got, "a")
		}
		q.Release()
		if q.freeSlots != 2 || len(q.waiters) != 0 {
			t.Errorf("queue = %+v, want 2 free slots and no waiters", q)
		}
	})
}

// A slot that is granted just as its waiter is canceled must be passed on.
func TestConcurrentCancellationLeaksNoSlots(t *testing.T) {
	const slots, waiters = 3, 200
	q := New(slots)
	done := make(chan struct{}, waiters)
	for i := range waiters {
		go func() {
			defer func() { done <- struct{}{} }()
			ctx, cancel := context.WithCancel(t.Context())
			if i%2 == 0 {
				go cancel()
			}
			defer cancel()
			if q.Acquire(ctx, fmt.Sprint("share", i%5), i%7 == 0) == nil {
				q.Release()
			}
		}()
	}
	for range waiters {
		<-done
	}
	if q.freeSlots != slots || len(q.waiters) != 0 {
		t.Errorf("%d slots are free, want %d and no waiters; queue = %+v", q.freeSlots, slots, q)
	}
}
