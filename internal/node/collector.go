package node

import (
	"context"
	"runtime/debug"
	"runtime/metrics"
	"time"
)

// How far the heap may grow past what lives before it is collected. Nearly all that a
// node holds is state without pointers, which costs memory more than a collection: room
// of a fixed size serves most fleets. Of a million domains a collection takes 1.4 s of
// processors all the same (bench/RESULTS.md, "The write path"), and has to come seldom.
const (
	heapHeadroom        = 128 << 20 // bytes
	startupHeapHeadroom = 1 << 30   // bytes, until DNS is answered: a start is to be quick
	minGCPercent        = 12        // percent: what a million domains can do with in 3.5 GiB while they change
	maxGCPercent        = 400       // percent: a small node's changes are mostly garbage at once
	defaultGCPercent    = 100       // percent: the runtime's own, until the first measurement
	// A start reads a gigabyte in two seconds: what is garbage by then would keep the
	// pages it shares with what lives.
	gcTuneInterval = time.Second
)

// growth is the percentage that leaves room beyond what lives.
func gcPercentFor(headroom, liveBytes uint64) int {
	return int(min(maxGCPercent, max(minGCPercent, headroom*100/max(liveBytes, 1))))
}

// worth says whether another percentage is worth stopping the world for.
func isSignificantChange(current, next int) bool { return 5*max(current-next, next-current) > current }

// tendCollector fits the collector to what lives, until ctx is done.
func tuneGC(ctx context.Context, isStarting func() bool) {
	sample := []metrics.Sample{{Name: "/gc/heap/live:bytes"}}
	tick := time.NewTicker(gcTuneInterval)
	defer tick.Stop()
	for current := defaultGCPercent; ; {
		headroom := uint64(heapHeadroom)
		if isStarting() {
			headroom = startupHeapHeadroom
		}
		metrics.Read(sample)
		if sample[0].Value.Kind() == metrics.KindUint64 {
			if next := gcPercentFor(headroom, sample[0].Value.Uint64()); isSignificantChange(current, next) {
				debug.SetGCPercent(next)
				current = next
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}
