package node

import "runtime"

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
