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

// A container ends when its PID 1 exits, but a node continues in a new process after a reload or a
// fence. PID 1 therefore does not run the node itself. It starts the node as a child, forwards
// signals, and stays until no process runs the node. Like every init process, it also reaps
// orphans.

// runAsInit acts as the container's init process. It runs the node in child processes and returns
// when the node has ended.
func runAsInit(env *cmdenv.Env, dataDir string) error {
	hangup := make(chan os.Signal, 1)
	signal.Notify(hangup, unix.SIGHUP)
	defer signal.Stop(hangup)
	program, err := os.Executable()
	if err != nil {
		return err
	}
	IsDataDirLocked(dataDir) // overwrites a PID left in the lock by an earlier container
	child := exec.Command(program, os.Args[1:]...)
	child.Stdout = cmdenv.RawWriter(env.Stdout)
	child.Stderr = cmdenv.RawWriter(env.Stderr)
	if err := child.Start(); err != nil {
		return fmt.Errorf("start node: %w", err)
	}
	exits := make(chan processExit)
	go reapChildren(exits)
	stop, childRunning := env.Ctx.Done(), true
	for {
		select {
		case <-stop:
			stop = nil
			// Signal all other processes, as systemd does, because two run the node during a
			// reload.
			if err := unix.Kill(-1, unix.SIGTERM); err != nil && !errors.Is(err, unix.ESRCH) {
				return fmt.Errorf("stop node: %w", err)
			}
		case <-hangup:
			// The serving process writes its PID to the lock file.
			pid, err := ReadPIDFile(filepath.Join(dataDir, lockFile))
			if err != nil || pid == os.Getpid() {
				pid = child.Process.Pid
			}
			if err := unix.Kill(pid, unix.SIGHUP); err != nil && !errors.Is(err, unix.ESRCH) {
				return fmt.Errorf("forward SIGHUP: %w", err)
			}
		case e := <-exits:
			childRunning = childRunning && e.pid != child.Process.Pid
			if childRunning || IsDataDirLocked(dataDir) {
				continue
			}
			if e.status != 0 {
				return fmt.Errorf("node process exited: %s", e)
			}
			return nil
		}
	}
}

// IsDataDirLocked reports whether a process is running a node in defaultDataDir. If none is, it
// leaves this process's PID in the lock file.
func IsDataDirLocked(dataDir string) bool {
	lock, err := lockDataDir(dataDir)
	if err == nil {
		lock.Close()
	}
	return errors.Is(err, errDataDirLocked)
}

// A processExit is the PID and wait status of a process that has exited.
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

// reapChildren waits for all children, including adopted orphans, and sends their exits on exits.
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
