package disk

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"path/filepath"
	"sync"
	"time"

	"authd/state"
)

// The applied index file records how much of the log this node has applied. Raft's log does not
// mark which entries are committed, so without this file a node that restarts without a quorum
// would not know which state it had been serving.
//
// The file is preallocated and has three slots, one page apart. One is known to be on disk, one may
// be in the middle of a sync, and one is written after each applied batch. A torn write therefore
// never damages the last synced value, and a sync never blocks an apply.
const (
	appliedIndexFileName = "applied"

	numPositionSlots = 3
	slotSpacing      = 4096 // one page, so that no write touches two slots
	slotSize         = 48
	slotMagicPrefix  = "authdap" // the same in all releases; the version follows it
	slotMagic        = slotMagicPrefix + "1"

	// maxAppliedSyncDelay is the longest time for which an applied index may remain unsynced. An
	// index that the node has confirmed to other nodes is always durable.
	maxAppliedSyncDelay = time.Second
)

// A Position records a node's progress through the Raft log.
type Position struct {
	// AppliedIndex is the last applied index. It is 0 if nothing has been applied or the index is
	// unknown.
	AppliedIndex uint64
	// InstalledSnapshotIndex is the index of the last snapshot that replaced the state at run time.
	// Log entries up to it must not be replayed: the snapshot superseded them, and they may belong
	// to a tail that was never committed.
	InstalledSnapshotIndex uint64
	// CatchUpIndex is nonzero if this node lost entries that it may have acknowledged. The node
	// neither votes nor stands for election until its state has reached this index.
	CatchUpIndex uint64
}

// appliedIndexFile is the open file that stores a node's applied index.
type appliedIndexFile struct {
	file *os.File

	// writeMu is held during a write, which a stalled disk may block, but never during a sync. It
	// is acquired before mu.
	writeMu    sync.Mutex
	stallTimer stallTimer // times the write in progress, which blocks applying

	// mu guards the fields below. It is not held while writing or syncing.
	mu             sync.Mutex
	position       Position
	writeSequence  uint64
	writeSlot      int      // slot for the next write
	durableSlot    int      // slot known to be on disk
	syncedPosition Position // durableSlot holds this position or a later one
	dirty          bool
	syncTimer      *time.Timer
	closed         bool
	syncErr        error // error of the first failed sync

	// syncMu serializes syncs.
	syncMu sync.Mutex
	// onSyncError is called when a background sync fails.
	onSyncError func(error)

	faultHook func() error // test hook, called before every write
}

// openAppliedIndexFile opens or creates the applied index file. It arranges for onSyncError to be
// called, possibly more than once, if a background sync fails.
func openAppliedIndexFile(path string, fault func() error, onSyncError func(error)) (*appliedIndexFile, error) {
	file, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, fmt.Errorf("opening applied index: %w", err)
	}
	a := &appliedIndexFile{file: file, faultHook: fault, onSyncError: onSyncError}
	if err := a.load(); err != nil {
		file.Close()
		return nil, fmt.Errorf("reading applied index in %s: %w", path, err)
	}
	return a, nil
}

// HasData reports whether the node with data directory dir has ever applied an entry. It modifies
// nothing and needs no lock.
func HasData(dir string) bool {
	content, err := os.ReadFile(filepath.Join(dir, appliedIndexFileName))
	if err != nil || len(content) < numPositionSlots*slotSpacing {
		return false
	}
	for slot := range numPositionSlots {
		if v, _, ok := decodeSlot(content[slot*slotSpacing:][:slotSize]); ok && v.AppliedIndex > 0 {
			return true
		}
	}
	return false
}

// load reads the slots, or preallocates a new file.
func (a *appliedIndexFile) load() error {
	content := make([]byte, numPositionSlots*slotSpacing)
	n, err := a.file.ReadAt(content, 0)
	if err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	if n < len(content) {
		// The file is new, or a crash interrupted its creation.
		if err := a.preallocate(); err != nil {
			return err
		}
	}
	if err := a.parse(content); err != nil {
		return err
	}
	a.syncedPosition = a.position
	a.writeSlot = (a.durableSlot + 1) % numPositionSlots
	// The data may exist only in the page cache, if the previous process was killed between a write
	// and its sync.
	return a.file.Sync()
}

// parse sets the position to the newest valid slot in content.
func (a *appliedIndexFile) parse(content []byte) error {
	for slot := range min(numPositionSlots, len(content)/slotSpacing) {
		raw := content[slot*slotSpacing:][:slotSize]
		if hasOtherFormatVersion(raw) {
			return fmt.Errorf(
				"%w: format is %q, but this program reads %q: install the release that the other nodes run",
				state.ErrIncompatibleRelease, raw[:len(slotMagic)], slotMagic)
		}
		v, sequence, ok := decodeSlot(raw)
		if ok && sequence >= a.writeSequence {
			a.position = v
			a.writeSequence = sequence
			a.durableSlot = slot
		}
	}
	return nil
}

// hasOtherFormatVersion reports whether slot was written in another version of the format. If the
// checksum is valid for the current version, the version byte is merely corrupt, and the result is
// false.
func hasOtherFormatVersion(slot []byte) bool {
	_, _, valid := decodeSlot(append([]byte(slotMagic), slot[len(slotMagic):]...))
	return !valid && string(slot[:len(slotMagicPrefix)]) == slotMagicPrefix &&
		string(slot[:len(slotMagic)]) != slotMagic
}

func (a *appliedIndexFile) preallocate() error {
	if err := a.file.Truncate(numPositionSlots * slotSpacing); err != nil {
		return err
	}
	if err := allocate(a.file, numPositionSlots*slotSpacing); err != nil {
		return fmt.Errorf("preallocating: %w", err)
	}
	return a.file.Sync()
}

// encodeSlot returns the contents of a slot: the magic string, the sequence number, the three
// indexes of v, and a CRC-32C of all those.
func encodeSlot(v Position, sequence uint64) []byte {
	b := make([]byte, 0, slotSize)
	b = append(b, slotMagic...)
	b = binary.BigEndian.AppendUint64(b, sequence)
	b = binary.BigEndian.AppendUint64(b, v.AppliedIndex)
	b = binary.BigEndian.AppendUint64(b, v.InstalledSnapshotIndex)
	b = binary.BigEndian.AppendUint64(b, v.CatchUpIndex)
	b = binary.BigEndian.AppendUint32(b, crc32.Checksum(b, crc32.MakeTable(crc32.Castagnoli)))
	return append(b, 0, 0, 0, 0)
}

func decodeSlot(b []byte) (v Position, sequence uint64, ok bool) {
	const body = 8 + 4*8
	if string(b[:8]) != slotMagic ||
		binary.BigEndian.Uint32(b[body:]) != crc32.Checksum(b[:body], crc32.MakeTable(crc32.Castagnoli)) {
		return v, 0, false
	}
	v.AppliedIndex = binary.BigEndian.Uint64(b[16:])
	v.InstalledSnapshotIndex = binary.BigEndian.Uint64(b[24:])
	v.CatchUpIndex = binary.BigEndian.Uint64(b[32:])
	return v, binary.BigEndian.Uint64(b[8:]), true
}

// Get returns the most recently written position.
func (a *appliedIndexFile) Get() Position {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.position
}

// NumUnsynced returns the number of applied entries that the node would forget if it lost power
// now.
func (a *appliedIndexFile) NumUnsynced() uint64 {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.position.AppliedIndex - min(a.syncedPosition.AppliedIndex, a.position.AppliedIndex)
}

// Advance records an applied index. It writes the index immediately, so that killing the process
// loses nothing, and syncs it within maxAppliedSyncDelay.
func (a *appliedIndexFile) Advance(index uint64) error {
	return a.write(func(v *Position) { v.AppliedIndex = index })
}

// Update modifies the position with the given function and returns once the result is on disk.
func (a *appliedIndexFile) Update(update func(*Position)) error {
	if err := a.write(update); err != nil {
		return err
	}
	return a.Sync(0)
}

func (a *appliedIndexFile) write(update func(*Position)) error {
	a.writeMu.Lock()
	defer a.writeMu.Unlock()
	a.mu.Lock()
	if a.closed {
		a.mu.Unlock()
		return fmt.Errorf("writing applied index: %w", os.ErrClosed)
	}
	update(&a.position)
	a.writeSequence++
	slot := encodeSlot(a.position, a.writeSequence)
	offset := int64(a.writeSlot) * slotSpacing
	a.mu.Unlock()
	a.stallTimer.begin()
	err := a.writeSlotAt(slot, offset)
	a.stallTimer.end()
	if err != nil {
		return fmt.Errorf("writing applied index: %w", err)
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if !a.dirty {
		a.dirty = true
		a.syncTimer = time.AfterFunc(maxAppliedSyncDelay, a.syncInBackground)
	}
	return nil
}

func (a *appliedIndexFile) writeSlotAt(slot []byte, offset int64) error {
	if err := injectFault(a.faultHook); err != nil {
		return err
	}
	_, err := a.file.WriteAt(slot, offset)
	return err
}

// syncInBackground syncs the last writes of a node that has not called Sync for
// maxAppliedSyncDelay.
func (a *appliedIndexFile) syncInBackground() {
	if err := a.Sync(0); err != nil && a.onSyncError != nil {
		a.onSyncError(err)
	}
}

// Sync returns once index is on disk. If index is 0, it waits for everything written before the
// call.
func (a *appliedIndexFile) Sync(index uint64) error {
	a.syncMu.Lock()
	defer a.syncMu.Unlock()

	a.writeMu.Lock() // switch slots only between writes
	a.mu.Lock()
	isIndexSynced := index != 0 && a.syncedPosition.AppliedIndex >= index
	if a.syncErr != nil || a.closed || !a.dirty || isIndexSynced {
		defer a.writeMu.Unlock()
		defer a.mu.Unlock()
		return a.syncErr
	}
	slot, value := a.writeSlot, a.position
	a.writeSlot = 3 - slot - a.durableSlot // the remaining slot
	a.dirty = false
	a.syncTimer.Stop()
	a.mu.Unlock()
	a.writeMu.Unlock()

	err := syncData(a.file)
	a.mu.Lock()
	defer a.mu.Unlock()
	if err != nil {
		// The error is permanent. The kernel reports a lost page only once, so the next sync would
		// succeed without having written it.
		a.syncErr = fmt.Errorf("syncing applied index: %w", err)
		return a.syncErr
	}
	a.durableSlot, a.syncedPosition = slot, value
	return nil
}

// close syncs and closes the file.
func (a *appliedIndexFile) close() error {
	err := a.Sync(0)
	a.writeMu.Lock()
	defer a.writeMu.Unlock()
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.closed {
		return err
	}
	a.closed = true
	if a.syncTimer != nil {
		a.syncTimer.Stop()
	}
	return errors.Join(err, a.file.Close())
}
