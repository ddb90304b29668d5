package transfer

import (
	"sync"
	"time"
)

const (
	// recordInterval is the time allotted to each record, over all transfers together. It limits
	// transfers to a fraction of one CPU and leaves the rest for queries. A zone of 700,000 records
	// takes half a minute.
	recordInterval = 40 * time.Microsecond
	// throttleBurst is how far transfers may run ahead of that rate, so that incremental transfers
	// are not delayed.
	throttleBurst = 100 * time.Millisecond
)

// A throttle limits the combined rate of all zone transfers.
type throttle struct {
	interval time.Duration // per record; recordInterval, or 0 in benchmarks

	mu   sync.Mutex // guards next
	next time.Time  // when the records sent so far would be complete at the allowed rate
}

// wait accounts for the given number of records, and sleeps if they exceed the allowed rate.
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
