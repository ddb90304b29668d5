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

	mu   sync.Mutex // guards what follows
	used int64
	by   map[string]int64 // by share
}

// part is how many times as much as a share has must be left, if half of the room is taken.
const part = 8

// NewRoom has room for so much.
func NewSemaphore(limit int64) *Semaphore { return &Semaphore{limit: limit, by: map[string]int64{}} }

// Limit is how much there is of it.
func (r *Semaphore) Limit() int64 { return r.limit }

// Take takes n for a share, if there is room for it.
func (r *Semaphore) TryAcquire(share string, n int64) bool { return r.TryAcquireReserving(0, share, n) }

// TakeBut is Take that leaves something for others alone.
func (r *Semaphore) TryAcquireReserving(kept int64, share string, n int64) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.fits(kept, share, n) {
		return false
	}
	r.add(share, n)
	return true
}

// Fits says what Take would say, and takes nothing.
func (r *Semaphore) CanAcquire(share string, n int64) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.fits(0, share, n)
}

// fits lets each share begin, whatever the others have.
func (r *Semaphore) fits(kept int64, share string, n int64) bool {
	limit, had := r.limit-kept, r.by[share]
	left := limit - r.used
	return n == 0 || n <= left && (had == 0 || r.used+n <= limit/2 || part*(had+n) <= left)
}

// Has notes what a share has already, whether or not there is room.
func (r *Semaphore) ForceAcquire(share string, n int64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.add(share, n)
}

// Give gives n back.
func (r *Semaphore) Release(share string, n int64) { r.ForceAcquire(share, -n) }

func (r *Semaphore) add(share string, n int64) {
	r.used += n
	if r.by[share] += n; r.by[share] == 0 {
		delete(r.by, share)
	}
}

// Of is how much a share has.
func (r *Semaphore) HeldBy(share string) int64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.by[share]
}

// Free is how much nobody has.
func (r *Semaphore) Available() int64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.limit - r.used
}

// Leaves says who makes room for a newcomer where all places are taken: one of the share that has most of them. Of these, it is the one that
// has been idle longest. about gives the share of one, and since when it is idle. The result is the zero value if there is nobody.
func ChooseVictim[T any](all iter.Seq[T], about func(T) (share string, since int64)) (who T) {
	count, most, longest := map[string]int{}, 0, int64(0)
	for one := range all {
		share, _ := about(one)
		count[share]++
		most = max(most, count[share])
	}
	found := false
	for one := range all {
		if share, since := about(one); count[share] == most && (!found || since < longest) {
			who, longest, found = one, since, true
		}
	}
	return who
}
