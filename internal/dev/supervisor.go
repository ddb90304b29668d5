package dev

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"authd/internal/node"
)

// A supervisor starts and stops the node processes of a local cluster. Only runningPID is safe for
// concurrent use.
type supervisor struct {
	executable string
	dir        string
	children   map[string]*nodeProcess // by node ID
	exits      chan *nodeProcess       // receives each process that exits
}

type nodeProcess struct {
	name string
	cmd  *exec.Cmd
	done chan struct{} // closed when the process has exited; cmd.ProcessState is then valid
}

func newSupervisor(d *localCluster) (*supervisor, error) {
	binary, err := os.Executable()
	if err != nil {
		return nil, err
	}
	s := &supervisor{
		executable: binary,
		dir:        d.dir,
		exits:      make(chan *nodeProcess, maxNodes),
		children:   map[string]*nodeProcess{},
	}
	for _, id := range d.allNodes(nodeID) {
		if pid, ok := s.runningPID(id); ok {
			return nil, fmt.Errorf("%s is still running as process %d; stop it first: kill %d", id, pid, pid)
		}
	}
	return s, nil
}

// startNode starts a node in its own process group, so that Ctrl-C reaches only this process, which
// then shuts the nodes down. If this process is killed, the nodes see EOF on standard input and
// stop too. It does nothing if it has already started the node.
func (s *supervisor) startNode(name string) error {
	if s.children[name] != nil {
		return nil
	}
	log, err := os.OpenFile(filepath.Join(s.dir, name, "log"), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return fmt.Errorf("starting %s: %w", name, err)
	}
	defer log.Close()
	args := []string{"serve", "--stop-on-eof", "--config", filepath.Join(s.dir, name+".toml")}
	c := &nodeProcess{name: name, cmd: exec.Command(s.executable, args...), done: make(chan struct{})}
	c.cmd.Dir = s.dir
	c.cmd.Stdout = log
	c.cmd.Stderr = log
	c.cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	_, err = c.cmd.StdinPipe() // Wait closes it
	if err == nil {
		err = c.cmd.Start()
	}
	if err != nil {
		return fmt.Errorf("starting %s: %w", name, err)
	}
	s.children[name] = c
	go func() {
		_ = c.cmd.Wait() // ProcessState records how the process ended
		close(c.done)
		s.exits <- c
	}()
	return nil
}

func (p *nodeProcess) hasExited() bool {
	select {
	case <-p.done:
		return true
	default:
		return false
	}
}

// checkRunning returns an error with the log of a node that has exited, if there is one.
func (s *supervisor) checkRunning() error {
	for name, c := range s.children {
		if c.hasExited() {
			return fmt.Errorf("%s exited during startup: %s\n%s", name, c.cmd.ProcessState, s.logTail(name))
		}
	}
	return nil
}

// logTail returns the last lines of a node's log, indented for use in an error message.
func (s *supervisor) logTail(name string) string {
	const maxLines = 10
	text, err := os.ReadFile(filepath.Join(s.dir, name, "log"))
	if err != nil {
		return err.Error()
	}
	logLines := strings.Split(strings.TrimSpace(string(text)), "\n")
	return "  " + strings.Join(logLines[max(0, len(logLines)-maxLines):], "\n  ")
}

// stopAll sends SIGTERM to all nodes, including those that the user restarted manually, and waits
// for them to exit. After shutdownTimeout it kills its own child processes.
func (s *supervisor) stopAll() (err error) {
	var restarted []int
	for name, c := range s.children {
		if !c.hasExited() {
			_ = c.cmd.Process.Signal(syscall.SIGTERM) // it may have just exited
		} else if pid, ok := s.runningPID(name); ok {
			_ = syscall.Kill(pid, syscall.SIGTERM)
			restarted = append(restarted, pid)
		}
	}
	ctx, cancel := context.WithTimeout(context.Background(), shutdownTimeout)
	defer cancel()
	for _, c := range s.children {
		select {
		case <-c.done:
		case <-ctx.Done():
			err = fmt.Errorf("a node did not stop within %s and was killed", shutdownTimeout)
			_ = c.cmd.Process.Kill()
			<-c.done
		}
	}
	for slices.ContainsFunc(restarted, isProcessAlive) && ctx.Err() == nil {
		time.Sleep(pollInterval)
	}
	return err
}

// runningPID returns the process ID in a node's PID file, and reports whether the node is running.
// It also checks that the data directory is in use, because the ID may have been reused.
func (s *supervisor) runningPID(name string) (int, bool) {
	pid, err := node.ReadPIDFile(filepath.Join(s.dir, name, "pid"))
	if err != nil || !isProcessAlive(pid) {
		return 0, false
	}
	return pid, node.IsDataDirLocked(filepath.Join(s.dir, name))
}

func isProcessAlive(pid int) bool { return pid > 0 && syscall.Kill(pid, 0) == nil }
