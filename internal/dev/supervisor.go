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
	executable       string
	dir              string
	exits            chan nodeExit // receives one value for each process that exits
	handoverRequests chan string   // names of nodes that request a successor process

	mu       sync.Mutex     // guards children
	children []*nodeProcess // in the order in which they were started
}

// A nodeExit reports that a node's process has exited.
type nodeExit struct {
	name, status        string
	otherProcessRunning bool // another process is running the same node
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
		exits: make(chan nodeExit, maxNodes), handoverRequests: make(chan string, maxNodes),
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
// stop too.
//
// A node requests a handover by writing to a pipe. The supervisor then starts the successor as its
// own child, and the successor takes over from the running process.
func (s *supervisor) startNode(name string, extraArgs ...string) error {
	log, err := os.OpenFile(filepath.Join(s.dir, name, "log"), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return fmt.Errorf("starting %s: %w", name, err)
	}
	defer log.Close()
	readPipe, writePipe, err := os.Pipe()
	if err != nil {
		return fmt.Errorf("starting %s: %w", name, err)
	}
	defer writePipe.Close()
	const firstExtraFD = "3" // the descriptor of ExtraFiles[0]
	args := append([]string{"serve", "--ask-fd", firstExtraFD, "--config", filepath.Join(s.dir, name+".toml")}, extraArgs...)
	c := &nodeProcess{name: name, cmd: exec.Command(s.executable, args...), done: make(chan struct{})}
	c.cmd.Stdout = log
	c.cmd.Stderr = log
	c.cmd.ExtraFiles = []*os.File{writePipe}
	c.cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	_, err = c.cmd.StdinPipe() // Wait closes it
	if err == nil {
		err = c.cmd.Start()
	}
	if err != nil {
		readPipe.Close()
		return fmt.Errorf("starting %s: %w", name, err)
	}
	s.mu.Lock()
	s.children = append(s.children, c)
	s.mu.Unlock()
	go s.forwardHandoverRequests(name, readPipe)
	go s.waitForExit(c)
	return nil
}

// forwardHandoverRequests sends name to handoverRequests each time the node writes to the pipe. It
// returns when the node's process exits.
func (s *supervisor) forwardHandoverRequests(name string, readPipe *os.File) {
	defer readPipe.Close()
	buf := make([]byte, 1)
	for {
		if _, err := readPipe.Read(buf); err != nil {
			return
		}
		select {
		case s.handoverRequests <- name:
		default: // the node will repeat its request
		}
	}
}

// waitForExit waits for a node's process to exit, and reports that on the exits channel.
func (s *supervisor) waitForExit(c *nodeProcess) {
	// ProcessState records how the process ended. A killed node is not an error here.
	_ = c.cmd.Wait()
	c.exitStatus = c.cmd.ProcessState.String()
	close(c.done)
	s.mu.Lock()
	s.children = slices.DeleteFunc(s.children, func(other *nodeProcess) bool {
		return other != c && other.name == c.name && other.hasExited()
	})
	s.mu.Unlock()
	s.exits <- nodeExit{c.name, c.exitStatus, s.countRunning(c.name) > 0}
}

func (c *nodeProcess) hasExited() bool {
	select {
	case <-c.done:
		return true
	default:
		return false
	}
}

// countRunning returns the number of live child processes for the named node.
func (s *supervisor) countRunning(name string) (n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, c := range s.children {
		if c.name == name && !c.hasExited() {
			n++
		}
	}
	return n
}

// startSuccessor starts a process that takes over from the named node, unless a handover is already
// in progress or the node is not running.
func (s *supervisor) startSuccessor(name string) error {
	if s.countRunning(name) != 1 {
		return nil
	}
	return s.startNode(name, "--take-over")
}

// exitStatus reports whether all child processes of the named node have exited, and if so returns
// the status of the last one.
func (s *supervisor) exitStatus(name string) (bool, string) {
	if s.countRunning(name) > 0 {
		return false, ""
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, c := range slices.Backward(s.children) {
		if c.name == name {
			return true, c.exitStatus
		}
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
