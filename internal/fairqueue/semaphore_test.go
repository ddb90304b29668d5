package fairqueue

import (
	"fmt"
	"slices"
	"testing"
)

func TestSemaphoreKeepsCapacityForNewBuckets(t *testing.T) {
	const limit = 1000
	sem := NewSemaphore(limit)
	fill := func(bucket string) (n int) {
		for sem.TryAcquire(bucket, 1) {
			n++
		}
		return n
	}
	if n := fill("greedy"); n != limit/2 {
		t.Errorf("a single bucket acquired %d units, want half of %d", n, limit)
	}
	for i := range 20 {
		fill(fmt.Sprint("greedy ", i))
	}
	if n := fill("customer"); n < 3 {
		t.Errorf("after 21 greedy buckets, a new one acquired %d units, want at least 3", n)
	}
	for bucket := range sem.heldByBucket {
		sem.Release(bucket, sem.heldByBucket[bucket])
	}
	if sem.Available() != limit || len(sem.heldByBucket) != 0 {
		t.Errorf("semaphore = %+v after releasing everything, want it empty", sem)
	}
	if sem.TryAcquire("a", limit+1) || sem.TryAcquireLeavingReserve(1, "a", limit) ||
		!sem.TryAcquire("a", limit) || sem.TryAcquire("b", 1) || !sem.TryAcquire("b", 0) {
		t.Error("want requests to succeed up to the limit minus the reserve, and to fail beyond it")
	}
}

func TestVictimComesFromLargestBucket(t *testing.T) {
	type item struct {
		bucket    string
		idleSince int64
	}
	describe := func(it item) (string, int64) { return it.bucket, it.idleSince }
	for want, items := range map[item][]item{
		{}:       nil,
		{"a", 1}: {{"b", 2}, {"a", 1}},
		{"b", 3}: {{"a", 1}, {"b", 4}, {"b", 3}, {"c", 2}},
		{"c", 5}: {{"a", 1}, {"c", 7}, {"b", 3}, {"c", 5}, {"c", 6}, {"b", 2}},
	} {
		if got := ChooseEvictionVictim(slices.Values(items), describe); got != want {
			t.Errorf("ChooseEvictionVictim() = %v, want %v", got, want)
		}
	}
}
