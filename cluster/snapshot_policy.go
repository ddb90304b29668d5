package cluster

import (
	"errors"
	"math"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

const (
	// maxLogTailBytes and maxReplayDuration limit the log after the last snapshot: how much a
	// restart has to read, and how long applying it may take.
	maxLogTailBytes   = 256 << 20
	maxReplayDuration = 3 * time.Second
	// After a snapshot, the node waits snapshotCooldownFactor times as long as it took before it
	// takes the next. If replaying the log would take longer than urgentReplayDuration, the factor
	// is 1.
	snapshotCooldownFactor = 10
	urgentReplayDuration   = 5 * time.Second
	// snapshotStaggerPercent keeps the nodes from taking snapshots at the same time. The limits are
	// lower by this percentage on the second member, and by twice as much on all later ones.
	snapshotStaggerPercent = 30

	// These bound the log that is kept before a snapshot's index for lagging followers, in entries
	// and in bytes.
	minTrailingLogs  = 1024
	maxTrailingLogs  = 200_000
	maxTrailingBytes = 512 << 20
)

// A logTail tracks the part of the log after the last snapshot, and decides when the next snapshot
// is due. It is safe for concurrent use.
type logTail struct {
	mu sync.Mutex
	logTailSize
	// No regular snapshot is due before cooldownUntil, and no urgent one before
	// urgentCooldownUntil.
	cooldownUntil, urgentCooldownUntil time.Time
}

// A logTailSize measures the log after the last snapshot. replayDuration estimates how long a
// restart would need for it, from the time that applying the entries took. The number of entries
// would be a poor estimate, because one entry may hold a single change or an import of a hundred
// domains.
type logTailSize struct {
	entries, bytes int64
	replayDuration time.Duration
}

func (t *logTail) init(boot bootState) {
	t.logTailSize = logTailSize{int64(boot.logTailEntries), boot.logTailBytes, boot.replayDuration}
}

func (t *logTail) add(entries int, size int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.entries += int64(entries)
	t.bytes += size
}

// addReplayDuration adds the time that a batch of entries took to apply.
func (t *logTail) addReplayDuration(elapsed time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.replayDuration += elapsed
}

// size returns the current size of the tail.
func (t *logTail) size() logTailSize {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.logTailSize
}

// isSnapshotDue reports whether a node should take a snapshot now. rank is its position among the
// members, in order of ID. The limits depend on it, so that the nodes do not all take snapshots at
// once.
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
	return !now.Before(t.cooldownUntil) && (t.bytes > maxLogTailBytes*percent/100 ||
		t.replayDuration > maxReplayDuration*time.Duration(percent)/100)
}

// snapshotUrgency returns how urgent the snapshot in progress is, from 0 to 2. If the tail keeps
// growing, as in a bulk import, finishing the snapshot matters more than the latency of commits.
func (t *logTail) snapshotUrgency() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case t.replayDuration > urgentReplayDuration || t.bytes > 2*maxLogTailBytes:
		return 2
	case t.replayDuration > (maxReplayDuration+urgentReplayDuration)/2 || t.bytes > maxLogTailBytes*3/2:
		return 1
	}
	return 0
}

// trailingLogs returns how many log entries Raft should keep after the next snapshot, so that a
// follower that lags can catch up without the snapshot. That is as many entries of average size as
// fit in maxTrailingBytes, but at least minLogs and at most maxTrailingLogs.
func (t *logTail) trailingLogs(minLogs uint64) uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.entries == 0 || t.bytes == 0 {
		return minLogs
	}
	return min(max(uint64(maxTrailingBytes/(t.bytes/t.entries+1)), minLogs), maxTrailingLogs)
}

// recordSnapshot subtracts the part of the tail that a finished snapshot covers, and starts the
// cooldown. elapsed is how long the snapshot took.
func (t *logTail) recordSnapshot(covered logTailSize, elapsed time.Duration, now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.entries -= covered.entries
	t.bytes -= covered.bytes
	t.replayDuration -= covered.replayDuration
	t.cooldownUntil = now.Add(snapshotCooldownFactor * elapsed)
	t.urgentCooldownUntil = now.Add(elapsed)
}

// runSnapshotter takes a snapshot whenever the tail of the log has grown too long to replay
// quickly, regardless of its number of entries. It also replaces a damaged snapshot.
func (n *Node) runSnapshotter() {
	for range ticks(n.ctx, n.tuning.snapshotCheckInterval) {
		if n.fence.err() != nil {
			return
		}
		rank := 0
		for _, m := range n.Members.list() {
			if m.ID < n.config.ID {
				rank++
			}
		}
		due := n.logTail.isSnapshotDue(time.Now(), rank) || n.disk.Snapshots.IsCorrupt()
		if due && n.diskMonitor.checkSpace(n.disk.Snapshots.NewestSize()) == nil {
			n.takeSnapshot()
		}
	}
}

// takeSnapshot takes a snapshot and lets Raft compact the log.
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
		size, err = logTailSize{}, nil
	case err != nil:
		n.logger.Warn("taking snapshot", "error", err)
		size = logTailSize{}
		elapsed = max(elapsed, n.tuning.snapshotCheckInterval)
	default:
		n.logger.Info("snapshot saved", "index", n.State().Index(), "duration", elapsed)
	}
	n.logTail.recordSnapshot(size, elapsed, time.Now())
	return err
}
