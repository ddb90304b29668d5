//go:build !portable

package zone

import (
	"runtime"
	"sync"
	"testing"

	"golang.org/x/sys/unix"
)

// onOwnThread runs f on a thread that exits afterwards, so that its scheduling attributes affect no
// other test. Because f runs in a new goroutine, it must not call t.Fatal.
func onOwnThread(f func()) {
	var wg sync.WaitGroup
	wg.Go(func() {
		runtime.LockOSThread()
		f()
	})
	wg.Wait()
}

func TestRaiseThreadPriorityOnlyShortensSlice(t *testing.T) {
	onOwnThread(func() {
		before, err := unix.SchedGetAttr(0, 0)
		if err != nil {
			t.Error(err)
			return
		}
		raiseThreadPriority()
		after, err := unix.SchedGetAttr(0, 0)
		if err != nil {
			t.Error(err)
			return
		}
		if after.Policy != before.Policy || after.Nice != before.Nice {
			t.Errorf("policy, nice = %d, %d; want them unchanged at %d, %d", after.Policy, after.Nice, before.Policy, before.Nice)
		}
		// Kernels before 6.12 neither report nor accept a time slice.
		if before.Runtime != 0 && after.Runtime != workerTimeSlice {
			t.Errorf("time slice = %d ns, want %d", after.Runtime, workerTimeSlice)
		}
	})
}

func TestRaiseThreadPriorityKeepsCustomPolicy(t *testing.T) {
	onOwnThread(func() {
		batch := &unix.SchedAttr{Size: unix.SizeofSchedAttr, Policy: unix.SCHED_BATCH}
		if err := unix.SchedSetAttr(0, batch, 0); err != nil {
			t.Error(err)
			return
		}
		before, err := unix.SchedGetAttr(0, 0)
		if err != nil {
			t.Error(err)
			return
		}
		raiseThreadPriority()
		if after, err := unix.SchedGetAttr(0, 0); err != nil || *after != *before {
			t.Errorf("SchedGetAttr = %+v, %v; want %+v", after, err, before)
		}
	})
}
