package cluster

import (
	"sync/atomic"
	"time"

	"authd/zone"
)

// numDurationBounds is the number of a histogram's bounds, which double from 1 ms to about 8 s.
const numDurationBounds = 14

// A durationHistogram counts durations. It is safe for concurrent use.
type durationHistogram struct {
	counts [numDurationBounds + 1]atomic.Uint64
	sum    atomic.Int64
}

func (h *durationHistogram) observe(d time.Duration) {
	i := 0
	for i < numDurationBounds && d > time.Millisecond<<i {
		i++
	}
	h.counts[i].Add(1)
	h.sum.Add(int64(d))
}

func (h *durationHistogram) snapshot() zone.DurationHistogram {
	out := zone.DurationHistogram{Sum: time.Duration(h.sum.Load())}
	for i := range h.counts {
		out.Counts = append(out.Counts, h.counts[i].Load())
		if i < numDurationBounds {
			out.Bounds = append(out.Bounds, time.Millisecond<<i)
		}
	}
	return out
}
