package disk

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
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

	"authd/state"
)

const (
	raftFile = "raft.db"
	// fileLockTimeout is how long Open waits for another process to release raft.db.
	fileLockTimeout = 2 * time.Second
	// initialMmapSize reserves address space, not memory. It is large because growing the mapping
	// would stall commits.
	initialMmapSize = 1 << 30
	// maxLogSize limits the log file, in bytes. If compaction falls behind, bbolt fails and the
	// node is fenced before the log fills the disk.
	maxLogSize = 16 << 30
)

// Log implements Raft's log store and stable store on top of bbolt. After [Log.EnableFencing], its
// methods never return a disk error, because hashicorp/raft would panic. They call
// [Config.OnFailure] instead.
type Log struct {
	bolt *raftboltdb.BoltStore
	path string
	cfg  Config

	stallTimer stallTimer // times the append in progress

	// mu guards numCorruptReads and highestCorruptIndex.
	mu                  sync.Mutex
	numCorruptReads     uint64 // reads of corrupt entries that the snapshot covers
	highestCorruptIndex uint64 // highest such entry still in the log, or 0

	baseSnapshot atomic.Pointer[baseSnapshot]
	applied      *appliedIndexFile

	// fencingEnabled is set once Raft uses the log. Until then, disk errors are returned to the
	// caller.
	fencingEnabled atomic.Bool
}

// DamagedDataAdvice tells the operator what to do about an unreadable data directory.
const DamagedDataAdvice = "if the other nodes have a leader, replace this node with: authd join --replace; " +
	"otherwise, run: authd node recover"

// ErrApplied is passed to [Config.OnFailure] if Raft tries to delete entries that the node has
// applied and that no snapshot covers. Applied entries are committed, and Raft guarantees that
// every leader has all committed entries. So the attempt shows that this node's log and the
// leader's have different histories.
var ErrApplied = errors.New("the entries have been applied")

// openLog opens raft.db. If another process holds the file, the error says so.
func openLog(cfg Config, readOnly bool) (*Log, error) {
	path := filepath.Join(cfg.Dir, raftFile)
	var bolt *raftboltdb.BoltStore
	err := checkLogStructure(path)
	if err == nil {
		bolt, err = raftboltdb.New(raftboltdb.Options{
			Path:   path,
			NoSync: cfg.NoSync,
			BoltOptions: &bbolt.Options{
				ReadOnly:        readOnly,
				Timeout:         fileLockTimeout,
				NoFreelistSync:  true, // otherwise every commit writes the whole freelist
				FreelistType:    bbolt.FreelistMapType,
				InitialMmapSize: initialMmapSize,
				MaxSize:         maxLogSize,
			},
		})
	}
	if errors.Is(err, berrors.ErrTimeout) {
		return nil, fmt.Errorf(
			"opening %s: in use by another process; stop that process, or give this node its own data directory",
			cfg.Dir)
	}
	if errors.Is(err, berrors.ErrVersionMismatch) {
		return nil, fmt.Errorf("opening %s (left unchanged): %w: install the release that the other nodes run",
			path, state.ErrIncompatibleRelease)
	}
	if errors.Is(err, berrors.ErrInvalid) || errors.Is(err, berrors.ErrChecksum) {
		err = fmt.Errorf("%w: %w", ErrCorrupt, err)
	}
	if err != nil {
		return nil, fmt.Errorf("opening %s: %w; %s", path, err, DamagedDataAdvice)
	}
	return &Log{bolt: bolt, path: path, cfg: cfg}, nil
}

// EnableFencing makes later disk errors fence the node, that is, take it out of Raft, instead of
// being returned. Call it when Raft starts to use the log.
func (lg *Log) EnableFencing() { lg.fencingEnabled.Store(true) }

// runOrFence runs one bbolt operation. If fencing is enabled, a disk error takes the node out of
// Raft (fences it) and ends the calling goroutine, so that Raft never sees the error.
func (lg *Log) runOrFence(op string, fn func() error) error {
	err := lg.runCatchingPanics(fn)
	if err == nil || errors.Is(err, raft.ErrLogNotFound) || errors.Is(err, raftboltdb.ErrKeyNotFound) {
		return err
	}
	if !lg.fencingEnabled.Load() {
		return fmt.Errorf("%s in %s: %w", op, raftFile, err)
	}
	lg.cfg.OnFailure(fmt.Errorf("%s in %s: %w", op, raftFile, err))
	lg.cfg.ExitGoroutine()
	return err
}

// runCatchingPanics runs one bbolt operation, and converts panics and faults in the memory mapping
// to errors.
func (lg *Log) runCatchingPanics(fn func() error) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if r := recover(); r != nil {
			err = fmt.Errorf("panic: %v", r)
		}
	}()
	if err := injectFault(lg.cfg.Faults.Log); err != nil {
		return err
	}
	return fn()
}

// IsMonotonic implements raft.MonotonicLogStore. It makes Raft clear the log when a leader's
// snapshot replaces the state, so that no earlier entry can be replayed on top of it. See rule 6 of
// the index contract in package cluster.
func (lg *Log) IsMonotonic() bool { return true }

// FirstIndex implements raft.LogStore.
func (lg *Log) FirstIndex() (index uint64, err error) {
	err = lg.runOrFence("reading first index", func() error { index, err = lg.bolt.FirstIndex(); return err })
	return index, err
}

// LastIndex implements raft.LogStore.
func (lg *Log) LastIndex() (index uint64, err error) {
	err = lg.runOrFence("reading last index", func() error { index, err = lg.bolt.LastIndex(); return err })
	return index, err
}

// GetLog implements raft.LogStore.
func (lg *Log) GetLog(index uint64, l *raft.Log) error {
	dispensable := false
	err := lg.runOrFence("reading log", func() error {
		err := lg.bolt.GetLog(index, l)
		switch {
		case errors.Is(err, raft.ErrLogNotFound), errors.Is(err, berrors.ErrDatabaseNotOpen):
			return err
		case err != nil:
			// The entry cannot be decoded. Do not return ErrCorrupt, which makes a starting node
			// discard its log: this may be only a read error.
			err = fmt.Errorf("entry %d: %w", index, err)
		default:
			err = verifyEntry(index, l)
		}
		dispensable = err != nil && lg.coveredBySnapshot(index)
		if dispensable {
			lg.recordCorruption(index, err)
			return raft.ErrLogNotFound
		}
		return err
	})
	if dispensable {
		return err // do not synthesize an entry, because Raft would send it to other nodes
	}
	if base := lg.baseSnapshot.Load(); base != nil && errors.Is(err, raft.ErrLogNotFound) &&
		base.synthesizeEntry(index, l) {
		return nil
	}
	return err
}

// coveredBySnapshot reports whether Raft is running and the latest snapshot includes the entry at
// index. Only other nodes can still need such an entry, and Raft sends them the snapshot if the
// entry is not found. Corruption in it is therefore no reason to take the node out of Raft.
func (lg *Log) coveredBySnapshot(index uint64) bool {
	base := lg.baseSnapshot.Load()
	return lg.fencingEnabled.Load() && base != nil && index <= base.index
}

// recordCorruption counts a read of a corrupt entry that the snapshot covers, and logs it if its
// index is the highest so far.
func (lg *Log) recordCorruption(index uint64, cause error) {
	lg.mu.Lock()
	defer lg.mu.Unlock()
	lg.numCorruptReads++
	if index > lg.highestCorruptIndex {
		lg.highestCorruptIndex = index
		lg.cfg.Logger.Error(
			"corrupt log entry is covered by the snapshot; nodes that need the entry will receive the snapshot",
			"error", cause)
	}
}

// CorruptReads returns how often corrupt entries have been read, and the highest index of one that
// is still in the log, or 0 if there is none.
func (lg *Log) CorruptReads() (count, index uint64) {
	lg.mu.Lock()
	defer lg.mu.Unlock()
	return lg.numCorruptReads, lg.highestCorruptIndex
}

// A baseSnapshot identifies the snapshot that precedes the log. It works around two defects in
// hashicorp/raft, each of which makes a follower reject all entries and receive the same snapshot
// forever:
//
//   - The leader names the entry that precedes those it sends. The library looks for that entry
//     only in the log, but the follower may have it only in its snapshot.
//   - After a snapshot has cleared a log that extended beyond it, the library keeps the old last
//     index (hashicorp/raft issue 697).
//
// [Log.GetLog] therefore synthesizes these entries. They are never sent to other nodes, because a
// leader sends an entry only if it finds the preceding one, and these have none.
type baseSnapshot struct {
	index, term       uint64
	supersededTailEnd uint64 // last index of a superseded tail; 0 after the next append
}

// synthesizeEntry makes up a log entry that Raft expects although a snapshot has replaced it. It
// fills in l and returns true in two cases: index is the last entry that the snapshot covers, or it
// lies in the part of the old log that extended beyond the snapshot. An entry of the second kind
// gets term 0. No leader has that term, so Raft sees a conflict and deletes the entry.
func (b *baseSnapshot) synthesizeEntry(index uint64, l *raft.Log) bool {
	switch {
	case index == b.index && index > 1:
		*l = raft.Log{Index: index, Term: b.term, Type: raft.LogNoop}
		return true
	case index > b.index && index <= b.supersededTailEnd:
		*l = raft.Log{Index: index, Type: raft.LogNoop}
		return true
	}
	return false
}

// StoreLog implements raft.LogStore.
func (lg *Log) StoreLog(l *raft.Log) error { return lg.StoreLogs([]*raft.Log{l}) }

// StoreLogs implements raft.LogStore.
func (lg *Log) StoreLogs(logs []*raft.Log) error {
	lg.stallTimer.begin()
	err := lg.runOrFence("appending to log", func() error { return lg.bolt.StoreLogs(withChecksums(logs)) })
	lg.stallTimer.end()
	if base := lg.baseSnapshot.Load(); base != nil && base.supersededTailEnd > 0 {
		lg.baseSnapshot.Store(&baseSnapshot{index: base.index, term: base.term})
	}
	var size int64
	for _, l := range logs {
		size += int64(len(l.Data))
	}
	lg.cfg.OnAppend(len(logs), size)
	return err
}

// maxDeleteBatch limits the entries deleted in one transaction, so that clearing a long log does
// not delay a commit.
const maxDeleteBatch = 256

// DeleteRange implements raft.LogStore. It deletes in batches, backward for a suffix of the log and
// forward for a prefix, so that a crash between batches leaves no hole.
func (lg *Log) DeleteRange(low, high uint64) error {
	last, err := lg.LastIndex()
	if err != nil {
		return err
	}
	low = max(low, 1) // Raft passes 0 if the log is empty
	if lg.fencingEnabled.Load() && lg.holdsAppliedEntries(low, high) {
		return lg.runOrFence("truncating log", func() error { return ErrApplied })
	}
	fromEnd := high >= last
	if fromEnd {
		high = last
	}
	for low <= high {
		start := time.Now()
		from, to := low, min(high, low+maxDeleteBatch-1)
		if fromEnd {
			from = max(low, high-min(high, maxDeleteBatch)+1)
			to = high
		}
		if err := lg.runOrFence("truncating log", func() error { return lg.bolt.DeleteRange(from, to) }); err != nil {
			return err
		}
		lg.clearCorruption(from, to)
		if fromEnd {
			high = from - 1
		} else {
			low = to + 1
			// Compaction is not urgent, so pause to let commits through.
			time.Sleep(min(throttlePauseFactor*time.Since(start), maxThrottlePause))
		}
	}
	return nil
}

// holdsAppliedEntries reports whether the range includes an applied entry that no snapshot covers.
func (lg *Log) holdsAppliedEntries(low, high uint64) bool {
	if base := lg.baseSnapshot.Load(); base != nil {
		low = max(low, base.index+1)
	}
	return low <= min(high, lg.applied.Get().AppliedIndex)
}

// clearCorruption resets highestCorruptIndex if that entry is in the deleted range.
func (lg *Log) clearCorruption(from, to uint64) {
	lg.mu.Lock()
	defer lg.mu.Unlock()
	if from <= lg.highestCorruptIndex && lg.highestCorruptIndex <= to {
		lg.highestCorruptIndex = 0
	}
}

// setBaseSnapshot records the snapshot that precedes the log, unless a later one is already
// recorded.
func (lg *Log) setBaseSnapshot(index, term uint64) {
	base := &baseSnapshot{index: index, term: term}
	if old := lg.baseSnapshot.Load(); old != nil {
		if old.index > index {
			return // a later snapshot was installed while this one was being written
		}
		base.supersededTailEnd = old.supersededTailEnd
	}
	lg.baseSnapshot.Store(base)
}

// supersedeWithSnapshot records that a snapshot from the leader has replaced the whole log.
func (lg *Log) supersedeWithSnapshot(index, term uint64) error {
	last, err := lg.LastIndex()
	if err != nil {
		return err
	}
	base := &baseSnapshot{index: index, term: term}
	if last > index {
		base.supersededTailEnd = last
	}
	lg.baseSnapshot.Store(base)
	return nil
}

// CorrectedLastIndex reports whether Raft's cached last index still refers to entries that a
// snapshot has replaced. If so, index is the real last index; otherwise it is meaningless.
func (lg *Log) CorrectedLastIndex() (index uint64, isCorrected bool) {
	base := lg.baseSnapshot.Load()
	if base == nil || base.supersededTailEnd == 0 {
		return 0, false
	}
	return base.index, true
}

func (lg *Log) close() error {
	if err := lg.bolt.Close(); err != nil {
		return fmt.Errorf("closing %s: %w", raftFile, err)
	}
	return nil
}

// ownerNodeIDKey is the stable store key for the ID of the node that owns the data directory.
const ownerNodeIDKey = "authd-node"

// checkOwner returns an error if the data directory belongs to another node, and reports whether it
// has an owner. Two nodes with one identity could vote twice.
func (lg *Log) checkOwner(dir, id string) (hasOwner bool, err error) {
	owner, err := lg.Get([]byte(ownerNodeIDKey))
	switch {
	case errors.Is(err, raftboltdb.ErrKeyNotFound):
		return false, nil
	case err != nil:
		return false, fmt.Errorf("reading the owner of %s: %w; %s", dir, err, DamagedDataAdvice)
	case !bytes.Equal(owner, []byte(id)):
		return true, fmt.Errorf("data directory %s belongs to node %q, but this is node %q; check id and data_dir",
			dir, owner, id)
	}
	return true, nil
}

// currentTermKey is the key under which hashicorp/raft stores its term.
const currentTermKey = "CurrentTerm"

// SetCurrentTerm sets the term in which Raft starts.
func (lg *Log) SetCurrentTerm(term uint64) error { return lg.SetUint64([]byte(currentTermKey), term) }

// CurrentTerm returns the term in which Raft starts, or 0 if none is stored. It also verifies the
// stored vote.
func (lg *Log) CurrentTerm() (uint64, error) {
	for _, key := range []string{"LastVoteTerm", "LastVoteCand"} {
		if _, err := lg.Get([]byte(key)); err != nil && !errors.Is(err, raftboltdb.ErrKeyNotFound) {
			return 0, err
		}
	}
	term, err := lg.GetUint64([]byte(currentTermKey))
	if errors.Is(err, raftboltdb.ErrKeyNotFound) {
		return 0, nil
	}
	return term, err
}

// bbolt verifies only its meta pages. If a byte of an entry changed on disk, this node would apply
// the wrong data and diverge from the others forever. Every entry therefore has a checksum in its
// Extensions field, which hashicorp/raft does not use. The values of the stable store have one too,
// because a corrupt vote could be counted for another node.

// ErrCorrupt indicates that stored data does not match its checksum.
var ErrCorrupt = errors.New("corrupt data on disk")

const checksumSize = 4

func entryChecksum(l *raft.Log) []byte {
	table := crc32.MakeTable(crc32.Castagnoli)
	var header [25]byte
	binary.BigEndian.PutUint64(header[:], l.Index)
	binary.BigEndian.PutUint64(header[8:], l.Term)
	header[16] = byte(l.Type)
	binary.BigEndian.PutUint64(header[17:], uint64(l.AppendedAt.UnixNano()))
	return binary.BigEndian.AppendUint32(nil, crc32.Update(crc32.Checksum(header[:], table), table, l.Data))
}

// withChecksums returns copies of logs with their checksums set. It does not modify the originals,
// which Raft sends to other nodes.
func withChecksums(logs []*raft.Log) []*raft.Log {
	entries := make([]raft.Log, len(logs))
	stored := make([]*raft.Log, len(logs))
	for i, l := range logs {
		entries[i] = *l
		entries[i].Extensions = entryChecksum(l)
		stored[i] = &entries[i]
	}
	return stored
}

// verifyEntry verifies the index and checksum of an entry that was read, and removes the checksum.
func verifyEntry(index uint64, l *raft.Log) error {
	sum := l.Extensions
	l.Extensions = nil
	if l.Index != index || string(sum) != string(entryChecksum(l)) {
		return fmt.Errorf("entry %d: %w", index, ErrCorrupt)
	}
	return nil
}

// valueWithChecksum returns value followed by a checksum of key and value. [verifyValue] is its
// inverse.
func valueWithChecksum(key, value []byte) []byte {
	table := crc32.MakeTable(crc32.Castagnoli)
	sum := crc32.Update(crc32.Checksum(key, table), table, value)
	return binary.BigEndian.AppendUint32(append(make([]byte, 0, len(value)+checksumSize), value...), sum)
}

func verifyValue(key, stored []byte) ([]byte, error) {
	n := len(stored) - checksumSize
	if n < 0 || string(valueWithChecksum(key, stored[:n])) != string(stored) {
		return nil, fmt.Errorf("value of %q: %w", key, ErrCorrupt)
	}
	return stored[:n], nil
}

// Set implements raft.StableStore.
func (lg *Log) Set(key, value []byte) error {
	return lg.runOrFence("writing state", func() error { return lg.bolt.Set(key, valueWithChecksum(key, value)) })
}

// Get implements raft.StableStore.
func (lg *Log) Get(key []byte) (value []byte, err error) {
	err = lg.runOrFence("reading state", func() error {
		stored, err := lg.bolt.Get(key)
		if err == nil {
			value, err = verifyValue(key, stored)
		}
		return err
	})
	return value, err
}

// SetUint64 implements raft.StableStore.
func (lg *Log) SetUint64(key []byte, value uint64) error {
	return lg.Set(key, binary.BigEndian.AppendUint64(nil, value))
}

// GetUint64 implements raft.StableStore.
func (lg *Log) GetUint64(key []byte) (uint64, error) {
	value, err := lg.Get(key)
	if err != nil {
		return 0, err
	}
	if len(value) != 8 {
		return 0, lg.runOrFence("reading state", func() error { return fmt.Errorf("value of %q: %w", key, ErrCorrupt) })
	}
	return binary.BigEndian.Uint64(value), nil
}

// checkLogStructure returns an error that wraps [ErrCorrupt] if the pages of the bbolt file at path
// do not form a valid tree. It writes nothing.
//
// bbolt walks the tree when it opens a file for writing, but does so in a goroutine of its own, in
// which a damaged page would crash the process.
func checkLogStructure(path string) (err error) {
	info, err := os.Stat(path)
	isEmpty := err == nil && info.Size() == 0
	if errors.Is(err, fs.ErrNotExist) || isEmpty {
		return nil
	}
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if r := recover(); r != nil {
			err = fmt.Errorf("%w: %v", ErrCorrupt, r)
		}
	}()
	db, err := bbolt.Open(path, 0o600, &bbolt.Options{ReadOnly: true, Timeout: fileLockTimeout})
	if err != nil {
		return err
	}
	defer db.Close()
	return db.View(func(tx *bbolt.Tx) error {
		root := tx.Cursor().Bucket()
		stats := root.Stats()
		if int64(stats.BranchAlloc+stats.LeafAlloc) > tx.Size() {
			return fmt.Errorf("%w: the pages are larger than the file", ErrCorrupt)
		}
		return tx.ForEach(func(name []byte, b *bbolt.Bucket) error {
			isKnown := string(name) == "logs" || string(name) == "conf"
			if b == nil || !isKnown {
				return fmt.Errorf("%w: unknown bucket", ErrCorrupt)
			}
			return checkKeyOrder(b)
		})
	})
}

// checkKeyOrder checks that the keys of b are sorted, and that a search finds each of them.
func checkKeyOrder(b *bbolt.Bucket) error {
	var previous []byte
	return b.ForEach(func(key, _ []byte) error {
		if len(key) > bbolt.MaxKeySize || bytes.Compare(previous, key) >= 0 || b.Get(key) == nil {
			return fmt.Errorf("%w: keys are out of order", ErrCorrupt)
		}
		previous = key
		return nil
	})
}

// A stallTimer measures how long a disk operation has been in progress. It tracks one operation at
// a time.
type stallTimer struct {
	mu        sync.Mutex
	startedAt time.Time // zero if no operation is in progress
}

func (t *stallTimer) begin() { t.set(time.Now()) }
func (t *stallTimer) end()   { t.set(time.Time{}) }

func (t *stallTimer) set(since time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.startedAt = since
}

// exceeds reports whether an operation has been in progress for longer than limit.
func (t *stallTimer) exceeds(limit time.Duration) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return !t.startedAt.IsZero() && time.Since(t.startedAt) > limit
}
