package disk

import (
	"sync"
	"time"
)

// hang notes how long an operation has been waiting for the disk: one at a time is
// under way.
type stallTimer struct {
	mu    sync.Mutex
	since time.Time // zero: none
}

func (t *stallTimer) begin() { t.set(time.Now()) }
func (t *stallTimer) end()   { t.set(time.Time{}) }

func (t *stallTimer) set(since time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.since = since
}

// longer says whether one has been under way longer than limit.
func (t *stallTimer) exceeds(limit time.Duration) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return !t.since.IsZero() && time.Since(t.since) > limit
}
