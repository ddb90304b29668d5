package keys

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"syscall"

	"golang.org/x/sys/unix"
)

// startYielding starts a process that leaves the processor to others, as much as nice says. With lowestPriority, it has the processor only when
// nobody else wants it. Linux keeps the nice value and the policy by thread, and a
// new one has those of the one that made it. So a thread takes them on, starts the process, and ends. With SCHED_IDLE, whoever else wakes up gets the
// processor at once, and not after the process has had its slice. A container may forbid that, and nice 19 is enough for the share.
func startYielding(child *exec.Cmd, nice int) error {
	started := make(chan error)
	go func() {
		runtime.LockOSThread()            // until the end, so that no other goroutine gets this thread
		if unix.Gettid() == os.Getpid() { // the main thread can't end, and it gets the signals: hold it while another thread does the work
			defer runtime.UnlockOSThread()
			started <- startYielding(child, nice)
			return
		}
		if err := unix.Setpriority(unix.PRIO_PROCESS, 0, nice); err != nil {
			started <- fmt.Errorf("lowering the priority: %w", err)
			return
		}
		if nice == lowestPriority {
			_ = unix.SchedSetAttr(0, &unix.SchedAttr{Policy: unix.SCHED_IDLE, Nice: lowestPriority}, 0)
		}
		started <- child.Start()
	}()
	return <-started
}

// narrowPipe makes a pipe hold a page, so that hardly any pairs wait in it beyond
// the stock. What is no pipe is left alone.
func narrowPipe(f *os.File) error {
	_, err := unix.FcntlInt(f.Fd(), unix.F_SETPIPE_SZ, os.Getpagesize())
	if errors.Is(err, unix.EBADF) || errors.Is(err, unix.EINVAL) {
		return nil
	}
	return err
}

// detach keeps a terminal's Ctrl-C from the child, which its parent ends.
func detach(child *exec.Cmd) { child.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} }
