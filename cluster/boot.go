package cluster

import (
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"authd/cluster/disk"
	"authd/state"
)

// A bootState is the result of reading a node's own disk, before Raft starts.
type bootState struct {
	state state.State
	// latestConfig is the last Raft configuration on disk. It is empty on a new node.
	latestConfig raft.Configuration
	// committedConfig is the last Raft configuration that is known to be committed.
	committedConfig raft.Configuration
	// hasNoRaftState is set if the disk holds no Raft state at all.
	hasNoRaftState bool
	// minServingIndex is the index that the state must reach before the node may answer DNS
	// queries. It is 0 if the disk still has every entry that the node ever applied.
	minServingIndex      uint64
	snapshotReadDuration time.Duration
	// logTailEntries and logTailBytes are the size of the log after the snapshot, and
	// replayDuration is how long applying it took.
	logTailEntries int
	logTailBytes   int64
	replayDuration time.Duration
	// undecodableIndex is the first entry after the applied index that cannot be decoded, or 0.
	undecodableIndex uint64
}

// A bootStateBuilder builds the state from the newest valid snapshot and from the node's own log up
// to the applied index. It leaves the disk in a condition from which Raft can start: one snapshot,
// and no gap between it and the log.
type bootStateBuilder struct {
	disk       *disk.Store
	dir        string
	now        func() time.Time
	logger     *slog.Logger
	nodeID     string // this node's ID
	knownPeers *knownPeers

	snapshotIndex uint64 // index of the snapshot that was used, or 0
	firstIndex    uint64
	lastIndex     uint64
}

func (b *bootStateBuilder) build() (bootState, error) {
	var s bootState
	if err := b.dropSupersededLog(); err != nil {
		return s, err
	}
	if err := b.readLogBounds(); err != nil {
		return s, err
	}
	if _, err := b.disk.Log.CurrentTerm(); err != nil {
		return s, fmt.Errorf("%w; %s", err, disk.DamagedDataAdvice)
	}
	position := b.disk.Applied.Get()
	start := time.Now()
	st, meta, hasSnapshot, err := b.disk.LoadNewestSnapshot(position.AppliedIndex)
	if err != nil {
		return s, err
	}
	s.state = state.Empty()
	s.snapshotReadDuration = time.Since(start)
	if hasSnapshot {
		s.state = st
		s.latestConfig = meta.Configuration
		s.committedConfig = meta.Configuration
		b.snapshotIndex = meta.Index
	}
	hasState, err := raft.HasExistingState(b.disk.Log, b.disk.Log, b.disk.Snapshots)
	if err != nil {
		return s, fmt.Errorf("reading log store: %w; %s", err, disk.DamagedDataAdvice)
	}
	s.hasNoRaftState = !hasState && position.AppliedIndex == 0
	if b.lastIndex == 0 && !hasState && position.AppliedIndex > 0 {
		return s, fmt.Errorf("the Raft log is missing, although this node had applied index %d, "+
			"and a voter that lost its log must not vote; %s", position.AppliedIndex, disk.DamagedDataAdvice)
	}
	if err := b.dropDamagedCoveredLog(); err != nil {
		return s, err
	}
	contiguous, err := b.replayLog(&s, position.AppliedIndex)
	if err != nil {
		return s, err
	}
	s.minServingIndex = b.minServingIndex(s, hasSnapshot, position.AppliedIndex)
	if !contiguous || max(b.snapshotIndex, b.lastIndex) < position.AppliedIndex {
		config := s.latestConfig
		if !contiguous && hasSnapshot {
			config = meta.Configuration // the log will be deleted
		}
		if b.couldElectItself(config) ||
			len(s.latestConfig.Servers) <= 1 && len(b.knownPeers.listExcept(b.nodeID)) == 0 {
			return s, fmt.Errorf("log entries are lost, and this node is or was the only voter, "+
				"so starting it would lose changes or create a second cluster; %s", disk.DamagedDataAdvice)
		}
		return s, b.abstainUntilCaughtUp(contiguous)
	}
	return s, nil
}

// couldElectItself reports whether config makes this node the only voter.
func (b *bootStateBuilder) couldElectItself(config raft.Configuration) bool {
	voters := slices.DeleteFunc(slices.Clone(config.Servers), func(s raft.Server) bool {
		return s.Suffrage != raft.Voter
	})
	return len(voters) == 1 && string(voters[0].ID) == b.nodeID
}

// dropDamagedCoveredLog deletes the log if its last entry is damaged and the snapshot covers all of
// it. Raft reads the last entry when it starts, and would fail.
func (b *bootStateBuilder) dropDamagedCoveredLog() error {
	if b.lastIndex == 0 || b.lastIndex > b.snapshotIndex {
		return nil
	}
	err := b.disk.Log.GetLog(b.lastIndex, new(raft.Log))
	if err == nil {
		return nil
	}
	b.logger.Error("last log entry is damaged but covered by the snapshot; deleting the log",
		"from", b.firstIndex, "to", b.lastIndex, "error", err)
	if err := b.disk.Log.DeleteRange(b.firstIndex, b.lastIndex); err != nil {
		return err
	}
	return b.readLogBounds()
}

// readLogBounds sets b.firstIndex and b.lastIndex from the log store.
func (b *bootStateBuilder) readLogBounds() error {
	var err error
	if b.firstIndex, err = b.disk.Log.FirstIndex(); err == nil {
		b.lastIndex, err = b.disk.Log.LastIndex()
	}
	if err != nil {
		return fmt.Errorf("%w; %s", err, disk.DamagedDataAdvice)
	}
	return nil
}

// dropSupersededLog deletes a log that a snapshot from the leader replaced, in case the process
// died before Raft could delete it. A log that Raft wrote afterwards begins after the snapshot's
// index and is kept.
func (b *bootStateBuilder) dropSupersededLog() error {
	base := b.disk.Applied.Get().InstalledSnapshotIndex
	if err := b.readLogBounds(); err != nil {
		return err
	}
	if b.firstIndex == 0 || b.firstIndex > base {
		return nil
	}
	b.logger.Info("clearing the log that a snapshot superseded",
		"from", b.firstIndex, "to", b.lastIndex, "snapshot", base)
	return b.disk.Log.DeleteRange(b.firstIndex, b.lastIndex)
}

// A replayEntry is a log entry that has been read and decoded for replay at startup.
type replayEntry struct {
	raft.Log
	commands []state.Entry
	err      error // read or decode error; no further entry follows
}

// These limit the batches that readLog passes to replayLog. The limit on bytes is approximate.
const (
	maxReplayBatchEntries = 64
	maxReplayBatchBytes   = 1 << 20
)

// replayLog applies the log up to appliedIndex. From later entries it takes only configuration
// changes. It stops at the first missing or damaged entry, and reports whether there was none. A
// second goroutine reads and decodes the entries while this one applies them.
func (b *bootStateBuilder) replayLog(s *bootState, appliedIndex uint64) (contiguous bool, err error) {
	start := time.Now()
	batches := make(chan []replayEntry, 4)
	done := make(chan struct{})
	var a applier
	a.beginBatch(s.state)
	defer func() {
		s.state = a.endBatch()
		close(done)
		for range batches { // wait until the reader no longer uses the store
		}
		s.replayDuration = time.Since(start)
	}()
	go func() {
		defer close(batches)
		b.readLog(batches, done, appliedIndex)
	}()
	for batch := range batches {
		for i := range batch {
			e := &batch[i]
			if errors.Is(e.err, raft.ErrLogNotFound) {
				b.logger.Error("log has a gap; ignoring later entries", "missing", e.Index, "last", b.lastIndex)
				return false, nil
			}
			if errors.Is(e.err, disk.ErrCorrupt) {
				b.logger.Error("log entry is damaged; ignoring it and later entries",
					"error", e.err, "last", b.lastIndex)
				return false, nil
			}
			if e.err != nil {
				return false, e.err
			}
			if e.Index > appliedIndex && s.undecodableIndex == 0 {
				if _, err := decodeEntry(&e.Log); err != nil {
					s.undecodableIndex = e.Index
				}
			}
			s.logTailEntries++
			s.logTailBytes += int64(len(e.Data))
			if e.Type == raft.LogConfiguration {
				s.latestConfig = raft.DecodeConfiguration(e.Data)
				if e.Index <= appliedIndex {
					s.committedConfig = s.latestConfig
				}
			}
			if e.Index <= appliedIndex && (e.Type == raft.LogCommand || e.Type == raft.LogConfiguration) {
				a.applyEntry(&e.Log, e.commands)
			}
		}
	}
	return true, nil
}

// readLog sends the entries after the snapshot to batches, and decodes those up to appliedIndex. It
// stops after the first entry that it cannot read.
func (b *bootStateBuilder) readLog(batches chan<- []replayEntry, done <-chan struct{}, appliedIndex uint64) {
	batch := make([]replayEntry, 0, maxReplayBatchEntries)
	size := 0
	for index := b.snapshotIndex + 1; index <= b.lastIndex; index++ {
		var e replayEntry // Its fields must be zero, or they would hide those that the entry has lost.
		if err := b.disk.Log.GetLog(index, &e.Log); errors.Is(err, raft.ErrLogNotFound) ||
			errors.Is(err, disk.ErrCorrupt) {
			e.Index, e.err = index, err
		} else if err != nil {
			e.err = fmt.Errorf("entry %d: %w; %s", index, err, disk.DamagedDataAdvice)
		} else if index <= appliedIndex {
			if e.commands, e.err = decodeEntry(&e.Log); e.err != nil &&
				!errors.Is(e.err, state.ErrIncompatibleRelease) {
				e.err = fmt.Errorf("%w; %s", e.err, disk.DamagedDataAdvice)
			}
		}
		batch, size = append(batch, e), size+len(e.Data)
		if len(batch) < maxReplayBatchEntries && size < maxReplayBatchBytes && index < b.lastIndex && e.err == nil {
			continue
		}
		select {
		case batches <- batch:
		case <-done:
			return
		}
		if e.err != nil {
			return
		}
		batch = make([]replayEntry, 0, maxReplayBatchEntries)
		size = 0
	}
}

// abstainUntilCaughtUp records that this node lost log entries that it may have acknowledged. The
// node neither votes nor starts an election until it has them again. If the log has a gap, it is
// set aside, because Raft cannot start with it and keeping only its first part would bring back an
// old configuration.
func (b *bootStateBuilder) abstainUntilCaughtUp(contiguous bool) error {
	abstainUntil := max(b.disk.Applied.Get().CatchUpIndex, b.disk.Applied.Get().AppliedIndex, b.lastIndex)
	b.logger.Error("log entries are lost; abstaining from elections until caught up", "until", abstainUntil)
	if err := b.disk.Applied.Update(func(v *disk.Position) { v.CatchUpIndex = abstainUntil }); err != nil {
		return err
	}
	if contiguous || b.lastIndex == 0 {
		return nil
	}
	path := disk.NewSetAsidePath(b.dir, b.now())
	if err := b.disk.CopyLog(path); err != nil {
		return fmt.Errorf("setting the damaged log aside: %w; %s", err, disk.DamagedDataAdvice)
	}
	b.logger.Error("the damaged log was set aside", "from", b.firstIndex, "to", b.lastIndex, "path", path)
	return b.disk.Log.DeleteRange(b.firstIndex, b.lastIndex)
}

// minServingIndex returns the index that the state must reach before the node may answer DNS
// queries, or 0 if it has reached it.
func (b *bootStateBuilder) minServingIndex(s bootState, hasSnapshot bool, applied uint64) uint64 {
	if applied == 0 && (hasSnapshot || b.lastIndex > 0) {
		// The applied index was lost, so the node may have served any entry in the log.
		applied = max(b.lastIndex, b.snapshotIndex)
	}
	if applied > s.state.Index() {
		return applied
	}
	return 0
}
