package transfer

import (
	"sync"
	"time"
)

const (
	// recordTime is the time that all transfers together take for one record, so that they use only a fraction of a
	// processor: queries are answered meanwhile. A zone of 700,000 records takes half a minute.
	recordTime = 40 * time.Microsecond
	// paceBurst is how far a transfer may be ahead of that. Changes are sent without a pause.
	paceBurst = 100 * time.Millisecond
)

// pace slows transfers down, all of them together.
type pace struct {
	record time.Duration // recordTime; benchmarks set none

	mu   sync.Mutex // guards next
	next time.Time  // when all records that were sent would have been sent at this pace
}

// wait counts records, and waits if there were too many.
func (p *pace) wait(records int) {
	p.mu.Lock()
	now := time.Now()
	if p.next.Before(now) {
		p.next = now
	}
	p.next = p.next.Add(time.Duration(records) * p.record)
	ahead := p.next.Sub(now) - paceBurst
	p.mu.Unlock()
	if ahead > 0 {
		time.Sleep(ahead)
	}
}
