package cluster

import (
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"authd/cluster/disk"
	"authd/cluster/state"
	"authd/cluster/state/audit"
)

// start is what a node built from its own disk, before Raft ran.
type start struct {
	machine state.State
	// members is the configuration that the disk knows, empty on a new node.
	members raft.Configuration
	// settled is the last of them that is surely committed.
	settled raft.Configuration
	// fresh: the disk holds no state at all.
	fresh bool
	// need is the index that the machine must reach before the node may answer DNS. It is 0
	// if the disk still has everything that the node ever applied.
	need uint64
	// read is how long reading the snapshot took.
	read time.Duration
	// tailEntries and tailBytes are what lies in the log after the snapshot;
	// took is how long applying it took.
	tailEntries int
	tailBytes   int64
	took        time.Duration
	// open is an operator's restore that has begun in the log and not ended. restored: one was
	// applied from the log.
	open     *openRestore
	restored bool
	before   audit.Log // of the machine that the restore replaced
}

// replaceNode is the remedy for a disk that cannot be read.
const replaceNode = "remove this node from the cluster, delete its data directory and add it again"

// builder makes the machine from the newest valid snapshot, and from the node's own log up to
// the applied index. It leaves the disk so that Raft can start: one snapshot, and no hole
// between it and the log.
type builder struct {
	disk   *disk.Store
	dir    string
	logger *slog.Logger
	// recovers: an operator looks at what may be the last copy, and Raft will not start. A log with a hole stays.
	recovers bool
	id       string // of this node
	met      *met

	snapshot uint64 // index of the snapshot that was used, 0: none
	first    uint64
	last     uint64
}

func (b *builder) build() (start, error) {
	var s start
	if err := b.void(); err != nil {
		return s, err
	}
	if err := b.bounds(); err != nil {
		return s, err
	}
	if err := b.discard(); err != nil {
		return s, err
	}
	at, began := b.disk.Applied.Get(), time.Now()
	m, meta, found, err := b.disk.LoadNewestSnapshot(at.Index)
	if err != nil {
		return s, err
	}
	s.machine, s.read = state.Empty(), time.Since(began)
	if found {
		s.machine, s.members, s.settled, b.snapshot = m, meta.Configuration, meta.Configuration, meta.Index
	}
	hasState, err := raft.HasExistingState(b.disk.Log, b.disk.Log, b.disk.Snapshots)
	if err != nil {
		return s, fmt.Errorf("reading log store: %w; %s", err, replaceNode)
	}
	s.fresh = !hasState && at.Index == 0
	if b.last == 0 && !hasState && at.Index > 0 {
		return s, fmt.Errorf("the log is gone, but this node had applied %d: a voter that lost its log must not vote; %s", at.Index, replaceNode)
	}
	if err := b.checkCovered(); err != nil {
		return s, err
	}
	whole, err := b.replay(&s, at.Index)
	if err != nil {
		return s, err
	}
	s.need = b.missing(s, found, at.Index)
	if b.recovers {
		if !whole {
			s.need = max(s.need, b.last)
		}
		return s, nil
	}
	if !whole || max(b.snapshot, b.last) < at.Index {
		if whole && b.leadsAlone(s.members) || !whole && found && b.leadsAlone(meta.Configuration) {
			return s, fmt.Errorf("log entries are lost, and this node was once the only voter, so it could lead a second cluster. If another node leads: %s. Otherwise: authd node recover", replaceNode)
		}
		return s, b.forfeit(whole)
	}
	return s, nil
}

// leadsAlone says whether this node would need no vote with these members, although it has met other nodes. They may vote by now.
func (b *builder) leadsAlone(members raft.Configuration) bool {
	voters := slices.DeleteFunc(slices.Clone(members.Servers), func(s raft.Server) bool { return s.Suffrage != raft.Voter })
	return len(voters) == 1 && string(voters[0].ID) == b.id && len(b.met.others(b.id)) > 0
}

// checkCovered deletes a log that ends in a damaged entry, if the snapshot has all its
// changes. When Raft starts, it reads the last entry, and would fail.
func (b *builder) checkCovered() error {
	if b.last == 0 || b.last > b.snapshot {
		return nil
	}
	err := b.disk.Log.GetLog(b.last, new(raft.Log))
	if err == nil {
		return nil
	}
	b.logger.Error("the log ends in a damaged entry that the snapshot covers: giving it up", "from", b.first, "to", b.last, "error", err)
	if err := b.disk.Log.DeleteRange(b.first, b.last); err != nil {
		return err
	}
	return b.bounds()
}

// bounds reads which entries the log holds.
func (b *builder) bounds() error {
	var err error
	if b.first, err = b.disk.Log.FirstIndex(); err == nil {
		b.last, err = b.disk.Log.LastIndex()
	}
	if err != nil {
		return fmt.Errorf("%w; %s", err, replaceNode)
	}
	return nil
}

// void clears a log that a leader's snapshot replaced, if the process died before Raft could
// clear it. A log that Raft wrote afterwards begins after the snapshot's index, and stays.
func (b *builder) void() error {
	base := b.disk.Applied.Get().RestoreIndex
	if err := b.bounds(); err != nil {
		return err
	}
	if b.first == 0 || b.first > base {
		return nil
	}
	b.logger.Info("clearing the log that a snapshot superseded", "from", b.first, "to", b.last, "snapshot", base)
	return b.disk.Log.DeleteRange(b.first, b.last)
}

// replayed is an entry on its way to the machine.
type replayed struct {
	raft.Log
	content
	err error // of reading it; the last one
}

// replayBatch and replaySize bound what readLog passes to replay at a time: entries, and
// roughly their bytes.
const (
	replayBatch = 64
	replaySize  = 1 << 20
)

// replay applies the log up to the applied index. From the entries behind that, it takes only
// the cluster's members. It stops at the first hole; whole says that there was none. One
// goroutine reads and decodes entries while the other applies them.
func (b *builder) replay(s *start, until uint64) (whole bool, err error) {
	began := time.Now()
	batches, done := make(chan []replayed, 4), make(chan struct{})
	var a applier
	a.begin(s.machine)
	defer func() {
		if err != nil {
			a.giveUp()
		}
		s.machine, s.open, s.restored, s.before = a.end(), a.open, a.replaced, a.before
		close(done)
		for range batches { // until the reader has left the store
		}
		s.took = time.Since(began)
	}()
	go func() {
		defer close(batches)
		b.readLog(batches, done, until)
	}()
	for batch := range batches {
		for i := range batch {
			e := &batch[i]
			if errors.Is(e.err, raft.ErrLogNotFound) {
				b.logger.Error("the log has a hole; entries after it are not used", "missing", e.Index, "last", b.last)
				return false, nil
			}
			if errors.Is(e.err, disk.ErrCorrupt) {
				b.logger.Error("the log is damaged; entries from there on are not used", "error", e.err, "last", b.last)
				return false, nil
			}
			if e.err != nil {
				return false, e.err
			}
			s.tailEntries++
			s.tailBytes += int64(len(e.Data))
			if e.Type == raft.LogConfiguration {
				s.members = raft.DecodeConfiguration(e.Data)
				if e.Index <= until {
					s.settled = s.members
				}
			}
			if e.Index <= until && (e.Type == raft.LogCommand || e.Type == raft.LogConfiguration) {
				if _, err := a.take(&e.Log, e.content); err != nil {
					return false, err
				}
			}
		}
	}
	return true, nil
}

// readLog reads the entries after the snapshot and decodes those up to the applied index,
// until the first that it cannot read.
func (b *builder) readLog(batches chan<- []replayed, done <-chan struct{}, until uint64) {
	batch, size := make([]replayed, 0, replayBatch), 0
	for index := b.snapshot + 1; index <= b.last; index++ {
		var e replayed
		e.Index = index
		if err := b.disk.Log.GetLog(index, &e.Log); errors.Is(err, raft.ErrLogNotFound) || errors.Is(err, disk.ErrCorrupt) {
			e.err = err
		} else if err != nil {
			e.err = fmt.Errorf("entry %d: %w; %s", index, err, replaceNode)
		} else if index <= until {
			e.content, e.err = decode(&e.Log)
		}
		batch, size = append(batch, e), size+len(e.Data)
		if len(batch) < replayBatch && size < replaySize && index < b.last && e.err == nil {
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
		batch, size = make([]replayed, 0, replayBatch), 0
	}
}

// forfeit is for a node that lost log entries which it may have acknowledged. The node neither
// votes nor stands for election until it has all entries again. A log with a hole is deleted,
// because Raft cannot start with it. To keep its first part would bring back the members of that time.
func (b *builder) forfeit(whole bool) error {
	owed := max(b.disk.Applied.Get().CatchUpIndex, b.disk.Applied.Get().Index, b.last)
	b.logger.Error("log entries are lost; the node takes no part in elections until it has caught up", "until", owed)
	if err := b.disk.Applied.Update(func(v *disk.Position) { v.CatchUpIndex = owed }); err != nil {
		return err
	}
	if whole || b.last == 0 {
		return nil
	}
	b.logger.Error("giving up the log", "from", b.first, "to", b.last)
	return b.disk.Log.DeleteRange(b.first, b.last)
}

// missing is the index the machine must reach before it serves.
func (b *builder) missing(s start, found bool, applied uint64) uint64 {
	if applied == 0 && (found || b.last > 0) {
		// The applied index is lost: anything in the log may have been served.
		applied = max(b.last, b.snapshot)
	}
	if applied > s.machine.Index() {
		return applied
	}
	return 0
}
