package cluster

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"authd/cluster/disk"
	"authd/cluster/state"
	"authd/cluster/state/audit"
	"authd/zone"
)

// An fsm implements [raft.FSM]. It applies committed entries to the state and publishes the result
// to the zone index. Raft calls its methods from a single goroutine, but any goroutine may read the
// current state.
type fsm struct {
	zoneIndex   *zone.Index
	appliedFile *disk.AppliedIndexFile
	fence       *fence
	logger      *slog.Logger
	// onSnapshotInstalled is called when a snapshot from the leader replaces the state, and
	// onBackupRestored after an operator's restore has replaced it. onStateReplaced is called in
	// both cases, before readers see the new state.
	onSnapshotInstalled func(*raft.SnapshotMeta) error
	onBackupRestored    func()
	onStateReplaced     func(before audit.Log)
	// saveStorageVersion records the storage version of the next state, before that state is marked
	// as applied on disk.
	saveStorageVersion func(state.StorageVersion) error
	// fenceAsDiverged fences the node, also across restarts.
	fenceAsDiverged func(*divergedError)
	// onCommit is called with the index of committed entries, before they are applied.
	onCommit func(index uint64)
	// onConfigCommitted receives the previous value of committedConfig after each change.
	onConfigCommitted func(previous *raft.Configuration)
	// onConsistencyCheckpoint receives the state after each entry that requests a consistency
	// check.
	onConsistencyCheckpoint func(state.State)

	currentState atomic.Pointer[state.State]
	// loadingSnapshot is set while a whole state is being read.
	loadingSnapshot atomic.Bool
	// restorePending is set while an operator's restore is in progress in the log.
	restorePending atomic.Bool
	// committedConfig is the last committed Raft configuration, or nil if it is unknown.
	committedConfig atomic.Pointer[raft.Configuration]
	// ixfrHistory holds earlier states for incremental zone transfers.
	ixfrHistory ixfrHistory
	// numSnapshotInstalls counts the calls of Restore.
	numSnapshotInstalls atomic.Uint64

	// Only Raft's FSM goroutine uses the fields from here to applier.
	//
	// bootIndex is the index of the state that was built from disk before Raft started. Raft
	// delivers the entries up to it again, and they are skipped. A snapshot from the leader resets
	// it to 0 (index contract, rule 4).
	bootIndex                   uint64
	lastDeliveredIndex          uint64 // index of the last entry that Raft delivered
	consecutiveSnapshotInstalls int    // snapshots installed since the last applied entry
	applier                     applier

	// onApplyDuration receives the time that each batch took to apply, for the snapshot policy.
	onApplyDuration func(time.Duration)

	// mu guards stateChanged, which is closed and replaced whenever a new state is published.
	mu           sync.Mutex
	stateChanged chan struct{}
}

// newFSM returns an fsm that continues from the state that was built from disk.
func newFSM(boot bootState, zoneIndex *zone.Index, applied *disk.AppliedIndexFile, fence *fence, logger *slog.Logger) *fsm {
	s := &fsm{
		zoneIndex: zoneIndex, appliedFile: applied, fence: fence, logger: logger,
		onSnapshotInstalled:     func(*raft.SnapshotMeta) error { return nil },
		fenceAsDiverged:         func(cause *divergedError) { fence.trip(cause) },
		saveStorageVersion:      func(state.StorageVersion) error { return nil },
		onBackupRestored:        func() {},
		onStateReplaced:         func(audit.Log) {},
		onCommit:                func(uint64) {},
		onConsistencyCheckpoint: func(state.State) {},
		onApplyDuration:         func(time.Duration) {},
		bootIndex:               boot.state.Index(),
		applier:                 applier{restoreBuildsZoneIndex: true, pendingRestore: boot.pendingRestore},
		stateChanged:            make(chan struct{}),
	}
	s.onConfigCommitted = func(*raft.Configuration) {}
	s.committedConfig.Store(&boot.committedConfig)
	s.currentState.Store(&boot.state)
	s.ixfrHistory.reset(boot.state)
	s.restorePending.Store(boot.pendingRestore != nil)
	return s
}

// An applyResult is the FSM's response to a log entry that contains commands.
type applyResult struct {
	index   uint64
	results []state.Result
}

// Apply implements raft.FSM.
func (s *fsm) Apply(l *raft.Log) any { return s.ApplyBatch([]*raft.Log{l})[0] }

// ApplyBatch implements [raft.BatchingFSM]. It applies all entries, and then writes the applied
// index and publishes the state once. If an entry cannot be applied, it fences the node, because
// skipping the entry would make this replica diverge.
func (s *fsm) ApplyBatch(logs []*raft.Log) []any {
	s.onCommit(logs[len(logs)-1].Index)
	start := time.Now()
	responses, err := s.applyLogs(logs)
	if err != nil {
		s.fence.tripAndPark("applying the log: %w", err)
	}
	s.onApplyDuration(time.Since(start))
	return responses
}

func (s *fsm) applyLogs(logs []*raft.Log) (responses []any, err error) {
	defer func() {
		if r := recover(); r != nil {
			s.logger.Error("panic while applying", "panic", r, "stack", string(debug.Stack()))
			err = fmt.Errorf("panic between %d and %d: %v", logs[0].Index, logs[len(logs)-1].Index, r)
		}
	}()
	old, a := s.current(), &s.applier
	a.beginBatch(old)
	responses = make([]any, len(logs))
	for i, l := range logs {
		s.lastDeliveredIndex = l.Index
		if l.Type == raft.LogConfiguration {
			config := raft.DecodeConfiguration(l.Data)
			s.onConfigCommitted(s.committedConfig.Swap(&config))
		}
		if l.Index <= s.bootIndex {
			continue
		}
		if l.Index <= a.batch.Index() {
			return nil, fmt.Errorf("unexpected entry %d after index %d: this replica has diverged from the log", l.Index, a.batch.Index())
		}
		e, err := decodeEntry(l)
		if err != nil {
			return nil, err
		}
		s.loadingSnapshot.Store(e.restoreStep.isEnd())
		if responses[i], err = a.applyEntry(l, e); err != nil {
			return nil, err
		}
		if a.batch.ConsistencyCheckRequested() {
			// Nodes compare their states at this entry, not at the end of the batch.
			s.onConsistencyCheckpoint(a.currentState())
		}
		if s.ixfrHistory.hasSecondaries {
			s.ixfrHistory.record(a.currentState())
		}
	}
	s.loadingSnapshot.Store(false)
	s.restorePending.Store(a.pendingRestore != nil)
	return responses, s.publish(old)
}

// publish makes the applied entries visible. It first writes the applied index, then updates the
// DNS answers, and finally replaces the current state.
func (s *fsm) publish(old state.State) error {
	st := s.applier.endBatch()
	if st.Index() == old.Index() {
		return nil
	}
	s.consecutiveSnapshotInstalls = 0
	if st.StorageVersion() != old.StorageVersion() {
		if err := s.saveStorageVersion(st.StorageVersion()); err != nil {
			return err
		}
	}
	if err := s.appliedFile.Advance(st.Index()); err != nil {
		return err
	}
	if s.applier.didRestore {
		s.onStateReplaced(s.applier.auditBeforeRestore)
		s.replaceState("a restore", s.applier.zoneIndexAfterRestore(st), old, st)
		s.onBackupRestored()
		return nil
	}
	e := s.zoneIndex.Edit()
	st.PublishChangesToIndex(e, old, s.applier.changes)
	e.Commit()
	s.ixfrHistory.publish(st, s.applier.changes.DomainCount())
	s.setCurrent(st)
	return nil
}

// replaceState publishes a state that may have nothing in common with the old one. source names its
// origin for the log.
func (s *fsm) replaceState(source string, zoneIndex *zone.Index, old, st state.State) {
	s.ixfrHistory.reset(st)
	s.zoneIndex.ReplaceWith(zoneIndex)
	s.setCurrent(st)
	// The old state is garbage now. An idle node would keep that memory for a long time.
	go debug.FreeOSMemory()
	s.logger.Info("state replaced by "+source, "index", st.Index(), "previous_index", old.Index())
}

// setCurrent makes st the current state. It must be the last step of publishing, because a caller
// that sees the state's index assumes that DNS answers reflect it and that a restart does not lose
// it.
func (s *fsm) setCurrent(st state.State) {
	s.currentState.Store(&st)
	s.notifyChanged()
}

// current returns the most recently published state.
func (s *fsm) current() state.State { return *s.currentState.Load() }

// notifyChanged wakes the goroutines that wait on the channel from nextChange.
func (s *fsm) notifyChanged() {
	s.mu.Lock()
	defer s.mu.Unlock()
	close(s.stateChanged)
	s.stateChanged = make(chan struct{})
}

// nextChange returns a channel that is closed when the next state is published.
func (s *fsm) nextChange() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.stateChanged
}

var (
	errReplayIncomplete = errors.New("log replay has not reached the index at which this node started; try again later")
	errRestorePending   = errors.New("a restore is in progress, and its snapshot exists only in the log; try again later")
)

// Snapshot implements [raft.FSM]. It only copies a small struct. After startup, it fails until Raft
// has delivered all entries that the state already includes. Before that, Raft would label the
// snapshot with too low an index, and entries would be applied twice.
func (s *fsm) Snapshot() (raft.FSMSnapshot, error) {
	if s.lastDeliveredIndex < s.bootIndex {
		return nil, errReplayIncomplete
	}
	if s.applier.pendingRestore != nil {
		return nil, errRestorePending
	}
	return &fsmSnapshot{state: s.current(), fsm: s, numSnapshotInstalls: s.numSnapshotInstalls.Load()}, nil
}

// Restore implements [raft.FSM]. It replaces the state, regardless of its index.
func (s *fsm) Restore(r io.ReadCloser) error {
	s.loadingSnapshot.Store(true)
	s.numSnapshotInstalls.Add(1)
	defer s.loadingSnapshot.Store(false)
	st, meta, err := disk.ReadSnapshot(r, s.current())
	if err != nil {
		return err // the error already names the snapshot
	}
	s.consecutiveSnapshotInstalls++
	if s.consecutiveSnapshotInstalls > maxConsecutiveSnapshotInstalls {
		s.fenceAsDiverged(&divergedError{reason: fmt.Sprintf(
			"%d consecutive snapshots were installed without a log entry", maxConsecutiveSnapshotInstalls)})
		s.fence.parkUntilClosed()
	}
	// Record the snapshot before any reader sees the new state. From here on, the log up to this
	// index is obsolete, even if the process dies before Raft has deleted it.
	if err = s.saveStorageVersion(st.StorageVersion()); err == nil {
		err = s.appliedFile.Update(func(v *disk.Position) { v.AppliedIndex, v.InstalledSnapshotIndex = meta.Index, meta.Index })
	}
	if err == nil {
		err = s.onSnapshotInstalled(meta)
	}
	if err != nil {
		s.fence.tripAndPark("restoring snapshot %s: %w", meta.ID, err)
	}
	s.onConfigCommitted(s.committedConfig.Swap(&meta.Configuration))
	s.bootIndex, s.lastDeliveredIndex = 0, meta.Index
	s.applier.abortRestore() // no node takes a snapshot during a restore, so this one has ended
	s.restorePending.Store(false)
	old := s.current()
	s.onStateReplaced(*old.AuditLog())
	s.replaceState("a snapshot", st.BuildDNSIndex(), old, st)
	return nil
}

// maxConsecutiveSnapshotInstalls limits the snapshots that are installed without an applied entry
// between them. If a follower's log conflicts with the leader's, the leader may send snapshots
// forever (hashicorp/raft issue 697). Package cluster/disk fixes the known causes, and this limit
// catches the unknown ones.
const maxConsecutiveSnapshotInstalls = 3

// An fsmSnapshot implements [raft.FSMSnapshot] for an immutable state.
type fsmSnapshot struct {
	state               state.State
	fsm                 *fsm
	numSnapshotInstalls uint64 // value of fsm.numSnapshotInstalls when the snapshot was taken
}

// Persist implements raft.FSMSnapshot.
func (snap *fsmSnapshot) Persist(sink raft.SnapshotSink) error {
	if err := disk.WriteSnapshot(sink, snap.state); err != nil {
		return err // the error already has context
	}
	// If a snapshot from the leader has replaced the state in the meantime, this one is obsolete.
	// Raft would treat it as the newest and find a gap between it and the log.
	if snap.fsm.numSnapshotInstalls.Load() != snap.numSnapshotInstalls {
		return fmt.Errorf("writing snapshot %d: another snapshot has replaced the state", snap.state.Index())
	}
	// A snapshot beyond the durable applied index would not be trusted at the next start.
	return snap.fsm.appliedFile.Sync(snap.state.Index())
}

// Release implements raft.FSMSnapshot.
func (snap *fsmSnapshot) Release() {}
