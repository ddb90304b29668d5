package keys

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"time"
)

const (
	// childStopTimeout is how long a child process may take to exit before it is killed.
	childStopTimeout = 2 * time.Second
	// maxChildStderrBytes limits the bytes of a child's standard error that are kept for the log.
	maxChildStderrBytes = 4 << 10
)

// runChild starts a child process and buffers its pairs until it exits. It returns their number, and
// a non-nil error that says why the child ended.
//
// The child lowers its own priority. It must not inherit a low one from the thread that starts it:
// Go forks with vfork, so that thread cannot be preempted until the child has called exec. If that
// thread or the child then waited for a CPU, the next garbage collection would stop the whole node
// until the wait was over.
func (g *Generator) runChild(ctx context.Context) (received int, err error) {
	command := g.config.Command
	// The child exits when its standard input is closed, which also happens if this process dies.
	child := exec.CommandContext(ctx, command[0], command[1:]...)
	child.Env = []string{"GOTRACEBACK=none"}
	setOwnProcessGroup(child)
	stdin, err := child.StdinPipe()
	if err != nil {
		return 0, err
	}
	child.Cancel = stdin.Close
	child.WaitDelay = childStopTimeout
	stdout, err := child.StdoutPipe()
	if err != nil {
		return 0, err
	}
	var stderr tailBuffer
	child.Stderr = &stderr
	if err := child.Start(); err != nil {
		return 0, fmt.Errorf("starting %s: %w", command[len(command)-1], err)
	}
	received, readErr := g.receivePairs(ctx, stdout)
	// Closing both pipes stops the child: it either reads EOF or fails in a blocked write.
	stdin.Close()
	stdout.Close()
	killTimer := time.AfterFunc(childStopTimeout, func() { _ = child.Process.Kill() })
	waitErr := child.Wait()
	killTimer.Stop()
	err = cmp.Or(readErr, waitErr, errors.New("child exited unexpectedly"))
	if len(stderr) > 0 {
		err = fmt.Errorf("%w: %s", err, stderr)
	}
	return received, err
}

// A tailBuffer is an [io.Writer] that keeps the last maxChildStderrBytes bytes written to it.
type tailBuffer []byte

func (t *tailBuffer) Write(b []byte) (int, error) {
	text := append(*t, b...)
	*t = text[max(0, len(text)-maxChildStderrBytes):]
	return len(b), nil
}

// A pairMessage is a pair that the child sends to its parent, as one line of JSON.
type pairMessage struct {
	Payload           string
	CompactPrivateKey []byte
}

// writePair writes p in a single call to Write.
func writePair(w io.Writer, p *Pair) error {
	m := pairMessage{p.payload, p.CompactPrivateKey()}
	defer clear(m.CompactPrivateKey)
	return json.NewEncoder(w).Encode(m)
}

// readPair reads a pair written by [writePair] and checks that the private and public keys match.
// The sender has already run [Pair.SelfTest]. It returns [io.EOF] only between two pairs.
func readPair(in *json.Decoder) (*Pair, error) {
	var m pairMessage
	if err := in.Decode(&m); err != nil {
		return nil, err
	}
	defer clear(m.CompactPrivateKey)
	return PairFromCompactKey(m.Payload, m.CompactPrivateKey)
}
