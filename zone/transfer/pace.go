package transfer

import (
	"sync"
	"time"
)

const (
	// recordTime is the time that all transfers together take for one record, so that they use only a fraction of a
	// processor: queries are answered meanwhile. A zone of 700,000 records takes half a minute.
	recordInterval = 40 * time.Microsecond
	// paceBurst is how far a transfer may be ahead of that. Changes are sent without a pause.
	throttleBurst = 100 * time.Millisecond
)

// pace slows transfers down, all of them together.
type throttle struct {
	interval time.Duration // recordTime; benchmarks set none

	mu   sync.Mutex // guards next
	next time.Time  // when all records that were sent would have been sent at this pace
}

// wait counts records, and waits if there were too many.
func (t *throttle) wait(records int) {
	t.mu.Lock()
	now := time.Now()
	if t.next.Before(now) {
		t.next = now
	}
	t.next = t.next.Add(time.Duration(records) * t.interval)
	ahead := t.next.Sub(now) - throttleBurst
	t.mu.Unlock()
	if ahead > 0 {
		time.Sleep(ahead)
	}
}
