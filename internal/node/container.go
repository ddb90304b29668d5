package node

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"

	"golang.org/x/sys/unix"

	"authd/internal/cmdenv"
)

// A container ends with its process 1. But a node goes on in a new process after a reload or a fence
// (successor.go). So process 1 is no node. It starts one, passes signals on, and stays until no process runs the node
// any more. It also collects ended processes whose parents are gone, as every process 1 must.

// contain runs the node of a data directory in child processes, until the node ends.
func contain(a *cmdenv.Env, dataDir string) error {
	hangup := make(chan os.Signal, 1)
	signal.Notify(hangup, unix.SIGHUP)
	defer signal.Stop(hangup)
	program, err := os.Executable()
	if err != nil {
		return err
	}
	IsDataDirLocked(dataDir) // so that the lock names no process of an earlier container
	first := exec.Command(program, os.Args[1:]...)
	first.Stdout, first.Stderr = cmdenv.RawWriter(a.Stdout), cmdenv.RawWriter(a.Stderr)
	if err := first.Start(); err != nil {
		return fmt.Errorf("starting the node: %w", err)
	}
	ended := make(chan ending)
	go collect(ended)
	stop, firstRuns := a.Ctx.Done(), true
	for {
		select {
		case <-stop:
			stop = nil
			// To all processes but this one, as systemd does: during a reload, two run the node.
			if err := unix.Kill(-1, unix.SIGTERM); err != nil && !errors.Is(err, unix.ESRCH) {
				return fmt.Errorf("stopping the node: %w", err)
			}
		case <-hangup:
			// A process that serves writes itself into the lock.
			node, err := ReadPIDFile(filepath.Join(dataDir, lockFile))
			if err != nil || node == os.Getpid() {
				node = first.Process.Pid
			}
			if err := unix.Kill(node, unix.SIGHUP); err != nil && !errors.Is(err, unix.ESRCH) {
				return fmt.Errorf("passing on a signal: %w", err)
			}
		case e := <-ended:
			firstRuns = firstRuns && e.pid != first.Process.Pid
			if firstRuns || IsDataDirLocked(dataDir) {
				continue
			}
			if e.status != 0 {
				return fmt.Errorf("the node's process ended: %s", e)
			}
			return nil
		}
	}
}

// InUse says whether a process runs the node of a data directory. If not, the lock names this process.
func IsDataDirLocked(dataDir string) bool {
	lock, err := lockData(dataDir)
	if err == nil {
		lock.Close()
	}
	return errors.Is(err, errInUse)
}

// ending is how a process ended.
type ending struct {
	pid    int
	status unix.WaitStatus
}

func (e ending) String() string {
	if e.status.Signaled() {
		return e.status.Signal().String()
	}
	return fmt.Sprintf("exit status %d", e.status.ExitStatus())
}

// collect takes the end of every child, also of those that came to us when their parents ended.
func collect(ended chan<- ending) {
	for {
		var e ending
		var err error
		if e.pid, err = unix.Wait4(-1, &e.status, 0, nil); err == nil {
			ended <- e
		} else if !errors.Is(err, unix.EINTR) {
			return // no child is left
		}
	}
}
