package cluster

import (
	"errors"
	"fmt"
	"log/slog"
	"runtime"
	"sync"
	"sync/atomic"
)

// errFenced is returned to callers that wait for Raft on a fenced node.
var errFenced = errors.New("this node is fenced")

// A fence isolates a node whose disk or state has failed. The node must keep answering DNS queries,
// but Raft panics if a store returns an error. Tripping the fence closes the Raft transport, so
// that the other nodes elect a new leader. Raft goroutines that run into the failure are parked,
// and callers stop waiting for Raft. A fenced process stays fenced.
type fence struct {
	dataDir string // holds divergedMarkerFile
	logger  *slog.Logger
	// tripped is closed by the first call of trip, and released when the node is closed.
	tripped, released chan struct{}

	// mu guards cause and onTrip.
	mu     sync.Mutex
	cause  error
	onTrip func()

	releaseOnce sync.Once
}

func newFence(dataDir string, logger *slog.Logger) *fence {
	return &fence{dataDir: dataDir, logger: logger, tripped: make(chan struct{}), released: make(chan struct{})}
}

// trip fences the node. Only the first call has an effect.
func (f *fence) trip(cause error) {
	f.mu.Lock()
	if f.cause != nil {
		f.mu.Unlock()
		return
	}
	f.cause = cause
	close(f.tripped)
	onTrip := f.onTrip
	f.mu.Unlock()
	if _, diverged := errors.AsType[*divergedError](cause); diverged {
		f.logger.Error("node is fenced because its data has diverged: "+
			"it still answers DNS queries but receives no more changes; run: authd status", "cause", cause)
	} else {
		f.logger.Error(
			"node is fenced: it still answers DNS but receives no more changes; fix the cause, and restart the node",
			"cause", cause)
	}
	if onTrip != nil {
		// Use a new goroutine, because the caller may hold Raft's locks.
		go onTrip()
	}
}

// setOnTrip sets the function that runs when the fence trips. If it has already tripped, fn is
// started immediately.
func (f *fence) setOnTrip(fn func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.onTrip = fn
	if f.cause != nil {
		go fn()
	}
}

// err returns the reason why the node is fenced, or nil if it is not.
func (f *fence) err() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.cause
}

// parkUntilClosed blocks the calling goroutine until the node is closed, and then terminates it. It
// never returns, because Raft could handle neither an error nor a false report of success.
func (f *fence) parkUntilClosed() {
	<-f.released
	runtime.Goexit()
}

// releaseParked lets the parked goroutines exit.
func (f *fence) releaseParked() { f.releaseOnce.Do(func() { close(f.released) }) }

// tripAndPark fences the node with a formatted error and parks the calling goroutine.
func (f *fence) tripAndPark(format string, args ...any) {
	f.trip(fmt.Errorf(format, args...))
	f.parkUntilClosed()
}

// A diskFaultHook lets tests fail or block a disk operation before it starts.
type diskFaultHook struct{ atomic.Pointer[func() error] }

func (f *diskFaultHook) inject() error {
	if fn := f.Load(); fn != nil {
		return (*fn)()
	}
	return nil
}
