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
func runAsInit(env *cmdenv.Env, dataDir string) error {
	hangup := make(chan os.Signal, 1)
	signal.Notify(hangup, unix.SIGHUP)
	defer signal.Stop(hangup)
	program, err := os.Executable()
	if err != nil {
		return err
	}
	IsDataDirLocked(dataDir) // so that the lock names no process of an earlier container
	child := exec.Command(program, os.Args[1:]...)
	child.Stdout, child.Stderr = cmdenv.RawWriter(env.Stdout), cmdenv.RawWriter(env.Stderr)
	if err := child.Start(); err != nil {
		return fmt.Errorf("starting the node: %w", err)
	}
	exits := make(chan processExit)
	go reapChildren(exits)
	stop, childRunning := env.Ctx.Done(), true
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
			pid, err := ReadPIDFile(filepath.Join(dataDir, lockFile))
			if err != nil || pid == os.Getpid() {
				pid = child.Process.Pid
			}
			if err := unix.Kill(pid, unix.SIGHUP); err != nil && !errors.Is(err, unix.ESRCH) {
				return fmt.Errorf("passing on a signal: %w", err)
			}
		case e := <-exits:
			childRunning = childRunning && e.pid != child.Process.Pid
			if childRunning || IsDataDirLocked(dataDir) {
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
	lock, err := lockDataDir(dataDir)
	if err == nil {
		lock.Close()
	}
	return errors.Is(err, errDataDirLocked)
}

// ending is how a process ended.
type processExit struct {
	pid    int
	status unix.WaitStatus
}

func (e processExit) String() string {
	if e.status.Signaled() {
		return e.status.Signal().String()
	}
	return fmt.Sprintf("exit status %d", e.status.ExitStatus())
}

// collect takes the end of every child, also of those that came to us when their parents ended.
func reapChildren(exits chan<- processExit) {
	for {
		var e processExit
		var err error
		if e.pid, err = unix.Wait4(-1, &e.status, 0, nil); err == nil {
			exits <- e
		} else if !errors.Is(err, unix.EINTR) {
			return // no child is left
		}
	}
}
