package transfer

import (
	"sync"
	"time"
)

const (
	// throttleTimePerRecord is the time allotted to each record, over all transfers together. It
	// limits transfers to a fraction of one CPU and leaves the rest for queries. A zone of 700,000
	// records takes half a minute.
	throttleTimePerRecord = 40 * time.Microsecond
	// throttleBurst is how far transfers may run ahead of that rate, so that incremental transfers
	// are not delayed.
	throttleBurst = 100 * time.Millisecond
)

// A throttle limits the combined rate of all zone transfers.
type throttle struct {
	timePerRecord time.Duration // per record; throttleTimePerRecord, or 0 in benchmarks

	mu         sync.Mutex // guards nextSendAt
	nextSendAt time.Time  // when the records sent so far would be complete at the allowed rate
}

// wait accounts for the given number of records, and sleeps if they exceed the allowed rate.
func (t *throttle) wait(records int) {
	t.mu.Lock()
	now := time.Now()
	if t.nextSendAt.Before(now) {
		t.nextSendAt = now
	}
	t.nextSendAt = t.nextSendAt.Add(time.Duration(records) * t.timePerRecord)
	ahead := t.nextSendAt.Sub(now) - throttleBurst
	t.mu.Unlock()
	time.Sleep(ahead)
}
