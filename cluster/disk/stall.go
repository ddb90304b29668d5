package disk

import (
	"sync"
	"time"
)

// A stallTimer measures how long a disk operation has been in progress. It tracks one operation at
// a time.
type stallTimer struct {
	mu        sync.Mutex
	startedAt time.Time // zero if no operation is in progress
}

func (t *stallTimer) begin() { t.set(time.Now()) }
func (t *stallTimer) end()   { t.set(time.Time{}) }

func (t *stallTimer) set(since time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.startedAt = since
}

// exceeds reports whether an operation has been in progress for longer than limit.
func (t *stallTimer) exceeds(limit time.Duration) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return !t.startedAt.IsZero() && time.Since(t.startedAt) > limit
}
