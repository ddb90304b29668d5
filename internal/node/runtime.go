package node

import (
	"context"
	"fmt"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"time"

	"authd/internal/cmdenv"
	"authd/internal/node/buildinfo"
)

// These constants control how far the heap may grow beyond the live data before a collection.
// Nearly all of a node's heap is pointer-free state, for which memory costs more than collections
// do, so a fixed headroom suits most clusters. With a million domains a collection still takes 1.4
// s of CPU time and must be rare.
const (
	heapHeadroom     = 128 << 20 // bytes
	minGCPercent     = 12        // fits a million changing domains in 3.5 GiB
	maxGCPercent     = 400       // a small node's allocations are mostly short-lived
	defaultGCPercent = 100       // the runtime's default, used until the first sample
	backupGCPercent  = 30        // for commands that hold a whole backup, where tuneGC does not run
	gcTuneInterval   = time.Second
)

// These constants apply until DNS is served. Loading produces nearly as much garbage as live data,
// so the peak of memory depends on the headroom, by which the heap may grow between two
// collections. The headroom is small unless the heap is so large that frequent collections would
// delay the first answer by seconds.
const (
	startupHeapHeadroom      = 32 << 20  // bytes
	largeHeapSize            = 512 << 20 // bytes
	largeStartupHeapHeadroom = 1 << 30   // bytes
	// startupGCTuneInterval is short because a starting node reads a gigabyte in two seconds.
	startupGCTuneInterval = 20 * time.Millisecond
)

// These constants control when an idle node returns unused heap memory to the operating system. The
// Go runtime would keep that memory indefinitely, although the node needs it only to apply changes:
// DNS answers allocate nothing.
const (
	maxIdleAllocBytes = 512 << 10 // per gcTuneInterval
	minIdleIntervals  = 5
	// A release costs a collection, so the garbage must reach both of these limits.
	minReleaseBytes   = 8 << 20
	minReleasePercent = 4 // of the live heap
)

// headroomFor returns the number of bytes by which a heap of liveBytes may grow.
func headroomFor(liveBytes uint64, isStarting bool) uint64 {
	switch {
	case !isStarting:
		return heapHeadroom
	case liveBytes < largeHeapSize:
		return startupHeapHeadroom
	}
	return largeStartupHeapHeadroom
}

// gcPercentFor returns the GC percentage that lets a heap of liveBytes grow by headroom.
func gcPercentFor(headroom, liveBytes uint64) int {
	return int(min(maxGCPercent, max(minGCPercent, headroom*100/max(liveBytes, 1))))
}

// isSignificantGCPercentChange reports whether next differs from current by more than 20%. Setting
// the GC percentage stops the world, so smaller changes are skipped.
func isSignificantGCPercentChange(current, next int) bool {
	return 5*max(current-next, next-current) > current
}

// A releasePolicy decides when to return unused memory to the operating system.
type releasePolicy struct {
	allocatedAtSample  uint64
	allocatedAtRelease uint64
	idleIntervals      int
}

// observe records the total of all allocations. The caller calls it once per gcTuneInterval.
func (p *releasePolicy) observe(allocatedBytes uint64) {
	p.idleIntervals++
	if allocatedBytes-p.allocatedAtSample > maxIdleAllocBytes {
		p.idleIntervals = 0
	}
	p.allocatedAtSample = allocatedBytes
}

// isDue reports whether the process is idle and has enough garbage to make it worth returning
// memory to the operating system.
func (p *releasePolicy) isDue(liveBytes uint64) bool {
	garbage := p.allocatedAtSample - p.allocatedAtRelease
	return p.idleIntervals >= minIdleIntervals && garbage >= max(minReleaseBytes, liveBytes*minReleasePercent/100)
}

func (p *releasePolicy) recordRelease() { p.allocatedAtRelease = p.allocatedAtSample }

// tuneGC adjusts the GC percentage to the size of the live heap, and releases unused memory while
// the node is idle, until ctx is done.
func tuneGC(ctx context.Context, isStarting func() bool) {
	samples := []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/gc/heap/allocs:bytes"}}
	var release releasePolicy
	for current := defaultGCPercent; ; {
		metrics.Read(samples)
		live := samples[0].Value.Uint64()
		allocated := samples[1].Value.Uint64()
		starting := isStarting()
		if next := gcPercentFor(headroomFor(live, starting), live); isSignificantGCPercentChange(current, next) {
			debug.SetGCPercent(next)
			current = next
		}
		interval := gcTuneInterval
		if starting {
			interval = startupGCTuneInterval
		} else {
			release.observe(allocated)
			if release.isDue(live) {
				debug.FreeOSMemory()
				release.recordRelease()
			}
		}
		if !sleep(ctx, interval) {
			return
		}
	}
}

// extraGOMAXPROCS is how far GOMAXPROCS exceeds the number of processors. It is small because the
// garbage collector uses a quarter of GOMAXPROCS while it runs.
const extraGOMAXPROCS = 3

// raiseGOMAXPROCS lets Go run more threads than there are processors, and returns the original
// GOMAXPROCS. The kernel then schedules the threads and favors a DNS worker that wakes up. With
// Go's scheduler alone, the worker could wait 10 ms behind a CPU-bound goroutine.
func raiseGOMAXPROCS() (processors int) {
	processors = runtime.GOMAXPROCS(0)
	runtime.GOMAXPROCS(processors + extraGOMAXPROCS)
	return processors
}

// VersionCmd implements "authd version", which prints the build information.
type VersionCmd struct{}

func (VersionCmd) Help() string { return "    authd version\n" }

// Run prints the version.
func (VersionCmd) Run(env *cmdenv.Env) error {
	_, err := fmt.Fprintln(env.Stdout, "authd", buildinfo.String())
	return err
}
