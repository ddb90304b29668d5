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
	// stopGrace is how long a child that was asked to go may take.
	childStopTimeout = 2 * time.Second
	// maxComplaint bounds what is logged of a child's standard error.
	maxChildStderr = 4 << 10
)

// runChild starts a child process and calls talk with its standard input and output. It returns
// the reason why the child or talk ended. Goroutines have no priority, so work that must not delay
// DNS answers runs in a child.
//
// The child lowers its own priority. It must not inherit a low one from the thread that starts it:
// Go forks with vfork, so that thread cannot be preempted until the child has called exec. If
// either of them waits for a CPU, the next garbage collection stops the whole node for as long.
func runChild(ctx context.Context, command []string, communicate func(to io.Writer, from io.Reader) error) error {
	// The child ends when its standard input does, which is when this process
	// closes its end, or dies, however it dies.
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
	// Closing both pipes ends the child: at work it sees its input end, and while it waits to write its output fails.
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
		err = errors.New("it ended by itself")
	}
	if text := stderr.String(); text != "" {
		err = fmt.Errorf("%w: %s", err, text)
	}
	return err
}

// tail keeps the last part of what is written to it.
type tailBuffer struct {
	mu   sync.Mutex // guards text: the child's copier writes, runChild reads
	text []byte
}

// Write implements io.Writer.
func (t *tailBuffer) Write(b []byte) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.text = append(t.text, b...)
	if extra := len(t.text) - maxChildStderr; extra > 0 {
		t.text = append(t.text[:0], t.text[extra:]...)
	}
	return len(b), nil
}

func (t *tailBuffer) String() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return string(t.text)
}
