package fairqueue

import (
	"fmt"
	"slices"
	"testing"
)

func TestThereIsRoomBehindAnyFlood(t *testing.T) {
	const limit = 1000
	r := NewSemaphore(limit)
	fill := func(share string) (n int) {
		for r.TryAcquire(share, 1) {
			n++
		}
		return n
	}
	if n := fill("greedy"); n != limit/2 {
		t.Errorf("alone it took %d of %d", n, limit)
	}
	for i := range 20 {
		fill(fmt.Sprint("greedy ", i))
	}
	if n := fill("customer"); n < 3 {
		t.Errorf("behind 21 others, there is room for %d", n)
	}
	for share := range r.by {
		r.Release(share, r.HeldBy(share))
	}
	if r.Available() != limit || len(r.by) != 0 {
		t.Errorf("left behind: %+v", r)
	}
	if r.TryAcquire("a", limit+1) || r.TryAcquireReserving(1, "a", limit) || !r.CanAcquire("a", limit) || !r.TryAcquire("a", limit) || r.TryAcquire("b", 1) || !r.TryAcquire("b", 0) {
		t.Error("what fits and what does not")
	}
	r.Release("a", limit)
	r.ForceAcquire("a", limit+5) // it was there before, such as domains at a vendor
	if r.Available() != -5 || r.TryAcquire("b", 1) {
		t.Errorf("%+v", r)
	}
}

func TestTheLargestShareMakesRoom(t *testing.T) {
	type guest struct {
		share string
		since int64
	}
	about := func(g guest) (string, int64) { return g.share, g.since }
	for want, all := range map[guest][]guest{
		{}:       nil,
		{"a", 1}: {{"b", 2}, {"a", 1}},
		{"b", 3}: {{"a", 1}, {"b", 4}, {"b", 3}, {"c", 2}},
		{"c", 5}: {{"a", 1}, {"c", 7}, {"b", 3}, {"c", 5}, {"c", 6}, {"b", 2}},
	} {
		if got := ChooseVictim(slices.Values(all), about); got != want {
			t.Errorf("%v leaves, and not %v", got, want)
		}
	}
}
