package disk

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"
	berrors "go.etcd.io/bbolt/errors"

	"authd/cluster/state"
)

const (
	raftFile = "raft.db"
	// lockPatience is how long a start waits for another process that holds raft.db.
	fileLockTimeout = 2 * time.Second
	// mapSize is address space, not memory: growing the map would stall commits.
	initialMmapSize = 1 << 30
	// MaxLog bounds the log's file, in bytes: bbolt fails, and the node stops taking part,
	// before the disk is full of log that compaction did not keep up with. It has room for the
	// snapshot of an operator's restore beside that.
	MaxLogSize = 16 << 30
)

// Log is Raft's log, and what Raft keeps beside it (its stable store), in bbolt. Once Raft
// runs, none of its methods returns an error of the disk, because the library would panic:
// see Config.Failed.
type Log struct {
	bolt *raftboltdb.BoltStore
	path string
	cfg  Config

	stall stallTimer // the append under way

	// mu guards what follows.
	mu              sync.Mutex
	numCorruptReads uint64 // how often a damaged entry was read whose changes the snapshot has
	corruptIndex    uint64 // the highest of them that is still in the log; 0: none

	base atomic.Pointer[logBase]

	// running: Raft uses the log. Before, errors are returned as they are.
	fencingEnabled atomic.Bool
}

// openLog opens raft.db. Another process that holds it is named as the reason.
func openLog(cfg Config) (*Log, error) {
	path := filepath.Join(cfg.Dir, raftFile)
	bolt, err := raftboltdb.New(raftboltdb.Options{
		Path:   path,
		NoSync: cfg.NoSync,
		BoltOptions: &bbolt.Options{
			Timeout:         fileLockTimeout,
			NoFreelistSync:  true, // otherwise every commit writes the whole list
			FreelistType:    bbolt.FreelistMapType,
			InitialMmapSize: initialMmapSize,
			MaxSize:         MaxLogSize,
		},
	})
	if errors.Is(err, berrors.ErrTimeout) {
		return nil, fmt.Errorf("opening %s: another process uses it; stop that one first, or give this node a data directory of its own", cfg.Dir)
	}
	if errors.Is(err, berrors.ErrVersionMismatch) {
		return nil, fmt.Errorf("opening %s, which stays as it is: %w: install the release that the other nodes run", path, state.ErrOtherRelease)
	}
	if err != nil {
		return nil, fmt.Errorf("opening %s: %w; remove this node from the cluster, delete its data directory and add it again", path, err)
	}
	return &Log{bolt: bolt, path: path, cfg: cfg}, nil
}

// ForRaft is called when Raft begins to use the log: from then on an error of the disk ends
// the node's part in the cluster.
func (s *Log) EnableFencing() { s.fencingEnabled.Store(true) }

// guard runs one operation of bbolt. An error of the disk never returns to Raft.
func (s *Log) runOrFence(op string, fn func() error) error {
	err := s.runRecovering(fn)
	if err == nil || errors.Is(err, raft.ErrLogNotFound) || errors.Is(err, raftboltdb.ErrKeyNotFound) {
		return err
	}
	if !s.fencingEnabled.Load() {
		return fmt.Errorf("%s in %s: %w", op, raftFile, err)
	}
	s.cfg.OnFailure(fmt.Errorf("%s in %s: %w", op, raftFile, err))
	s.cfg.ExitGoroutine()
	return err
}

// try runs one operation of bbolt. Faults of its memory map and its panics come
// back as errors.
func (s *Log) runRecovering(fn func() error) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if r := recover(); r != nil {
			err = fmt.Errorf("panic: %v", r)
		}
	}()
	if err := injectFault(s.cfg.Faults.Log); err != nil {
		return err
	}
	return fn()
}

// IsMonotonic implements raft.MonotonicLogStore. It makes Raft clear the log when a leader's
// snapshot replaces the state, so that no entry of before can be replayed over it (index
// contract, rule 6).
func (s *Log) IsMonotonic() bool { return true }

// FirstIndex implements raft.LogStore.
func (s *Log) FirstIndex() (index uint64, err error) {
	err = s.runOrFence("reading first index", func() error { index, err = s.bolt.FirstIndex(); return err })
	return index, err
}

// LastIndex implements raft.LogStore.
func (s *Log) LastIndex() (index uint64, err error) {
	err = s.runOrFence("reading last index", func() error { index, err = s.bolt.LastIndex(); return err })
	return index, err
}

// GetLog implements raft.LogStore.
func (s *Log) GetLog(index uint64, l *raft.Log) error {
	dispensable := false
	err := s.runOrFence("reading log", func() error {
		err := s.bolt.GetLog(index, l)
		switch {
		case errors.Is(err, raft.ErrLogNotFound), errors.Is(err, berrors.ErrDatabaseNotOpen):
			return err
		case err != nil: // it can't be decoded. Not ErrDamaged, for which a start gives up the log: the disk may only have failed to read
			err = fmt.Errorf("entry %d: %w", index, err)
		default:
			err = verifyEntry(index, l)
		}
		if dispensable = err != nil && s.coveredBySnapshot(index); dispensable {
			s.recordCorruption(index, err)
			return raft.ErrLogNotFound
		}
		return err
	})
	if dispensable {
		return err // no substitute as below: the library would send it to other nodes
	}
	if base := s.base.Load(); base != nil && errors.Is(err, raft.ErrLogNotFound) && base.synthesize(index, l) {
		return nil
	}
	return err
}

// spare says whether this node can do without an entry, because its snapshot has the entry's
// changes. Only other nodes may still need the entry. If it is not found, the library sends
// them the snapshot instead. So a damaged entry of this kind is no reason to stop the node.
func (s *Log) coveredBySnapshot(index uint64) bool {
	base := s.base.Load()
	return s.fencingEnabled.Load() && base != nil && index <= base.index
}

// damage remembers a damaged entry that was not sent to other nodes.
func (s *Log) recordCorruption(index uint64, cause error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.numCorruptReads++
	if index > s.corruptIndex {
		s.corruptIndex = index
		s.cfg.Logger.Error("an entry of the log is damaged; the snapshot has its changes, and nodes that need the entry get the snapshot", "error", cause)
	}
}

// Damages is how often damaged entries were read, and the highest index of one that is still
// in the log; 0 if there is none.
func (s *Log) CorruptReads() (count, index uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.numCorruptReads, s.corruptIndex
}

// logBase is the snapshot that the log continues. It fixes two defects of the library, in
// which a follower refuses all entries and gets the same snapshot again, forever:
//
//   - The leader names the entry before those that it sends. The library looks for that entry
//     only in the log, but the follower may have it only in its snapshot.
//   - A snapshot cleared a log that was longer than the snapshot. The library still believes
//     in the old end (hashicorp/raft issue 697).
//
// So GetLog makes up these entries. They are never sent to other nodes: a leader sends an
// entry only if it finds the one before it, and before these there is none.
type logBase struct {
	index, term uint64
	staleEnd    uint64 // where a superseded tail ended, until entries are appended; 0: none
}

// stand makes up an entry that is not in the log: the snapshot's last one, or one of the old
// end. The latter gets term 0, which no leader has, so the library deletes it.
func (b *logBase) synthesize(index uint64, l *raft.Log) bool {
	switch {
	case index == b.index && index > 1:
		*l = raft.Log{Index: index, Term: b.term, Type: raft.LogNoop}
		return true
	case index > b.index && index <= b.staleEnd:
		*l = raft.Log{Index: index, Type: raft.LogNoop}
		return true
	}
	return false
}

// Used is how many bytes of the log's file are in use. The file never gets smaller; what is
// free in it is used again.
func (s *Log) UsedBytes() (bytes int64, err error) {
	info, err := os.Stat(s.path)
	if err != nil {
		return 0, fmt.Errorf("reading the size of %s: %w", raftFile, err)
	}
	stats := s.bolt.Stats()
	return info.Size() - int64(stats.FreePageN+stats.PendingPageN)*int64(os.Getpagesize()), nil
}

// StoreLog implements raft.LogStore.
func (s *Log) StoreLog(l *raft.Log) error { return s.StoreLogs([]*raft.Log{l}) }

// StoreLogs implements raft.LogStore.
func (s *Log) StoreLogs(logs []*raft.Log) error {
	s.stall.begin()
	err := s.runOrFence("appending to log", func() error { return s.bolt.StoreLogs(withChecksums(logs)) })
	s.stall.end()
	if base := s.base.Load(); base != nil && base.staleEnd > 0 {
		s.base.Store(&logBase{index: base.index, term: base.term})
	}
	var size int64
	for _, l := range logs {
		size += int64(len(l.Data))
	}
	s.cfg.OnAppend(len(logs), size)
	return err
}

// deleteStep bounds how many entries one transaction deletes, so that clearing a
// long log does not hold up a commit.
const maxDeleteBatch = 256

// DeleteRange implements raft.LogStore, in steps. The end of the log is deleted
// from its end and the beginning from its beginning, so that a crash between two
// steps leaves no hole.
func (s *Log) DeleteRange(low, high uint64) error {
	last, err := s.LastIndex()
	if err != nil {
		return err
	}
	low = max(low, 1) // if there is no log at all, the library begins with 0
	fromEnd := high >= last
	if fromEnd {
		high = last
	}
	for low <= high {
		start := time.Now()
		from, to := low, min(high, low+maxDeleteBatch-1)
		if fromEnd {
			from, to = max(low, high-min(high, maxDeleteBatch)+1), high
		}
		if err := s.runOrFence("truncating log", func() error { return s.bolt.DeleteRange(from, to) }); err != nil {
			return err
		}
		s.clearCorruption(from, to)
		if fromEnd {
			high = from - 1
		} else {
			low = to + 1
			// Nobody waits for this, but commits would wait behind it.
			time.Sleep(min(pauseFactor*time.Since(start), maxThrottlePause))
		}
	}
	return nil
}

// repaired forgets a damaged entry that was deleted.
func (s *Log) clearCorruption(from, to uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if from <= s.corruptIndex && s.corruptIndex <= to {
		s.corruptIndex = 0
	}
}

// continues notes which snapshot the log continues.
func (s *Log) setBase(index, term uint64) {
	base := &logBase{index: index, term: term}
	if old := s.base.Load(); old != nil {
		if old.index > index {
			return // another was taken over while this one was written
		}
		base.staleEnd = old.staleEnd
	}
	s.base.Store(base)
}

// superseded notes that a snapshot of the leader replaced the whole log.
func (s *Log) supersede(index, term uint64) error {
	last, err := s.LastIndex()
	if err != nil {
		return err
	}
	base := &logBase{index: index, term: term}
	if last > index {
		base.staleEnd = last
	}
	s.base.Store(base)
	return nil
}

// Ends finds out whether Raft's library still believes in old entries at the log's end that a
// snapshot has replaced. If stale is true, it does, and index is the log's real end. If stale
// is false, index has no meaning.
func (s *Log) StaleTail() (index uint64, stale bool) {
	base := s.base.Load()
	if base == nil || base.staleEnd == 0 {
		return 0, false
	}
	return base.index, true
}

func (s *Log) close() error {
	if err := s.bolt.Close(); err != nil {
		return fmt.Errorf("closing %s: %w", raftFile, err)
	}
	return nil
}

// ownerKey holds the ID of the node that the data directory belongs to.
const ownerKey = "authd-node"

// checkOwner refuses the data directory of another node: two nodes that answer
// to one identity would vote twice.
func (s *Log) checkOwner(dir, id string) error {
	owner, err := s.bolt.Get([]byte(ownerKey))
	switch {
	case errors.Is(err, raftboltdb.ErrKeyNotFound):
		return s.bolt.Set([]byte(ownerKey), []byte(id))
	case err != nil:
		return fmt.Errorf("reading owner of %s: %w", dir, err)
	case !bytes.Equal(owner, []byte(id)):
		return fmt.Errorf("data directory %s belongs to node %q, this is node %q: check id and data_dir", dir, owner, id)
	}
	return nil
}
