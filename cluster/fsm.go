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
	tree   *zone.Index
	disk   *disk.Applied
	fence  *fence
	logger *slog.Logger
	// adopted is called when a leader's snapshot replaces the machine, restored after an
	// operator's restore has replaced it. replaced is called for both, before readers see the
	// new machine.
	adopted  func(*raft.SnapshotMeta) error
	restored func()
	replaced func(before audit.Log)
	// raised notes the storage version of the next machine, before anything of that storage version is on the disk.
	raised func(state.StorageVersion) error
	// void notes that the next start must give up this node's data.
	void func(why string) error
	// committed is called when entries are known to be committed, before they are applied.
	committed func(index uint64)
	// checks gets the machine after each entry at which all nodes compare their machines.
	checks func(state.State)

	machine atomic.Pointer[state.State]
	// restoring: a whole state is being read in.
	restoring atomic.Bool
	// open: an operator's restore has begun in the log and not ended.
	open atomic.Bool
	// settled is the last committed list of members; nil if it is not known.
	settled atomic.Pointer[raft.Configuration]
	// history has the machines of before.
	history history
	// installed counts the snapshots that replaced the machine.
	installed atomic.Uint64

	// Only Raft's goroutine uses the fields from here to applier.
	//
	// startedAt is the index of the machine that was built from disk, before Raft ran. Raft
	// feeds the entries up to it once more, and they are skipped. A snapshot from the leader
	// clears it (index contract, rule 4).
	startedAt uint64
	fed       uint64 // the last entry that Raft fed
	installs  int    // how many snapshots replaced the machine since the last applied entry
	applier   applier

	// spent gets the time that applying took, for the snapshot policy.
	spent func(time.Duration)

	// mu guards changed, which is closed and replaced after every publication.
	mu      sync.Mutex
	changed chan struct{}
}

// newFSM continues from the machine that was built from disk.
func newFSM(built start, tree *zone.Index, applied *disk.Applied, f *fence, logger *slog.Logger) *fsm {
	s := &fsm{
		tree: tree, disk: applied, fence: f, logger: logger,
		adopted: func(*raft.SnapshotMeta) error { return nil }, void: func(string) error { return nil },
		raised: func(state.StorageVersion) error { return nil }, restored: func() {}, replaced: func(audit.Log) {},
		committed: func(uint64) {}, checks: func(state.State) {}, spent: func(time.Duration) {},
		startedAt: built.machine.Index(),
		applier:   applier{buildsTree: true, open: built.open},
		changed:   make(chan struct{}),
	}
	s.settled.Store(&built.settled)
	s.machine.Store(&built.machine)
	s.history.restart(built.machine)
	s.open.Store(built.open != nil)
	return s
}

// applied is what the proposer of a log entry gets.
type applied struct {
	index   uint64
	results []state.Result
}

// Apply implements raft.FSM.
func (s *fsm) Apply(l *raft.Log) any { return s.ApplyBatch([]*raft.Log{l})[0] }

// ApplyBatch implements raft.BatchingFSM. It applies many entries, then writes the applied
// index once, and publishes once. If an entry cannot be applied, the node stops taking part:
// skipping the entry would make this replica differ from the others.
func (s *fsm) ApplyBatch(logs []*raft.Log) []any {
	s.committed(logs[len(logs)-1].Index)
	began := time.Now()
	responses, err := s.apply(logs)
	if err != nil {
		s.fence.stop("applying the log: %w", err)
	}
	s.spent(time.Since(began))
	return responses
}

func (s *fsm) apply(logs []*raft.Log) (responses []any, err error) {
	defer func() {
		if r := recover(); r != nil {
			s.logger.Error("panic while applying", "panic", r, "stack", string(debug.Stack()))
			err = fmt.Errorf("panic between %d and %d: %v", logs[0].Index, logs[len(logs)-1].Index, r)
		}
	}()
	old, a := s.current(), &s.applier
	a.begin(old)
	responses = make([]any, len(logs))
	for i, l := range logs {
		s.fed = l.Index
		if l.Type == raft.LogConfiguration {
			members := raft.DecodeConfiguration(l.Data)
			s.settled.Store(&members)
		}
		if l.Index <= s.startedAt {
			continue
		}
		if l.Index <= a.machine.Index() {
			return nil, fmt.Errorf("entry %d after index %d: this replica does not follow the log", l.Index, a.machine.Index())
		}
		e, err := decode(l)
		if err != nil {
			return nil, err
		}
		s.restoring.Store(e.step.ends())
		if responses[i], err = a.take(l, e); err != nil {
			return nil, err
		}
		if a.machine.ConsistencyCheckRequested() { // nodes compare their machines at this entry, not at the batch's end
			s.checks(a.here())
		}
		if s.history.wanted {
			s.history.note(a.here())
		}
	}
	s.restoring.Store(false)
	s.open.Store(a.open != nil)
	return responses, s.publish(old)
}

// publish makes the result of the entries visible: first it writes the applied index, then it
// changes the DNS answers, and last it replaces the machine.
func (s *fsm) publish(old state.State) error {
	m := s.applier.end()
	if m.Index() == old.Index() {
		return nil
	}
	s.installs = 0
	if m.StorageVersion() != old.StorageVersion() {
		if err := s.raised(m.StorageVersion()); err != nil {
			return err
		}
	}
	if err := s.disk.Advance(m.Index()); err != nil {
		return err
	}
	if s.applier.replaced {
		s.replaced(s.applier.before)
		s.replace("a restore", s.applier.restoredTree(m), old, m)
		s.restored()
		return nil
	}
	e := s.tree.Edit()
	m.Publish(e, old, s.applier.changes)
	e.Commit()
	s.history.publish(m, s.applier.changes.DomainCount())
	s.show(m)
	return nil
}

// replace publishes a machine that may have nothing in common with the old one.
func (s *fsm) replace(by string, tree *zone.Index, old, m state.State) {
	s.history.restart(m)
	s.tree.ReplaceWith(tree)
	s.show(m)
	// The old state is garbage now. An idle node would keep that memory for a long time.
	go debug.FreeOSMemory()
	s.logger.Info("state replaced by "+by, "index", m.Index(), "was", old.Index())
}

// show makes a machine the current one. It comes last, because whoever reads the machine's
// index may rely on two things: DNS answers with this state, and a restart does not lose it.
func (s *fsm) show(m state.State) {
	s.machine.Store(&m)
	s.announce()
}

// current is the machine as published.
func (s *fsm) current() state.State { return *s.machine.Load() }

// announce wakes the goroutines that wait for an index.
func (s *fsm) announce() {
	s.mu.Lock()
	defer s.mu.Unlock()
	close(s.changed)
	s.changed = make(chan struct{})
}

// next is closed by the next publication.
func (s *fsm) next() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.changed
}

var (
	errNotFed = errors.New("the log was not fed past the index this node started at; try again later")
	errOpen   = errors.New("a restore is under way, and only the log has its snapshot; try again later")
)

// Snapshot implements raft.FSM. It copies a small struct. After a start, it refuses until Raft
// has fed all entries that the machine already has. Before that, Raft would label the snapshot
// with too low an index, and entries would be applied twice.
func (s *fsm) Snapshot() (raft.FSMSnapshot, error) {
	if s.fed < s.startedAt {
		return nil, errNotFed
	}
	if s.applier.open != nil {
		return nil, errOpen
	}
	return &snapshot{machine: s.current(), fsm: s, installed: s.installed.Load()}, nil
}

// Restore implements raft.FSM: it replaces the machine, whatever its index was.
func (s *fsm) Restore(r io.ReadCloser) error {
	s.restoring.Store(true)
	s.installed.Add(1)
	defer s.restoring.Store(false)
	m, meta, err := disk.ReadSnapshot(r, s.current())
	if err != nil {
		return err // it says which snapshot
	}
	s.installs++
	if s.installs > maxInstalls {
		s.livelocked(meta)
	}
	// Write this before anybody sees the new state. From here on, the log up to this index is
	// void, even if the process dies before Raft has cleared it.
	if err = s.raised(m.StorageVersion()); err == nil {
		err = s.disk.Update(func(v *disk.Position) { v.Index, v.RestoreIndex = meta.Index, meta.Index })
	}
	if err == nil {
		err = s.adopted(meta)
	}
	if err != nil {
		s.fence.stop("restoring snapshot %s: %w", meta.ID, err)
	}
	s.settled.Store(&meta.Configuration)
	s.startedAt, s.fed = 0, meta.Index
	s.applier.giveUp() // no node makes a snapshot while a restore is open
	s.open.Store(false)
	old := s.current()
	s.replaced(*old.AuditLog())
	s.replace("a snapshot", m.BuildIndex(), old, m)
	return nil
}

// maxInstalls is how many snapshots may replace the machine one after the other. If a
// follower's log contradicts the leader's, the leader may send snapshots forever, each a long
// transfer (hashicorp/raft issue 697). The known causes are fixed in cluster/disk (logBase).
// This limit ends unknown ones.
const maxInstalls = 3

// livelocked stops this node's part in the cluster, and notes that its data are to be given up.
// The next process begins with nothing, so its log cannot contradict the leader's.
func (s *fsm) livelocked(meta *raft.SnapshotMeta) {
	cause := fmt.Errorf("%d snapshots were installed one after the other and no entry followed: snapshot %s is not taken", s.installs-1, meta.ID)
	if err := s.void(cause.Error()); err != nil {
		s.logger.Error("noting that this node's state is void", "error", err)
	}
	s.fence.stop("%w", cause)
}

// snapshot is a machine on its way into a snapshot.
type snapshot struct {
	machine   state.State
	fsm       *fsm
	installed uint64 // fsm.installed when the snapshot was made
}

// Persist implements raft.FSMSnapshot.
func (i *snapshot) Persist(sink raft.SnapshotSink) error {
	if err := disk.WriteSnapshot(sink, i.machine); err != nil {
		return err // it says what
	}
	// If the leader's snapshot has replaced the state meanwhile, this snapshot is too old. Raft
	// would take it for the newest one and find a hole between it and the log.
	if i.fsm.installed.Load() != i.installed {
		return fmt.Errorf("writing snapshot %d: another has replaced the state meanwhile", i.machine.Index())
	}
	// A snapshot beyond the durable applied index would not be trusted at the next start.
	return i.fsm.disk.Sync(i.machine.Index())
}

// Release implements raft.FSMSnapshot.
func (i *snapshot) Release() {}
