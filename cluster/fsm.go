package cluster

import (
	"errors"
	"fmt"
	"io"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"authd/cluster/disk"
	"authd/state"
	"authd/zone"
)

// An fsm implements [raft.FSM]. It applies committed entries to the state and publishes the result
// to the zone index. Raft calls its methods from a single goroutine, but any goroutine may read the
// current state.
type fsm struct {
	node      *Node
	zoneIndex *zone.Index

	currentState atomic.Pointer[state.State]
	// loadingSnapshot is set while a whole state is being read.
	loadingSnapshot atomic.Bool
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

	// mu guards stateChanged, which is closed and replaced whenever a new state is published.
	mu           sync.Mutex
	stateChanged chan struct{}
}

// newFSM returns an fsm that continues from st, the state that was built from disk.
func newFSM(n *Node, st state.State) *fsm {
	boot, start := n.boot, time.Now()
	f := &fsm{
		node:         n,
		zoneIndex:    st.BuildDNSIndex(),
		bootIndex:    st.Index(),
		stateChanged: make(chan struct{}),
	}
	n.logger.Info("state loaded", "index", st.Index(), "domains", st.DomainCount(),
		"read", boot.snapshotReadDuration, "tail", boot.logTailEntries, "replay", boot.replayDuration,
		"published", time.Since(start))
	f.committedConfig.Store(&boot.committedConfig)
	f.currentState.Store(&st)
	f.ixfrHistory.reset(st)
	return f
}

// An applyResult is the FSM's response to a log entry that contains commands.
type applyResult struct {
	index   uint64
	results []state.Result
}

// Apply implements raft.FSM.
func (f *fsm) Apply(l *raft.Log) any { return f.ApplyBatch([]*raft.Log{l})[0] }

// ApplyBatch implements [raft.BatchingFSM]. It applies all entries, and then writes the applied
// index and publishes the state once. If an entry cannot be applied, it fences the node, because
// skipping the entry would make this node's state differ from that of the others.
func (f *fsm) ApplyBatch(logs []*raft.Log) []any {
	if t := f.node.raftTransport; t != nil {
		t.advanceCommitIndex(logs[len(logs)-1].Index)
	}
	start := time.Now()
	responses, err := f.applyLogs(logs)
	if err != nil {
		f.node.fence.tripAndPark("applying the log: %w", err)
	}
	f.node.logTail.addReplayDuration(time.Since(start))
	return responses
}

func (f *fsm) applyLogs(logs []*raft.Log) (responses []any, err error) {
	defer func() {
		if r := recover(); r != nil {
			f.node.logger.Error("panic while applying", "panic", r, "stack", string(debug.Stack()))
			err = fmt.Errorf("panic between %d and %d: %v", logs[0].Index, logs[len(logs)-1].Index, r)
		}
	}()
	old, a := f.current(), &f.applier
	a.beginBatch(old)
	responses = make([]any, len(logs))
	for i, l := range logs {
		f.lastDeliveredIndex = l.Index
		if l.Type == raft.LogConfiguration {
			config := raft.DecodeConfiguration(l.Data)
			f.node.Members.disconnectRemoved(f.committedConfig.Swap(&config))
		}
		if l.Index <= f.bootIndex {
			continue
		}
		if l.Index <= a.batch.Index() {
			return nil, fmt.Errorf("unexpected entry %d after index %d: this replica has diverged from the log",
				l.Index, a.batch.Index())
		}
		e, err := decodeEntry(l)
		if err != nil {
			return nil, err
		}
		responses[i] = a.applyEntry(l, e)
		if a.batch.ConsistencyCheckRequested() {
			// Nodes compare their states at this entry, not at the end of the batch.
			f.node.consistencyChecker.addCheckpoint(a.currentState())
		}
		if f.ixfrHistory.hasSecondaries {
			f.ixfrHistory.record(a.currentState())
		}
	}
	return responses, f.publish(old)
}

// publish makes the applied entries visible. It first writes the applied index, then updates the
// DNS answers, and finally replaces the current state.
func (f *fsm) publish(old state.State) error {
	st := f.applier.endBatch()
	if st.Index() == old.Index() {
		return nil
	}
	f.consecutiveSnapshotInstalls = 0
	if st.StorageVersion() != old.StorageVersion() {
		if err := f.node.disk.SetStorageVersion(st.StorageVersion()); err != nil {
			return err
		}
	}
	if err := f.node.disk.Applied.Advance(st.Index()); err != nil {
		return err
	}
	e := f.zoneIndex.Edit()
	st.PublishChangesToIndex(e, old, f.applier.changes)
	e.Commit()
	f.ixfrHistory.publish(st, f.applier.changes.DomainCount())
	f.setCurrent(st)
	return nil
}

// replaceState publishes a state that may have nothing in common with the old one.
func (f *fsm) replaceState(old, st state.State) {
	f.ixfrHistory.reset(st)
	f.zoneIndex.ReplaceWith(st.BuildDNSIndex())
	f.setCurrent(st)
	// The old state is garbage now. An idle node would keep that memory for a long time.
	go debug.FreeOSMemory()
	f.node.logger.Info("state replaced by a snapshot", "index", st.Index(), "previous_index", old.Index())
}

// setCurrent makes st the current state. It must be the last step of publishing, because a caller
// that sees the state's index assumes that DNS answers reflect it and that a restart does not lose
// it.
func (f *fsm) setCurrent(st state.State) {
	f.currentState.Store(&st)
	f.notifyChanged()
}

// current returns the most recently published state.
func (f *fsm) current() state.State { return *f.currentState.Load() }

// notifyChanged wakes the goroutines that wait on the channel from nextChange.
func (f *fsm) notifyChanged() {
	f.mu.Lock()
	defer f.mu.Unlock()
	close(f.stateChanged)
	f.stateChanged = make(chan struct{})
}

// nextChange returns a channel that is closed when the next state is published.
func (f *fsm) nextChange() <-chan struct{} {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.stateChanged
}

var errReplayIncomplete = errors.New("log replay has not reached the index at which this node started; try again later")

// Snapshot implements [raft.FSM]. It only copies a small struct. After startup, it fails until Raft
// has delivered all entries that the state already includes. Before that, Raft would label the
// snapshot with too low an index, and entries would be applied twice.
func (f *fsm) Snapshot() (raft.FSMSnapshot, error) {
	if f.lastDeliveredIndex < f.bootIndex {
		return nil, errReplayIncomplete
	}
	return &fsmSnapshot{state: f.current(), fsm: f, numSnapshotInstalls: f.numSnapshotInstalls.Load()}, nil
}

// Restore implements [raft.FSM]. It replaces the state, regardless of its index.
func (f *fsm) Restore(r io.ReadCloser) error {
	f.loadingSnapshot.Store(true)
	f.numSnapshotInstalls.Add(1)
	defer f.loadingSnapshot.Store(false)
	st, meta, err := disk.ReadSnapshot(r, f.current())
	if err != nil {
		return err // the error already names the snapshot
	}
	f.consecutiveSnapshotInstalls++
	if f.consecutiveSnapshotInstalls > maxConsecutiveSnapshotInstalls {
		f.node.fence.tripAsDiverged(&divergedError{reason: fmt.Sprintf(
			"%d consecutive snapshots were installed without a log entry", maxConsecutiveSnapshotInstalls)})
		f.node.fence.parkUntilClosed()
	}
	// Record the snapshot before any reader sees the new state. From here on, the log up to this
	// index is obsolete, even if the process dies before Raft has deleted it.
	if err = f.node.disk.SetStorageVersion(st.StorageVersion()); err == nil {
		err = f.node.disk.Applied.Update(func(v *disk.Position) {
			v.AppliedIndex, v.InstalledSnapshotIndex = meta.Index, meta.Index
		})
	}
	if err == nil {
		err = f.node.disk.MarkSnapshotInstalled(meta)
	}
	if err != nil {
		f.node.fence.tripAndPark("restoring snapshot %s: %w", meta.ID, err)
	}
	f.node.Members.disconnectRemoved(f.committedConfig.Swap(&meta.Configuration))
	f.bootIndex, f.lastDeliveredIndex = 0, meta.Index
	old := f.current()
	f.replaceState(old, st)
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
	return snap.fsm.node.disk.Applied.Sync(snap.state.Index())
}

// Release implements raft.FSMSnapshot.
func (snap *fsmSnapshot) Release() {}

// An applier applies log entries to a state. Startup, the FSM and recovery all use it, so they get
// the same result from the same log.
type applier struct {
	batch   *state.Applier
	changes state.AnswersDelta // since beginBatch
}

// beginBatch starts applying a batch of entries to st.
func (a *applier) beginBatch(st state.State) {
	a.batch = st.NewApplier()
	a.changes = state.AnswersDelta{}
}

// endBatch ends the batch and returns the resulting state.
func (a *applier) endBatch() state.State {
	st, delta := a.batch.Finish()
	a.batch = nil
	a.changes.Merge(delta)
	return st
}

// currentState returns the state after the last applied entry without ending the batch.
func (a *applier) currentState() state.State {
	st := a.endBatch()
	a.batch = st.NewApplier()
	return st
}

// applyEntry applies one log entry. An invalid command yields a rejection, which is the same on
// every node.
func (a *applier) applyEntry(l *raft.Log, commands []state.Entry) applyResult {
	a.recordHistory(l)
	return applyResult{index: l.Index, results: a.batch.Apply(l.Index, commands)}
}

// recordHistory records in the state which entry l is, so that nodes can later compare their
// histories and detect a disk that was rolled back or cloned.
func (a *applier) recordHistory(l *raft.Log) {
	a.batch.RecordEntry(l.Index, l.Term, logEntryID(l))
	switch {
	case isOriginEntry(l):
		a.batch.RecordOrigin(state.Origin(l.Data[1:]))
	case l.Type == raft.LogConfiguration:
		for _, s := range raft.DecodeConfiguration(l.Data).Servers {
			a.batch.RecordMember(string(s.ID))
		}
	}
}

// decodeEntry decodes the payload of a log entry. Raft's own entries have no payload and only
// advance the index.
func decodeEntry(l *raft.Log) ([]state.Entry, error) {
	if l.Type != raft.LogCommand || len(l.Data) == 0 || isOriginEntry(l) {
		return nil, nil
	}
	commands, err := state.DecodeBatch(l.Data)
	if err != nil {
		return nil, fmt.Errorf("decoding log entry %d (left in place): %w", l.Index, err)
	}
	return commands, nil
}
