package keys

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"sync"
	"time"
)

const (
	// childStopTimeout is how long a child process may take to exit before it is killed.
	childStopTimeout = 2 * time.Second
	// maxChildStderrBytes limits the bytes of a child's standard error that are kept for the log.
	maxChildStderrBytes = 4 << 10
)

// runChildProcess starts a child process and calls communicate with its standard input and output.
// It returns a non-nil error that describes why the child or communicate ended. Goroutines have no
// priority, so work that must not delay DNS answers runs in a child.
//
// The child lowers its own priority. It must not inherit a low one from the thread that starts it:
// Go forks with vfork, so that thread cannot be preempted until the child has called exec. If
// either of them waits for a CPU, the next garbage collection stops the whole node for as long.
func runChildProcess(
	ctx context.Context, command []string, communicate func(to io.Writer, from io.Reader) error,
) error {
	// The child exits when its standard input is closed, which also happens if this process dies.
	child := exec.CommandContext(ctx, command[0], command[1:]...)
	child.Env = []string{"GOTRACEBACK=none"}
	setOwnProcessGroup(child)
	stdin, err := child.StdinPipe()
	if err != nil {
		return err
	}
	child.Cancel = stdin.Close
	child.WaitDelay = childStopTimeout
	stdout, err := child.StdoutPipe()
	if err != nil {
		return err
	}
	var stderr tailBuffer
	child.Stderr = &stderr
	if err := child.Start(); err != nil {
		return fmt.Errorf("starting %s: %w", command[len(command)-1], err)
	}
	commErr := communicate(stdin, stdout)
	// Closing both pipes stops the child: it either reads EOF or fails in a blocked write.
	stdin.Close()
	stdout.Close()
	killTimer := time.AfterFunc(childStopTimeout, func() { _ = child.Process.Kill() })
	waitErr := child.Wait()
	killTimer.Stop()
	switch {
	case commErr != nil:
		err = commErr
	case waitErr != nil:
		err = waitErr
	default:
		err = errors.New("child exited unexpectedly")
	}
	if text := stderr.String(); text != "" {
		err = fmt.Errorf("%w: %s", err, text)
	}
	return err
}

// A tailBuffer is an [io.Writer] that keeps the last maxChildStderrBytes bytes written to it.
type tailBuffer struct {
	mu   sync.Mutex // guards text
	text []byte
}

func (t *tailBuffer) Write(b []byte) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.text = append(t.text, b...)
	if extra := len(t.text) - maxChildStderrBytes; extra > 0 {
		t.text = append(t.text[:0], t.text[extra:]...)
	}
	return len(b), nil
}

func (t *tailBuffer) String() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return string(t.text)
}
