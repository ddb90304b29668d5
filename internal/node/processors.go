package node

import "runtime"

// spareProcessors are how many goroutines run at once beyond the machine's processors.
// Each counts for a quarter of a processor that a collection takes while it lasts.
const extraProcs = 3

// spread lets Go run more threads at once than the machine has processors. Then the kernel chooses
// between them, and lets a DNS worker that wakes up go first. With Go's scheduler alone, the worker
// could wait 10 ms for a goroutine that computes. spread returns the number of processors.
func raiseGOMAXPROCS() (processors int) {
	processors = runtime.GOMAXPROCS(0)
	runtime.GOMAXPROCS(processors + extraProcs)
	return processors
}
