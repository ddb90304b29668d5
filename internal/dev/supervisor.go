package dev

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"authd/internal/node"
)

// A supervisor starts and stops the node processes of a local cluster.
type supervisor struct {
	executable string
	dir        string
	exits      chan nodeExit // receives one value for each process that exits

	mu       sync.Mutex     // guards children
	children []*nodeProcess // in the order in which they were started
}

// A nodeExit reports that a node's process has exited.
type nodeExit struct {
	name, status string
}

type nodeProcess struct {
	name       string
	cmd        *exec.Cmd
	done       chan struct{} // closed when the process has exited
	exitStatus string        // exit status; valid after done is closed
}

func newSupervisor(d *localCluster) (*supervisor, error) {
	binary, err := os.Executable()
	if err != nil {
		return nil, err
	}
	s := &supervisor{
		executable: binary, dir: d.dir,
		exits: make(chan nodeExit, maxNodes),
	}
	for i := 1; i <= d.numNodes; i++ {
		if pid, ok := s.runningPID(nodeID(i)); ok {
			return nil, fmt.Errorf("%s is still running as process %d; stop it first: kill %d", nodeID(i), pid, pid)
		}
	}
	return s, nil
}

// startNode starts a node in its own process group, so that Ctrl-C reaches only this process, which
// then shuts the nodes down. If this process is killed, the nodes see EOF on standard input and
// stop too. It does nothing if the node is running.
func (s *supervisor) startNode(name string) error {
	if exited, _ := s.exitStatus(name); !exited {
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
	s.mu.Lock()
	s.children = append(s.children, c)
	s.mu.Unlock()
	go s.waitForExit(c)
	return nil
}

// waitForExit waits for a node's process to exit, and reports that on the exits channel.
func (s *supervisor) waitForExit(c *nodeProcess) {
	// ProcessState records how the process ended. A killed node is not an error here.
	_ = c.cmd.Wait()
	c.exitStatus = c.cmd.ProcessState.String()
	close(c.done)
	s.exits <- nodeExit{c.name, c.exitStatus}
}

func (c *nodeProcess) hasExited() bool {
	select {
	case <-c.done:
		return true
	default:
		return false
	}
}

// exitStatus reports whether the named node's child process has exited, and if so its status.
func (s *supervisor) exitStatus(name string) (bool, string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, c := range s.children {
		if c.name != name {
			continue
		}
		if !c.hasExited() {
			return false, ""
		}
		return true, c.exitStatus
	}
	return true, "never started"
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
// for them to exit. After the timeout it kills its own child processes.
func (s *supervisor) stopAll(timeout time.Duration) error {
	s.mu.Lock()
	children := slices.Clone(s.children)
	s.mu.Unlock()
	for _, c := range children {
		// An error means that the process has already exited.
		_ = c.cmd.Process.Signal(syscall.SIGTERM)
	}
	unmanaged := s.unmanagedPIDs()
	for _, pid := range unmanaged {
		_ = syscall.Kill(pid, syscall.SIGTERM)
	}
	deadline := time.NewTimer(timeout)
	defer deadline.Stop()
	var errs []error
	for _, c := range children {
		select {
		case <-c.done:
		case <-deadline.C:
			errs = append(errs, fmt.Errorf("a node did not stop within %s and was killed", timeout))
			for _, other := range children {
				_ = other.cmd.Process.Kill()
			}
			<-c.done
		}
	}
	for _, pid := range unmanaged {
		for end := time.Now().Add(timeout); isProcessAlive(pid) && time.Now().Before(end); {
			time.Sleep(pollInterval)
		}
	}
	return errors.Join(errs...)
}

// unmanagedPIDs returns the process IDs of running nodes in the cluster's directory that the
// supervisor did not start.
func (s *supervisor) unmanagedPIDs() []int {
	files, err := filepath.Glob(filepath.Join(s.dir, "node-*", "pid"))
	if err != nil {
		return nil // Glob fails only for a malformed pattern
	}
	var pids []int
	for _, file := range files {
		name := filepath.Base(filepath.Dir(file))
		if exited, _ := s.exitStatus(name); !exited {
			continue
		}
		if pid, ok := s.runningPID(name); ok {
			pids = append(pids, pid)
		}
	}
	return pids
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
