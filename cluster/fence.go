package cluster

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"authd/api"
	"authd/cluster/disk"
)

// errFenced is returned to callers that wait for Raft on a node that is fenced, which means that it
// has left Raft because its disk or data has failed.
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

// trip fences the node: it takes the node out of Raft for the rest of the process's life, and
// records cause as the reason. Only the first call has an effect.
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

// setOnTrip sets the function that runs when a failure takes the node out of Raft. If that has
// already happened, fn is started immediately.
func (f *fence) setOnTrip(fn func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.onTrip = fn
	if f.cause != nil {
		go fn()
	}
}

// err returns the reason why the node has left Raft after a failure, or nil if it has not.
func (f *fence) err() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.cause
}

// parkUntilClosed blocks the calling goroutine until the node is closed, and then ends that
// goroutine. It is for a goroutine of Raft that has met a failure of the disk or the state. It
// never returns, because Raft would panic on an error, and would treat unsaved data as saved if it
// were told of a success.
func (f *fence) parkUntilClosed() {
	<-f.released
	runtime.Goexit()
}

// releaseParked lets the goroutines exit that [fence.parkUntilClosed] has blocked after a failure.
func (f *fence) releaseParked() { f.releaseOnce.Do(func() { close(f.released) }) }

// tripAndPark takes the node out of Raft, with a formatted error as the reason. It then blocks the
// calling goroutine until the node is closed, and never returns.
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

// A node never destroys data by itself. One that finds that its data is not the cluster's may hold
// the only good copy. It fences itself, also across restarts, and keeps answering DNS queries. An
// operator then either replaces it with a new node, or recovers the cluster from it.

// divergedMarkerFile is the name of a file in the data directory. It exists if the node's data was
// found to differ from the cluster's, holds the reason, and keeps the node out of Raft after a
// restart.
const divergedMarkerFile = "diverged"

// A divergedError is the reason why a node's data cannot be trusted to be the cluster's.
type divergedError struct {
	reason string
}

func (e *divergedError) Error() string { return e.reason }

// divergence returns the reason if this node has left Raft because its data differs from the
// cluster's. It returns nil if the node has not left Raft, or has left for another reason.
func (f *fence) divergence() *divergedError {
	cause, _ := errors.AsType[*divergedError](f.err())
	return cause
}

// markDiverged records in the data directory that this node's data differs from the cluster's, so
// that the node stays out of Raft after a restart. It does nothing if the node has already left
// Raft.
func (f *fence) markDiverged(cause *divergedError) {
	if f.err() != nil {
		return // keep the first cause; also, the node may no longer own the directory
	}
	path := filepath.Join(f.dataDir, divergedMarkerFile)
	if err := disk.WriteCheckedFile(path, cause.reason+"\n"); err != nil {
		f.logger.Error("marking this node's data as diverged", "error", err)
	}
}

// tripAsDiverged takes this node out of Raft because its data differs from the cluster's. The node
// stays out, even after a restart, until an operator has chosen which data to keep.
func (f *fence) tripAsDiverged(cause *divergedError) {
	f.markDiverged(cause)
	f.trip(cause)
}

// handleDiskFailure takes the node out of Raft after its stores have reported cause.
func (f *fence) handleDiskFailure(cause error) {
	if errors.Is(cause, disk.ErrApplied) {
		f.tripAsDiverged(&divergedError{reason: "the leader's log contradicts entries that this node has applied"})
		return
	}
	f.trip(cause)
}

// readDivergedMarker returns the reason why an earlier process found the data in dir to differ from
// the cluster's, or nil if it recorded none.
func readDivergedMarker(dir string) *divergedError {
	text, err := disk.ReadCheckedFile(filepath.Join(dir, divergedMarkerFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return &divergedError{
			reason: fmt.Sprintf("its data is marked as diverged, but the reason is unreadable (%v)", err),
		}
	}
	return &divergedError{reason: strings.TrimSpace(text)}
}

// waitAppliedUnlessDiverged is like [Node.WaitApplied], but fails if this node's data is known to
// differ from the cluster's. The same index may then name another entry here, so having applied it
// proves nothing. Because of the error, other nodes report that this node may still serve or
// deliver a revoked key.
func (n *Node) waitAppliedUnlessDiverged(ctx context.Context, index uint64) error {
	if n.fence.divergence() != nil {
		return errors.New("its data has diverged")
	}
	return n.WaitApplied(ctx, index)
}

// fenceSelfAsDiverged takes this node out of the cluster because the checksum of its state differs
// from the majority's. A leader first transfers leadership to a voter in the majority.
func (c *consistencyChecker) fenceSelfAsDiverged(r consistencyReport) {
	n := c.node
	cause := &divergedError{
		reason: fmt.Sprintf("consistency check at index %d: this node's state differs from the majority's (%s)",
			r.index, r),
	}
	n.fence.markDiverged(cause)
	if n.isLeader() {
		agreeing, _ := r.split()
		for _, m := range n.Members.list() {
			if !m.Voter || !slices.Contains(agreeing, m.ID) {
				continue
			}
			ctx, cancel := context.WithTimeout(n.ctx, leadershipTransferTimeout)
			err := n.Members.transferOwnLeadership(ctx, m.ID)
			cancel()
			if err == nil {
				break
			}
			n.logger.Warn("transferring leadership to a node with the majority's state", "peer", m.ID, "error", err)
		}
	}
	n.fence.trip(cause)
}

// setDataAside moves everything that determines this node's view of the cluster from dir to path.
func setDataAside(dir, path string) error {
	if err := disk.MoveStore(dir, path, divergedMarkerFile, supersededMarkerFile, knownPeersFile); err != nil {
		return fmt.Errorf("moving the data to %s: %w", path, err)
	}
	return nil
}

// divergenceReports holds recent evidence that a machine's data differs from the cluster's. The
// node finds that evidence in the first messages that peers send when they connect. It is safe for
// concurrent use.
type divergenceReports struct {
	mu        sync.Mutex
	bySubject map[string]divergenceReport // keyed by [Issue.Subject]
}

type divergenceReport struct {
	issue      Issue
	recordedAt time.Time
}

func (d *divergenceReports) record(subject string, cause Cause, format string, args ...any) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.bySubject == nil {
		d.bySubject = make(map[string]divergenceReport)
	}
	d.bySubject[subject] = divergenceReport{Issue{Cause: cause, Message: fmt.Sprintf(format, args...)}, time.Now()}
}

// recent returns a new map of the causes and messages that were recorded within peerConflictTTL,
// by subject.
func (d *divergenceReports) recent() map[string]Issue {
	d.mu.Lock()
	defer d.mu.Unlock()
	reasons := make(map[string]Issue)
	for subject, r := range d.bySubject {
		if time.Since(r.recordedAt) <= peerConflictTTL {
			reasons[subject] = r.issue
		}
	}
	return reasons
}

// divergenceIssues returns one issue for each machine, including this one, whose data this node
// has found not to be the cluster's.
func (n *Node) divergenceIssues() (list []Issue) {
	reasons := n.divergenceReports.recent()
	maps.Copy(reasons, n.consistencyChecker.divergenceReasons())
	if cause := n.fence.divergence(); cause != nil {
		reasons[""] = Issue{Message: cause.reason + ". The node receives no updates, and may still serve revoked keys"}
	} else if err := n.removal.checkNotDeleted(); err != nil {
		reasons[""] = Issue{Cause: CauseDeleted, Message: err.Error()}
	}
	for _, subject := range slices.Sorted(maps.Keys(reasons)) {
		issue := reasons[subject]
		issue.Kind, issue.Subject = api.IssueNodeDiverged, subject
		list = append(list, issue)
	}
	return list
}
