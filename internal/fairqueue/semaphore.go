package fairqueue

import (
	"iter"
	"sync"
)

// A Semaphore is a non-blocking weighted semaphore that divides a limited quantity, such as memory,
// among buckets, the parties that compete for it, such as customers. The first half is first come,
// first served. Beyond that, a bucket may hold at most an eighth of what is still free. Nothing is
// denied while there is plenty, and after twenty greedy buckets there is still capacity for the
// next one. A Semaphore is safe for concurrent use.
type Semaphore struct {
	limit int64

	mu           sync.Mutex // guards the fields below
	used         int64
	heldByBucket map[string]int64 // amount held by each bucket
}

// fairShareDivisor applies once half of a [Semaphore] is in use: a bucket may then hold at most the
// free capacity divided by fairShareDivisor.
const fairShareDivisor = 8

// NewSemaphore returns a Semaphore with the given capacity.
func NewSemaphore(limit int64) *Semaphore {
	return &Semaphore{limit: limit, heldByBucket: map[string]int64{}}
}

// Limit returns the total capacity of the semaphore.
func (s *Semaphore) Limit() int64 { return s.limit }

// TryAcquire acquires n units for bucket without blocking, and reports whether it succeeded.
func (s *Semaphore) TryAcquire(bucket string, n int64) bool {
	return s.TryAcquireLeavingReserve(0, bucket, n)
}

// TryAcquireLeavingReserve is like [Semaphore.TryAcquire], but treats the capacity as smaller by
// reserve units, which stay available to other callers.
func (s *Semaphore) TryAcquireLeavingReserve(reserve int64, bucket string, n int64) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.fits(reserve, bucket, n) {
		return false
	}
	s.add(bucket, n)
	return true
}

// fits reports whether bucket may acquire n more units.
func (s *Semaphore) fits(reserve int64, bucket string, n int64) bool {
	limit, held := s.limit-reserve, s.heldByBucket[bucket]
	free := limit - s.used
	switch {
	case n == 0:
		return true
	case n > free:
		return false
	case held == 0: // a bucket's first request may take all that is free
		return true
	case s.used+n <= limit/2: // the first half is first come, first served
		return true
	}
	return fairShareDivisor*(held+n) <= free
}

// Release returns n units that bucket has acquired.
func (s *Semaphore) Release(bucket string, n int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.add(bucket, -n)
}

func (s *Semaphore) add(bucket string, n int64) {
	s.used += n
	s.heldByBucket[bucket] += n
	if s.heldByBucket[bucket] == 0 {
		delete(s.heldByBucket, bucket)
	}
}

// Available returns the number of units that are not held.
func (s *Semaphore) Available() int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.limit - s.used
}

// ChooseEvictionVictim returns the item to evict to make room for a new one: among the items of the
// buckets (owners) that have the most items, the one that has been idle longest. The describe
// function returns an item's bucket and the time since which it has been idle. ChooseEvictionVictim
// returns the zero value if there are no items.
func ChooseEvictionVictim[T any](items iter.Seq[T], describe func(T) (bucket string, idleSince int64)) (victim T) {
	count := map[string]int{}
	maxCount := 0
	oldest := int64(0)
	for item := range items {
		bucket, _ := describe(item)
		count[bucket]++
		maxCount = max(maxCount, count[bucket])
	}
	found := false
	for item := range items {
		if bucket, idleSince := describe(item); count[bucket] == maxCount && (!found || idleSince < oldest) {
			victim = item
			oldest = idleSince
			found = true
		}
	}
	return victim
}
