package fairqueue

import (
	"iter"
	"sync"
)

// Room is a bounded amount of something, such as memory or places at a mail vendor. Half of it is for whoever comes. Of the rest, each share
// gets an eighth of what is left at that moment. So behind a flood of twenty shares there is still room for the next one, and while there
// is plenty, nobody is refused anything. Safe for concurrent use.
type Semaphore struct {
	limit int64

	mu       sync.Mutex // guards what follows
	used     int64
	byBucket map[string]int64 // by share
}

// part is how many times as much as a share has must be left, if half of the room is taken.
const fairShareDivisor = 8

// NewRoom has room for so much.
func NewSemaphore(limit int64) *Semaphore {
	return &Semaphore{limit: limit, byBucket: map[string]int64{}}
}

// Limit is how much there is of it.
func (s *Semaphore) Limit() int64 { return s.limit }

// Take takes n for a share, if there is room for it.
func (s *Semaphore) TryAcquire(bucket string, n int64) bool {
	return s.TryAcquireReserving(0, bucket, n)
}

// TakeBut is Take that leaves something for others alone.
func (s *Semaphore) TryAcquireReserving(reserve int64, bucket string, n int64) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.fits(reserve, bucket, n) {
		return false
	}
	s.add(bucket, n)
	return true
}

// Fits says what Take would say, and takes nothing.
func (s *Semaphore) CanAcquire(bucket string, n int64) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.fits(0, bucket, n)
}

// fits lets each share begin, whatever the others have.
func (s *Semaphore) fits(reserve int64, bucket string, n int64) bool {
	limit, held := s.limit-reserve, s.byBucket[bucket]
	free := limit - s.used
	return n == 0 || n <= free && (held == 0 || s.used+n <= limit/2 || fairShareDivisor*(held+n) <= free)
}

// Has notes what a share has already, whether or not there is room.
func (s *Semaphore) ForceAcquire(bucket string, n int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.add(bucket, n)
}

// Give gives n back.
func (s *Semaphore) Release(bucket string, n int64) { s.ForceAcquire(bucket, -n) }

func (s *Semaphore) add(bucket string, n int64) {
	s.used += n
	if s.byBucket[bucket] += n; s.byBucket[bucket] == 0 {
		delete(s.byBucket, bucket)
	}
}

// Of is how much a share has.
func (s *Semaphore) HeldBy(bucket string) int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.byBucket[bucket]
}

// Free is how much nobody has.
func (s *Semaphore) Available() int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.limit - s.used
}

// Leaves says who makes room for a newcomer where all places are taken: one of the share that has most of them. Of these, it is the one that
// has been idle longest. about gives the share of one, and since when it is idle. The result is the zero value if there is nobody.
func ChooseVictim[T any](items iter.Seq[T], describe func(T) (bucket string, idleSince int64)) (victim T) {
	count, maxCount, oldest := map[string]int{}, 0, int64(0)
	for item := range items {
		bucket, _ := describe(item)
		count[bucket]++
		maxCount = max(maxCount, count[bucket])
	}
	found := false
	for item := range items {
		if bucket, idleSince := describe(item); count[bucket] == maxCount && (!found || idleSince < oldest) {
			victim, oldest, found = item, idleSince, true
		}
	}
	return victim
}
