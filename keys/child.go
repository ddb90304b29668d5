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
	stopGrace = 2 * time.Second
	// maxComplaint bounds what is logged of a child's standard error.
	maxComplaint = 4 << 10
)

// runChild starts a child process and calls talk with its standard input and output. It returns
// the reason why the child or talk ended. Goroutines have no priority, so work that must not delay
// DNS answers runs in a child.
//
// The child lowers its own priority. It must not inherit a low one from the thread that starts it:
// Go forks with vfork, so that thread cannot be preempted until the child has called exec. If
// either of them waits for a CPU, the next garbage collection stops the whole node for as long.
func runChild(ctx context.Context, command []string, talk func(to io.Writer, from io.Reader) error) error {
	// The child ends when its standard input does, which is when this process
	// closes its end, or dies, however it dies.
	child := exec.CommandContext(ctx, command[0], command[1:]...)
	child.Env = []string{"GOTRACEBACK=none"}
	detach(child)
	leash, err := child.StdinPipe()
	if err != nil {
		return err
	}
	child.Cancel = leash.Close
	child.WaitDelay = stopGrace
	out, err := child.StdoutPipe()
	if err != nil {
		return err
	}
	var complaint tail
	child.Stderr = &complaint
	if err := child.Start(); err != nil {
		return fmt.Errorf("starting %s: %w", command[len(command)-1], err)
	}
	talkErr := talk(leash, out)
	// Closing both pipes ends the child: at work it sees its input end, and while it waits to write its output fails.
	leash.Close()
	out.Close()
	stop := time.AfterFunc(stopGrace, func() { _ = child.Process.Kill() })
	waitErr := child.Wait()
	stop.Stop()
	switch {
	case talkErr != nil:
		err = talkErr
	case waitErr != nil:
		err = waitErr
	default:
		err = errors.New("it ended by itself")
	}
	if text := complaint.String(); text != "" {
		err = fmt.Errorf("%w: %s", err, text)
	}
	return err
}

// tail keeps the last part of what is written to it.
type tail struct {
	mu   sync.Mutex // guards text: the child's copier writes, runChild reads
	text []byte
}

// Write implements io.Writer.
func (t *tail) Write(b []byte) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.text = append(t.text, b...)
	if extra := len(t.text) - maxComplaint; extra > 0 {
		t.text = append(t.text[:0], t.text[extra:]...)
	}
	return len(b), nil
}

func (t *tail) String() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return string(t.text)
}
