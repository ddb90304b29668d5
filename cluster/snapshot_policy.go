package cluster

import (
	"errors"
	"math"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

const (
	// maxTail and maxReplay are how much log may lie after the last snapshot: what
	// a start has to read, and how long that may take.
	maxTailBytes      = 256 << 20
	maxReplayDuration = 3 * time.Second
	// snapshotRest: after a snapshot, the node makes no other for this many times as long as the
	// snapshot took. If a start would have to replay more than mostReplay, once as long is enough.
	snapshotCooldownFactor = 10
	urgentReplayDuration   = 5 * time.Second
	// apart keeps the nodes from writing snapshots at the same moment: each member begins with a
	// log that is this many percent shorter than the one before it in the list.
	snapshotStaggerPercent = 30

	// minTrailing and maxTrailing bound how many entries are kept behind a
	// snapshot for followers that lag, trailingSize how much.
	minTrailingLogs  = 1024
	maxTrailingLogs  = 200_000
	maxTrailingBytes = 512 << 20
)

// tail is what lies in the log after the last snapshot. Safe for concurrent use.
type logTail struct {
	mu sync.Mutex
	tailSize
	// No snapshot before rest, none at all before least.
	cooldownUntil, urgentCooldownUntil time.Time
}

// tailSize is the size of that part of the log. replay is how long a start would need for it:
// as long as applying the entries took. Their number says little, because an entry may be one
// change or an import of a hundred domains.
type tailSize struct {
	entries, bytes int64
	replayDuration time.Duration
}

func (t *logTail) init(boot bootState) {
	t.tailSize = tailSize{int64(boot.tailEntries), boot.tailBytes, boot.replayDuration}
	if boot.didRestore {
		t.forceSnapshot()
	}
}

func (t *logTail) add(entries int, size int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.entries += int64(entries)
	t.bytes += size
}

// applied adds what applying cost.
func (t *logTail) addReplayDuration(elapsed time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.replayDuration += elapsed
}

// restored makes a snapshot due: to replay a restore is to read its snapshot twice, and
// behind the snapshot its pieces can go.
func (t *logTail) forceSnapshot() { t.addReplayDuration(maxReplayDuration + 1) }

// size is what there is now.
func (t *logTail) size() tailSize {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.tailSize
}

// due says whether a snapshot is to be made by a node with so many members before it.
func (t *logTail) isSnapshotDue(now time.Time, rank int) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case t.entries == 0 || now.Before(t.urgentCooldownUntil):
		return false
	case t.replayDuration > urgentReplayDuration:
		return true
	}
	percent := max(100-snapshotStaggerPercent*int64(rank), 100-2*snapshotStaggerPercent)
	return !now.Before(t.cooldownUntil) && (t.bytes > maxTailBytes*percent/100 || t.replayDuration > maxReplayDuration*time.Duration(percent)/100)
}

// presses is how much the snapshot under way presses, for disk.Config.Hurry. Where the tail
// grows meanwhile, as in a bulk import, being done soon matters more than commits.
func (t *logTail) snapshotUrgency() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case t.replayDuration > urgentReplayDuration || t.bytes > 2*maxTailBytes:
		return 2
	case t.replayDuration > (maxReplayDuration+urgentReplayDuration)/2 || t.bytes > maxTailBytes*3/2:
		return 1
	}
	return 0
}

// trailing is how many entries to keep behind the next snapshot.
func (t *logTail) trailingLogs(minLogs uint64) uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.entries == 0 || t.bytes == 0 {
		return minLogs
	}
	return min(max(uint64(maxTrailingBytes/(t.bytes/t.entries+1)), minLogs), maxTrailingLogs)
}

// made counts a snapshot of the tail as it was when it began, which took so long.
func (t *logTail) recordSnapshot(covered tailSize, elapsed time.Duration, now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.entries, t.bytes, t.replayDuration = t.entries-covered.entries, t.bytes-covered.bytes, t.replayDuration-covered.replayDuration
	t.cooldownUntil, t.urgentCooldownUntil = now.Add(snapshotCooldownFactor*elapsed), now.Add(elapsed)
}

// keepSnapshots makes snapshots when the tail of the log has grown too long to
// be replayed quickly, whatever the number of its entries. It also replaces a damaged one.
func (n *Node) runSnapshotter() {
	tick := time.NewTicker(n.tuning.snapshotCheckInterval)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
		case <-n.fence.tripped:
			return
		case <-n.ctx.Done():
			return
		}
		due := n.logTail.isSnapshotDue(time.Now(), n.memberRank()) || n.disk.Snapshots.IsCorrupt()
		if due && !n.fsm.restorePending.Load() && n.diskMonitor.spaceProblemFor(n.disk.Snapshots.LastSize()) == "" {
			n.takeSnapshot()
		}
	}
}

// before is how many members come before this node in order of their ids.
func (n *Node) memberRank() (count int) {
	for _, m := range n.Members.list() {
		if m.ID < n.config.ID {
			count++
		}
	}
	return count
}

// snapshot makes one snapshot and lets Raft drop the log behind it.
func (n *Node) takeSnapshot() error {
	size := n.logTail.size()
	start := time.Now()
	err := n.raft().ReloadConfig(raft.ReloadableConfig{
		TrailingLogs:      n.logTail.trailingLogs(n.tuning.minTrailingLogs),
		SnapshotInterval:  24 * time.Hour,
		SnapshotThreshold: math.MaxUint64,
		HeartbeatTimeout:  n.tuning.heartbeatTimeout,
		ElectionTimeout:   n.tuning.electionTimeout,
	})
	if err == nil {
		done := make(chan error, 1)
		go func() { done <- n.raft().Snapshot().Error() }() // blocks forever on a fenced node
		select {
		case err = <-done:
		case <-n.fence.tripped:
			return errFenced
		}
	}
	elapsed := time.Since(start)
	switch {
	case errors.Is(err, raft.ErrNothingNewToSnapshot):
		size, err = tailSize{}, nil
	case err != nil:
		n.logger.Warn("making snapshot", "error", err)
		size, elapsed = tailSize{}, max(elapsed, n.tuning.snapshotCheckInterval)
	default:
		n.logger.Info("snapshot made", "index", n.fsm.current().Index(), "took", elapsed)
	}
	n.logTail.recordSnapshot(size, elapsed, time.Now())
	return err
}
