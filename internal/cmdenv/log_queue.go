package cmdenv

import (
	"bytes"
	"io"
	"log"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"
)

const (
	// maxQueuedLogBytes is enough for the 100,000 lines of a full audit log, which an import can
	// produce faster than a healthy reader takes them.
	maxQueuedLogBytes = 64 << 20
	logFlushTimeout   = 5 * time.Second
)

// QueueStderr sends all further output of e.Stderr and of package log through the returned queue.
// It also catches SIGPIPE, so that the process keeps running if the reader of standard error exits.
// A server calls it once, before it prints anything. The process must call [Env.FlushStderr] before
// it exits.
func (e *Env) QueueStderr() *LogQueue {
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE) // child processes would inherit Ignore
	e.logQueue = &LogQueue{w: Unwrapped(e.Stderr)}
	log.SetOutput(e.logQueue) // libraries, such as the milter's, warn there
	terminal, _ := e.Stderr.(WrappingWriter)
	e.Stderr = WrappingWriter{W: e.logQueue, Width: terminal.Width}
	return e.logQueue
}

// FlushStderr waits until any queued lines are written, but for at most five seconds.
func (e *Env) FlushStderr() {
	if e.logQueue != nil {
		e.logQueue.flush()
	}
}

// A LogQueue is a writer for logs that never blocks. Raft logs from its main loop, so a stalled
// reader of the log would otherwise stop the node. The queue does not even wait briefly when it is
// full, because a logger writes under one lock, and the waits of all goroutines would add up.
//
// Each write is one line, which is queued whole or dropped. A crash loses the lines that are still
// queued. A LogQueue is safe for concurrent use.
type LogQueue struct {
	w io.Writer

	mu      sync.Mutex    // guards the fields below
	lines   [][]byte      // the first one is being written
	size    int           // of lines, in bytes
	drained chan struct{} // closed when drain returns; nil unless it runs
	dropped uint64
}

// Write implements [io.Writer]. It never fails.
func (q *LogQueue) Write(line []byte) (int, error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.size+len(line) > maxQueuedLogBytes {
		q.dropped++
		return len(line), nil
	}
	q.size += len(line)
	q.lines = append(q.lines, bytes.Clone(line))
	if q.drained == nil {
		q.drained = make(chan struct{})
		go q.drain()
	}
	return len(line), nil
}

// drain writes lines until none is left. It continues after an error, because a full disk may be
// freed, and a named pipe may get a new reader.
func (q *LogQueue) drain() {
	q.mu.Lock()
	defer q.mu.Unlock()
	for len(q.lines) > 0 {
		line := q.lines[0]
		q.mu.Unlock()
		_, err := q.w.Write(line)
		q.mu.Lock()
		if err != nil {
			q.dropped++
		}
		q.size -= len(line)
		q.lines[0] = nil
		q.lines = q.lines[1:]
	}
	close(q.drained)
	q.drained = nil
}

func (q *LogQueue) flush() {
	q.mu.Lock()
	drained := q.drained
	q.mu.Unlock()
	if drained == nil {
		return
	}
	select {
	case <-drained:
	case <-time.After(logFlushTimeout):
	}
}

// Dropped returns the number of lines that found the queue full, or could not be written. It
// returns 0 if q is nil.
func (q *LogQueue) Dropped() uint64 {
	if q == nil {
		return 0
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.dropped
}
