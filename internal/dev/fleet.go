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

// fleet are the processes of a cluster on loopback.
type supervisor struct {
	executable       string
	dir              string
	exits            chan nodeExit // one for every process that ended, as it ended
	handoverRequests chan string   // nodes that want a successor

	mu       sync.Mutex     // guards children
	children []*nodeProcess // the latest of a node last
}

// exit is the end of a node's process.
type nodeExit struct {
	name, status string
	stillRunning bool // another process runs this node
}

type nodeProcess struct {
	name   string
	cmd    *exec.Cmd
	done   chan struct{} // closed when it ended
	status string        // valid once done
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
	for i := 1; i <= d.nodes; i++ {
		if pid, ok := s.runningPID(nodeID(i)); ok {
			return nil, fmt.Errorf("%s still runs as process %d: stop it first: kill %d", nodeID(i), pid, pid)
		}
	}
	return s, nil
}

// start starts a node in a process group of its own, so that control-C reaches
// this process alone, which then stops the nodes in order. Should this process
// be killed, the nodes' standard input ends, and they stop too.
//
// A node asks for a successor on a pipe: it is started here, as a child of ours,
// and takes over from the one that runs.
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
	c.cmd.Stdout, c.cmd.Stderr, c.cmd.ExtraFiles = log, log, []*os.File{writePipe}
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

// listen passes on that a node wants a successor, until its process ends.
func (s *supervisor) forwardHandoverRequests(name string, readPipe *os.File) {
	defer readPipe.Close()
	buf := make([]byte, 1)
	for {
		if _, err := readPipe.Read(buf); err != nil {
			return
		}
		select {
		case s.handoverRequests <- name:
		default: // it asks again
		}
	}
}

// wait notes the end of a process.
func (s *supervisor) waitForExit(c *nodeProcess) {
	// How it ended is in the state; a node that was killed is no error of ours.
	_ = c.cmd.Wait()
	c.status = c.cmd.ProcessState.String()
	close(c.done)
	s.mu.Lock()
	s.children = slices.DeleteFunc(s.children, func(other *nodeProcess) bool {
		return other != c && other.name == c.name && other.hasExited()
	})
	s.mu.Unlock()
	s.exits <- nodeExit{c.name, c.status, s.countRunning(c.name) > 0}
}

func (c *nodeProcess) hasExited() bool {
	select {
	case <-c.done:
		return true
	default:
		return false
	}
}

// running is how many processes of ours run a node.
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

// succeed starts a node's successor unless one is on its way.
func (s *supervisor) startSuccessor(name string) error {
	if s.countRunning(name) != 1 {
		return nil
	}
	return s.startNode(name, "--take-over")
}

// ended says whether a node's process is gone, and how it ended.
func (s *supervisor) exitStatus(name string) (bool, string) {
	if s.countRunning(name) > 0 {
		return false, ""
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, c := range slices.Backward(s.children) {
		if c.name == name {
			return true, c.status
		}
	}
	return true, "never started"
}

// tail is the end of a node's log.
func (s *supervisor) logTail(name string) string {
	const maxLines = 10
	text, err := os.ReadFile(filepath.Join(s.dir, name, "log"))
	if err != nil {
		return err.Error()
	}
	logLines := strings.Split(strings.TrimSpace(string(text)), "\n")
	return "  " + strings.Join(logLines[max(0, len(logLines)-maxLines):], "\n  ")
}

// stop ends all nodes, also those that somebody brought back by hand: first
// politely, after the limit by force. It returns when all are gone.
func (s *supervisor) stopAll(timeout time.Duration) error {
	s.mu.Lock()
	children := slices.Clone(s.children)
	s.mu.Unlock()
	for _, c := range children {
		// An error means that it ended already.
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

// strays are nodes of this directory that run and that we did not start.
func (s *supervisor) unmanagedPIDs() []int {
	files, err := filepath.Glob(filepath.Join(s.dir, "node-*", "pid"))
	if err != nil {
		return nil // the pattern is ours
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

// stray is the process that a node's pid file names, where it really is that
// node: a number may belong to another process by now.
func (s *supervisor) runningPID(name string) (int, bool) {
	pid, err := node.ReadPIDFile(filepath.Join(s.dir, name, "pid"))
	if err != nil || !isProcessAlive(pid) {
		return 0, false
	}
	return pid, node.IsDataDirLocked(filepath.Join(s.dir, name))
}

func isProcessAlive(pid int) bool { return pid > 0 && syscall.Kill(pid, 0) == nil }
