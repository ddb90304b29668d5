package keys

import (
	"cmp"
	"context"
	"encoding/binary"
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

// runChild starts a child process and buffers its pairs until it exits. It returns their number, and
// a non-nil error that says why the child ended.
//
// The child lowers its own priority. It must not inherit a low one from the thread that starts it:
// Go forks with vfork, so that thread cannot be preempted until the child has called exec. If
// either of them waits for a CPU, the next garbage collection stops the whole node for as long.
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
	if text := stderr.String(); text != "" {
		err = fmt.Errorf("%w: %s", err, text)
	}
	return received, err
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

// The key generator sends each pair as one frame. A frame consists of the length of the rest (two
// bytes), the algorithm (one byte), the length of the payload (two bytes), the payload, and the
// compact private key.
const (
	frameHeaderSize  = 2
	pairHeaderSize   = 3
	maxPairFrameSize = 4096
)

// writePairFrame writes p as one frame, in a single call to Write.
func writePairFrame(w io.Writer, p *Pair) error {
	compact := p.CompactPrivateKey()
	defer clear(compact)
	length := pairHeaderSize + len(p.payload) + len(compact)
	if length > maxPairFrameSize-frameHeaderSize {
		return fmt.Errorf("pair of %d bytes exceeds the limit of %d", length, maxPairFrameSize-frameHeaderSize)
	}
	frame := make([]byte, 0, frameHeaderSize+length)
	defer func() { clear(frame[:cap(frame)]) }()
	frame = binary.BigEndian.AppendUint16(frame, uint16(length))
	frame = append(frame, byte(p.Algorithm()))
	frame = binary.BigEndian.AppendUint16(frame, uint16(len(p.payload)))
	frame = append(frame, p.payload...)
	frame = append(frame, compact...)
	_, err := w.Write(frame)
	return err
}

// readPairFrame reads a frame written by [writePairFrame] and checks that the private and public
// keys match. The sender has already run [Pair.SelfTest]. It returns [io.EOF] only at a frame
// boundary.
func readPairFrame(r io.Reader) (*Pair, error) {
	var header [frameHeaderSize]byte
	if _, err := io.ReadFull(r, header[:]); err != nil {
		return nil, err // callers test for io.EOF
	}
	length := int(binary.BigEndian.Uint16(header[:]))
	if length <= pairHeaderSize || length > maxPairFrameSize-frameHeaderSize {
		return nil, fmt.Errorf("invalid frame size %d, want %d to %d",
			length, pairHeaderSize+1, maxPairFrameSize-frameHeaderSize)
	}
	frame := make([]byte, length)
	defer clear(frame)
	if _, err := io.ReadFull(r, frame); err != nil {
		if errors.Is(err, io.EOF) {
			err = io.ErrUnexpectedEOF
		}
		return nil, err
	}
	algorithm := Algorithm(frame[0])
	size := int(binary.BigEndian.Uint16(frame[1:]))
	rest := frame[pairHeaderSize:]
	if size > len(rest) {
		return nil, fmt.Errorf("payload size %d exceeds frame size %d", size, length)
	}
	p, err := PairFromCompactKey(string(rest[:size]), rest[size:])
	if err != nil {
		return nil, err
	}
	if p.Algorithm() != algorithm {
		return nil, fmt.Errorf("pair has algorithm %s, but the frame header has %s", p.Algorithm(), algorithm)
	}
	return p, nil
}
