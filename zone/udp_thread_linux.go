//go:build !portable

package zone

import "golang.org/x/sys/unix"

// What still makes an answer wait, on a node with one processor: the kernel lets a worker
// go first only if it is owed time, and Go's collector stops all goroutines for a moment.
// Together these are 2 to 3.5 ms for the slowest answers during an import.
//
// Two remedies were tried and left out. Real-time priority is not safe: Go's runtime can
// spin forever while it waits for a thread that this one keeps from the processor. The idle
// class for all other threads would let a flood of queries stop the cluster. Figures:
// bench/RESULTS.md, "Answers beside other work".

// workerSlice is what a DNS worker takes at a time, in nanoseconds: the least the
// kernel grants. From Linux 6.12 on a thread that wakes up with a shorter slice than
// the one that runs goes before it; older kernels pass over it.
const workerTimeSlice = 100_000

// hurry has the kernel's scheduler let the calling thread go soon when it wakes up. It
// takes no more of the processor for that than its share, and no right is needed. A
// thread for which somebody chose a policy is left alone.
func raiseThreadPriority() {
	attr, err := unix.SchedGetAttr(0, 0)
	if err != nil || attr.Policy != unix.SCHED_NORMAL {
		return
	}
	attr.Runtime = workerTimeSlice
	unix.SchedSetAttr(0, attr, 0)
}
