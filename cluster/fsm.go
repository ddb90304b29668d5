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

// fsm carries committed entries into the machine and the machine into the tree.
// Raft calls its methods from one goroutine; readers come from anywhere.
type fsm struct {
	zoneIndex   *zone.Index
	appliedFile *disk.Applied
	fence       *fence
	logger      *slog.Logger
	// adopted is called when a leader's snapshot replaces the machine, restored after an
	// operator's restore has replaced it. replaced is called for both, before readers see the
	// new machine.
	onSnapshotInstalled func(*raft.SnapshotMeta) error
	onBackupRestored    func()
	onStateReplaced     func(before audit.Log)
	// raised notes the storage version of the next machine, before anything of that storage version is on the disk.
	saveStorageVersion func(state.StorageVersion) error
	// void notes that the next start must give up this node's data.
	markDiverged func(reason string) error
	// committed is called when entries are known to be committed, before they are applied.
	onCommit func(index uint64)
	// checks gets the machine after each entry at which all nodes compare their machines.
	onCheckpoint func(state.State)

	currentState atomic.Pointer[state.State]
	// restoring: a whole state is being read in.
	loadingSnapshot atomic.Bool
	// open: an operator's restore has begun in the log and not ended.
	restorePending atomic.Bool
	// settled is the last committed list of members; nil if it is not known.
	committedConfig atomic.Pointer[raft.Configuration]
	// history has the machines of before.
	history ixfrHistory
	// installed counts the snapshots that replaced the machine.
	installCount atomic.Uint64

	// Only Raft's goroutine uses the fields from here to applier.
	//
	// startedAt is the index of the machine that was built from disk, before Raft ran. Raft
	// feeds the entries up to it once more, and they are skipped. A snapshot from the leader
	// clears it (index contract, rule 4).
	bootIndex           uint64
	lastDeliveredIndex  uint64 // the last entry that Raft fed
	consecutiveInstalls int    // how many snapshots replaced the machine since the last applied entry
	applier             applier

	// spent gets the time that applying took, for the snapshot policy.
	onApplyDuration func(time.Duration)

	// mu guards changed, which is closed and replaced after every publication.
	mu      sync.Mutex
	changed chan struct{}
}

// newFSM continues from the machine that was built from disk.
func newFSM(boot bootState, zoneIndex *zone.Index, applied *disk.Applied, fence *fence, logger *slog.Logger) *fsm {
	s := &fsm{
		zoneIndex: zoneIndex, appliedFile: applied, fence: fence, logger: logger,
		onSnapshotInstalled: func(*raft.SnapshotMeta) error { return nil }, markDiverged: func(string) error { return nil },
		saveStorageVersion: func(state.StorageVersion) error { return nil }, onBackupRestored: func() {}, onStateReplaced: func(audit.Log) {},
		onCommit: func(uint64) {}, onCheckpoint: func(state.State) {}, onApplyDuration: func(time.Duration) {},
		bootIndex: boot.state.Index(),
		applier:   applier{buildZoneIndex: true, pending: boot.pendingRestore},
		changed:   make(chan struct{}),
	}
	s.committedConfig.Store(&boot.committedConfig)
	s.currentState.Store(&boot.state)
	s.history.reset(boot.state)
	s.restorePending.Store(boot.pendingRestore != nil)
	return s
}

// applied is what the proposer of a log entry gets.
type applyResult struct {
	index   uint64
	results []state.Result
}

// Apply implements raft.FSM.
func (s *fsm) Apply(l *raft.Log) any { return s.ApplyBatch([]*raft.Log{l})[0] }

// ApplyBatch implements raft.BatchingFSM. It applies many entries, then writes the applied
// index once, and publishes once. If an entry cannot be applied, the node stops taking part:
// skipping the entry would make this replica differ from the others.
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
			s.committedConfig.Store(&config)
		}
		if l.Index <= s.bootIndex {
			continue
		}
		if l.Index <= a.batch.Index() {
			return nil, fmt.Errorf("entry %d after index %d: this replica does not follow the log", l.Index, a.batch.Index())
		}
		e, err := decodeEntry(l)
		if err != nil {
			return nil, err
		}
		s.loadingSnapshot.Store(e.step.isEnd())
		if responses[i], err = a.applyEntry(l, e); err != nil {
			return nil, err
		}
		if a.batch.ConsistencyCheckRequested() { // nodes compare their machines at this entry, not at the batch's end
			s.onCheckpoint(a.currentState())
		}
		if s.history.enabled {
			s.history.record(a.currentState())
		}
	}
	s.loadingSnapshot.Store(false)
	s.restorePending.Store(a.pending != nil)
	return responses, s.publish(old)
}

// publish makes the result of the entries visible: first it writes the applied index, then it
// changes the DNS answers, and last it replaces the machine.
func (s *fsm) publish(old state.State) error {
	st := s.applier.endBatch()
	if st.Index() == old.Index() {
		return nil
	}
	s.consecutiveInstalls = 0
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
	st.Publish(e, old, s.applier.changes)
	e.Commit()
	s.history.publish(st, s.applier.changes.DomainCount())
	s.setCurrent(st)
	return nil
}

// replace publishes a machine that may have nothing in common with the old one.
func (s *fsm) replaceState(source string, zoneIndex *zone.Index, old, st state.State) {
	s.history.reset(st)
	s.zoneIndex.ReplaceWith(zoneIndex)
	s.setCurrent(st)
	// The old state is garbage now. An idle node would keep that memory for a long time.
	go debug.FreeOSMemory()
	s.logger.Info("state replaced by "+source, "index", st.Index(), "was", old.Index())
}

// show makes a machine the current one. It comes last, because whoever reads the machine's
// index may rely on two things: DNS answers with this state, and a restart does not lose it.
func (s *fsm) setCurrent(st state.State) {
	s.currentState.Store(&st)
	s.notifyChanged()
}

// current is the machine as published.
func (s *fsm) current() state.State { return *s.currentState.Load() }

// announce wakes the goroutines that wait for an index.
func (s *fsm) notifyChanged() {
	s.mu.Lock()
	defer s.mu.Unlock()
	close(s.changed)
	s.changed = make(chan struct{})
}

// next is closed by the next publication.
func (s *fsm) nextChange() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.changed
}

var (
	errReplayIncomplete = errors.New("the log was not fed past the index this node started at; try again later")
	errRestorePending   = errors.New("a restore is under way, and only the log has its snapshot; try again later")
)

// Snapshot implements raft.FSM. It copies a small struct. After a start, it refuses until Raft
// has fed all entries that the machine already has. Before that, Raft would label the snapshot
// with too low an index, and entries would be applied twice.
func (s *fsm) Snapshot() (raft.FSMSnapshot, error) {
	if s.lastDeliveredIndex < s.bootIndex {
		return nil, errReplayIncomplete
	}
	if s.applier.pending != nil {
		return nil, errRestorePending
	}
	return &fsmSnapshot{state: s.current(), fsm: s, installCount: s.installCount.Load()}, nil
}

// Restore implements raft.FSM: it replaces the machine, whatever its index was.
func (s *fsm) Restore(r io.ReadCloser) error {
	s.loadingSnapshot.Store(true)
	s.installCount.Add(1)
	defer s.loadingSnapshot.Store(false)
	st, meta, err := disk.ReadSnapshot(r, s.current())
	if err != nil {
		return err // it says which snapshot
	}
	s.consecutiveInstalls++
	if s.consecutiveInstalls > maxConsecutiveInstalls {
		s.fenceSnapshotLoop(meta)
	}
	// Write this before anybody sees the new state. From here on, the log up to this index is
	// void, even if the process dies before Raft has cleared it.
	if err = s.saveStorageVersion(st.StorageVersion()); err == nil {
		err = s.appliedFile.Update(func(v *disk.Position) { v.Index, v.RestoreIndex = meta.Index, meta.Index })
	}
	if err == nil {
		err = s.onSnapshotInstalled(meta)
	}
	if err != nil {
		s.fence.tripAndPark("restoring snapshot %s: %w", meta.ID, err)
	}
	s.committedConfig.Store(&meta.Configuration)
	s.bootIndex, s.lastDeliveredIndex = 0, meta.Index
	s.applier.abortRestore() // no node makes a snapshot while a restore is open
	s.restorePending.Store(false)
	old := s.current()
	s.onStateReplaced(*old.AuditLog())
	s.replaceState("a snapshot", st.BuildIndex(), old, st)
	return nil
}

// maxInstalls is how many snapshots may replace the machine one after the other. If a
// follower's log contradicts the leader's, the leader may send snapshots forever, each a long
// transfer (hashicorp/raft issue 697). The known causes are fixed in cluster/disk (logBase).
// This limit ends unknown ones.
const maxConsecutiveInstalls = 3

// livelocked stops this node's part in the cluster, and notes that its data are to be given up.
// The next process begins with nothing, so its log cannot contradict the leader's.
func (s *fsm) fenceSnapshotLoop(meta *raft.SnapshotMeta) {
	cause := fmt.Errorf("%d snapshots were installed one after the other and no entry followed: snapshot %s is not taken", s.consecutiveInstalls-1, meta.ID)
	if err := s.markDiverged(cause.Error()); err != nil {
		s.logger.Error("noting that this node's state is void", "error", err)
	}
	s.fence.tripAndPark("%w", cause)
}

// snapshot is a machine on its way into a snapshot.
type fsmSnapshot struct {
	state        state.State
	fsm          *fsm
	installCount uint64 // fsm.installed when the snapshot was made
}

// Persist implements raft.FSMSnapshot.
func (snap *fsmSnapshot) Persist(sink raft.SnapshotSink) error {
	if err := disk.WriteSnapshot(sink, snap.state); err != nil {
		return err // it says what
	}
	// If the leader's snapshot has replaced the state meanwhile, this snapshot is too old. Raft
	// would take it for the newest one and find a hole between it and the log.
	if snap.fsm.installCount.Load() != snap.installCount {
		return fmt.Errorf("writing snapshot %d: another has replaced the state meanwhile", snap.state.Index())
	}
	// A snapshot beyond the durable applied index would not be trusted at the next start.
	return snap.fsm.appliedFile.Sync(snap.state.Index())
}

// Release implements raft.FSMSnapshot.
func (snap *fsmSnapshot) Release() {}
