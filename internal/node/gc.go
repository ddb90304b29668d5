package node

import (
	"context"
	"runtime/debug"
	"runtime/metrics"
	"time"
)

// These constants control how far the heap may grow beyond the live data before a collection.
// Nearly all of a node's heap is pointer-free state, for which memory costs more than collections
// do, so a fixed headroom suits most clusters. With a million domains a collection still takes 1.4
// s of CPU time (bench/RESULTS.md, "The write path") and must be rare.
const (
	heapHeadroom        = 128 << 20 // bytes
	startupHeapHeadroom = 1 << 30   // bytes; speeds up the start, until DNS is served
	minGCPercent        = 12        // fits a million changing domains in 3.5 GiB
	maxGCPercent        = 400       // a small node's allocations are mostly short-lived
	defaultGCPercent    = 100       // the runtime's default, used until the first sample
	// gcTuneInterval is short because a starting node reads a gigabyte in two seconds. Uncollected
	// garbage would pin the pages that it shares with live data.
	gcTuneInterval = time.Second
)

// gcPercentFor returns the GC percentage that lets a heap of liveBytes grow by headroom.
func gcPercentFor(headroom, liveBytes uint64) int {
	return int(min(maxGCPercent, max(minGCPercent, headroom*100/max(liveBytes, 1))))
}

// isSignificantGCPercentChange reports whether next differs from current by more than 20%. Setting
// the GC percentage stops the world, so smaller changes are skipped.
func isSignificantGCPercentChange(current, next int) bool {
	return 5*max(current-next, next-current) > current
}

// tuneGC adjusts the GC percentage to the size of the live heap until ctx is done.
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
			if next := gcPercentFor(headroom, sample[0].Value.Uint64()); isSignificantGCPercentChange(current, next) {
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
