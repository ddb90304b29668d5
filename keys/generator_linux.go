package keys

import (
	"errors"
	"os"
	"os/exec"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"
)

// maxNice is the lowest priority that a nice value can express.
const maxNice = 19

// setIdlePriority makes this process run only on CPUs that no other process wants.
func setIdlePriority() error {
	return forEachThread(func(tid int) error {
		if err := unix.Setpriority(unix.PRIO_PROCESS, tid, maxNice); err != nil {
			return err
		}
		// With SCHED_IDLE, a thread that wakes up need not wait for the end of this one's time
		// slice. A container may forbid the call, in which case the nice value must suffice.
		_ = unix.SchedSetAttr(tid, &unix.SchedAttr{Policy: unix.SCHED_IDLE, Nice: maxNice}, 0)
		return nil
	})
}

// forEachThread calls f once for each thread of this process. Linux keeps priorities per thread,
// and a new thread inherits its creator's, so the list is read again until it has no new threads.
// [syscall.AllThreadsSyscall] would do, but fails in programs that use cgo.
func forEachThread(f func(tid int) error) error {
	seen := make(map[int]bool)
	for {
		threads, err := os.ReadDir("/proc/self/task")
		if err != nil {
			return err
		}
		before := len(seen)
		for _, thread := range threads {
			tid, err := strconv.Atoi(thread.Name())
			if err != nil {
				return err
			}
			if seen[tid] {
				continue
			}
			seen[tid] = true
			if err := f(tid); err != nil && !errors.Is(err, unix.ESRCH) {
				return err
			}
		}
		if len(seen) == before {
			return nil
		}
	}
}

// shrinkPipe reduces a pipe's capacity to one page, so that few pairs wait in it beyond those in
// the parent's buffer. It does nothing if f is not a pipe.
func shrinkPipe(f *os.File) error {
	_, err := unix.FcntlInt(f.Fd(), unix.F_SETPIPE_SZ, os.Getpagesize())
	if errors.Is(err, unix.EBADF) || errors.Is(err, unix.EINVAL) {
		return nil
	}
	return err
}

// setOwnProcessGroup keeps a terminal's Ctrl-C from reaching the child. The parent stops it
// instead.
func setOwnProcessGroup(child *exec.Cmd) { child.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} }
