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

	"authd/cluster/state"
)

// The file of the applied index says how far this node has applied the log. Raft's own log does not
// say which of its entries are committed, so a node that restarts without a
// quorum would not know what it had served; this file does.
//
// The file is preallocated and has three slots a page apart: one is known to be
// on disk, one may be on its way there, one is written after every applied batch.
// A torn write therefore never reaches the last value that was synced, and a
// sync never stops an apply.
const (
	appliedFile = "applied"

	numSlots        = 3
	slotSpacing     = 4096 // a page each: no write touches two slots
	slotSize        = 48
	slotMagicPrefix = "authdap" // in all releases, and behind it the version
	slotMagic       = slotMagicPrefix + "1"

	// syncDelay is the longest that an applied entry may be ahead of what is durable.
	// What a node confirmed to others is always durable.
	maxSyncDelay = time.Second
)

// Position is how far a node has come along the log.
type Position struct {
	// Index is the last index applied; 0 where nothing was, or nothing is known.
	Index uint64
	// Base is the index of the last snapshot that replaced the machine at run
	// time. Log entries up to it were superseded by that snapshot, and may even
	// be of a tail that never was committed: they are not to be replayed.
	RestoreIndex uint64
	// Owed is set where this node lost entries that it may have acknowledged:
	// it neither votes nor stands until its machine has reached this index.
	CatchUpIndex uint64
}

// Applied is the open file of the applied index.
type Applied struct {
	file *os.File

	// writes is held for a pwrite, which a hanging disk may hold up, never for a sync.
	// It comes before mu.
	writeMu sync.Mutex
	stall   stallTimer // the write under way: nothing is applied meanwhile

	// mu guards what follows; never held for the disk.
	mu          sync.Mutex
	value       Position
	sequence    uint64
	writeSlot   int      // slot of the next write
	durableSlot int      // slot known to be on disk
	synced      Position // what that slot holds at least
	dirty       bool
	timer       *time.Timer
	closed      bool
	syncErr     error // of the first sync that did not work

	// syncing serialises syncs.
	syncMu sync.Mutex
	// failed is told of a sync in the background that did not work.
	onSyncError func(error)

	fault func() error // before every write
}

// openApplied opens or makes the file. failed is called, once or more, when a
// background sync does not work.
func openApplied(path string, fault func() error, onSyncError func(error)) (*Applied, error) {
	file, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, fmt.Errorf("opening applied index: %w", err)
	}
	a := &Applied{file: file, fault: fault, onSyncError: onSyncError}
	if err := a.load(); err != nil {
		file.Close()
		return nil, fmt.Errorf("reading applied index in %s: %w", path, err)
	}
	return a, nil
}

// HasData says whether a node with this data directory has ever applied an entry. It changes nothing, and needs no lock.
func HasData(dir string) bool {
	content, err := os.ReadFile(filepath.Join(dir, appliedFile))
	if err != nil || len(content) < numSlots*slotSpacing {
		return false
	}
	for slot := range numSlots {
		if v, _, ok := decodeSlot(content[slot*slotSpacing:][:slotSize]); ok && v.Index > 0 {
			return true
		}
	}
	return false
}

// load reads the slots, or preallocates a new file.
func (a *Applied) load() error {
	content := make([]byte, numSlots*slotSpacing)
	n, err := a.file.ReadAt(content, 0)
	if err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	if n < len(content) {
		// New, or the crash came while it was made.
		if err := a.preallocate(); err != nil {
			return err
		}
	}
	for slot := range numSlots {
		raw := content[slot*slotSpacing:][:slotSize]
		if hasOtherVersion(raw) {
			return fmt.Errorf("%w: it is %q, and this program reads %q: install the release that the other nodes run", state.ErrOtherRelease, raw[:len(slotMagic)], slotMagic)
		}
		v, sequence, ok := decodeSlot(raw)
		if ok && sequence >= a.sequence {
			a.value, a.sequence, a.durableSlot = v, sequence, slot
		}
	}
	a.synced = a.value
	a.writeSlot = (a.durableSlot + 1) % numSlots
	// What was read may have been in memory alone: the process before this one was
	// killed between a write and its sync.
	return a.file.Sync()
}

// ofOtherRelease says whether a slot has another version. If its checksum fits this version, the version byte is damaged instead.
func hasOtherVersion(slot []byte) bool {
	_, _, valid := decodeSlot(append([]byte(slotMagic), slot[len(slotMagic):]...))
	return !valid && string(slot[:len(slotMagicPrefix)]) == slotMagicPrefix && string(slot[:len(slotMagic)]) != slotMagic
}

func (a *Applied) preallocate() error {
	if err := a.file.Truncate(numSlots * slotSpacing); err != nil {
		return err
	}
	if err := allocate(a.file, numSlots*slotSpacing); err != nil {
		return fmt.Errorf("preallocating: %w", err)
	}
	return a.file.Sync()
}

// Slot layout: magic, sequence, index, base, owed, CRC-32C of all before.
func encodeSlot(v Position, sequence uint64) []byte {
	b := make([]byte, 0, slotSize)
	b = append(b, slotMagic...)
	b = binary.BigEndian.AppendUint64(b, sequence)
	b = binary.BigEndian.AppendUint64(b, v.Index)
	b = binary.BigEndian.AppendUint64(b, v.RestoreIndex)
	b = binary.BigEndian.AppendUint64(b, v.CatchUpIndex)
	b = binary.BigEndian.AppendUint32(b, crc32.Checksum(b, crc32.MakeTable(crc32.Castagnoli)))
	return append(b, 0, 0, 0, 0)
}

func decodeSlot(b []byte) (v Position, sequence uint64, ok bool) {
	const body = 8 + 4*8
	if string(b[:8]) != slotMagic || binary.BigEndian.Uint32(b[body:]) != crc32.Checksum(b[:body], crc32.MakeTable(crc32.Castagnoli)) {
		return v, 0, false
	}
	v.Index = binary.BigEndian.Uint64(b[16:])
	v.RestoreIndex = binary.BigEndian.Uint64(b[24:])
	v.CatchUpIndex = binary.BigEndian.Uint64(b[32:])
	return v, binary.BigEndian.Uint64(b[8:]), true
}

// Get is what was written last.
func (a *Applied) Get() Position {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.value
}

// Behind is how many applied entries would be forgotten if the machine lost power now.
func (a *Applied) NumUnsynced() uint64 {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.value.Index - min(a.synced.Index, a.value.Index)
}

// Advance records an applied index: written now, so that a killed process loses
// nothing, and on disk within syncDelay.
func (a *Applied) Advance(index uint64) error {
	return a.write(func(v *Position) { v.Index = index })
}

// Set changes the position and returns once it is on disk.
func (a *Applied) Update(update func(*Position)) error {
	if err := a.write(update); err != nil {
		return err
	}
	return a.Sync(0)
}

func (a *Applied) write(update func(*Position)) error {
	a.writeMu.Lock()
	defer a.writeMu.Unlock()
	a.mu.Lock()
	if a.closed {
		a.mu.Unlock()
		return fmt.Errorf("writing applied index: %w", os.ErrClosed)
	}
	update(&a.value)
	a.sequence++
	slot, offset := encodeSlot(a.value, a.sequence), int64(a.writeSlot)*slotSpacing
	a.mu.Unlock()
	a.stall.begin()
	err := a.writeSlotAt(slot, offset)
	a.stall.end()
	if err != nil {
		return fmt.Errorf("writing applied index: %w", err)
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if !a.dirty {
		a.dirty = true
		a.timer = time.AfterFunc(maxSyncDelay, a.syncInBackground)
	}
	return nil
}

func (a *Applied) writeSlotAt(slot []byte, offset int64) error {
	if err := injectFault(a.fault); err != nil {
		return err
	}
	_, err := a.file.WriteAt(slot, offset)
	return err
}

// late is the sync that a quiet node owes its last writes.
func (a *Applied) syncInBackground() {
	if err := a.Sync(0); err != nil && a.onSyncError != nil {
		a.onSyncError(err)
	}
}

// Sync returns once an index, and everything written before the call where
// index is 0, is on disk.
func (a *Applied) Sync(index uint64) error {
	a.syncMu.Lock()
	defer a.syncMu.Unlock()

	a.writeMu.Lock() // the slot changes between two writes
	a.mu.Lock()
	if a.syncErr != nil || a.closed || !a.dirty || index != 0 && a.synced.Index >= index {
		defer a.writeMu.Unlock()
		defer a.mu.Unlock()
		return a.syncErr
	}
	slot, value := a.writeSlot, a.value
	a.writeSlot = 3 - slot - a.durableSlot // the slot that is neither
	a.dirty = false
	a.timer.Stop()
	a.mu.Unlock()
	a.writeMu.Unlock()

	err := syncData(a.file)
	a.mu.Lock()
	defer a.mu.Unlock()
	if err != nil {
		// For good: the kernel reports a lost page once, and the next sync would
		// succeed without it.
		a.syncErr = fmt.Errorf("syncing applied index: %w", err)
		return a.syncErr
	}
	a.durableSlot, a.synced = slot, value
	return nil
}

// close syncs and closes.
func (a *Applied) close() error {
	err := a.Sync(0)
	a.writeMu.Lock()
	defer a.writeMu.Unlock()
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.closed {
		return err
	}
	a.closed = true
	if a.timer != nil {
		a.timer.Stop()
	}
	return errors.Join(err, a.file.Close())
}
