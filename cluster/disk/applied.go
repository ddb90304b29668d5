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

	slots       = 3
	slotSpacing = 4096 // a page each: no write touches two slots
	slotSize    = 48
	slotWord    = "authdap" // in all releases, and behind it the version
	slotMagic   = slotWord + "1"

	// syncDelay is the longest that an applied entry may be ahead of what is durable.
	// What a node confirmed to others is always durable.
	syncDelay = time.Second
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
	writes sync.Mutex
	under  hang // the write under way: nothing is applied meanwhile

	// mu guards what follows; never held for the disk.
	mu       sync.Mutex
	value    Position
	sequence uint64
	writing  int      // slot of the next write
	durable  int      // slot known to be on disk
	synced   Position // what that slot holds at least
	dirty    bool
	timer    *time.Timer
	closed   bool
	broken   error // of the first sync that did not work

	// syncing serialises syncs.
	syncing sync.Mutex
	// failed is told of a sync in the background that did not work.
	failed func(error)

	fault func() error // before every write
}

// openApplied opens or makes the file. failed is called, once or more, when a
// background sync does not work.
func openApplied(path string, fault func() error, failed func(error)) (*Applied, error) {
	file, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, fmt.Errorf("opening applied index: %w", err)
	}
	a := &Applied{file: file, fault: fault, failed: failed}
	if err := a.load(); err != nil {
		file.Close()
		return nil, fmt.Errorf("reading applied index in %s: %w", path, err)
	}
	return a, nil
}

// HasData says whether a node with this data directory has ever applied an entry. It changes nothing, and needs no lock.
func HasData(dir string) bool {
	content, err := os.ReadFile(filepath.Join(dir, appliedFile))
	if err != nil || len(content) < slots*slotSpacing {
		return false
	}
	for slot := range slots {
		if v, _, ok := decodeSlot(content[slot*slotSpacing:][:slotSize]); ok && v.Index > 0 {
			return true
		}
	}
	return false
}

// load reads the slots, or preallocates a new file.
func (a *Applied) load() error {
	content := make([]byte, slots*slotSpacing)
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
	for slot := range slots {
		text := content[slot*slotSpacing:][:slotSize]
		if ofOtherRelease(text) {
			return fmt.Errorf("%w: it is %q, and this program reads %q: install the release that the other nodes run", state.ErrOtherRelease, text[:len(slotMagic)], slotMagic)
		}
		v, sequence, ok := decodeSlot(text)
		if ok && sequence >= a.sequence {
			a.value, a.sequence, a.durable = v, sequence, slot
		}
	}
	a.synced = a.value
	a.writing = (a.durable + 1) % slots
	// What was read may have been in memory alone: the process before this one was
	// killed between a write and its sync.
	return a.file.Sync()
}

// ofOtherRelease says whether a slot has another version. If its checksum fits this version, the version byte is damaged instead.
func ofOtherRelease(slot []byte) bool {
	_, _, ours := decodeSlot(append([]byte(slotMagic), slot[len(slotMagic):]...))
	return !ours && string(slot[:len(slotWord)]) == slotWord && string(slot[:len(slotMagic)]) != slotMagic
}

func (a *Applied) preallocate() error {
	if err := a.file.Truncate(slots * slotSpacing); err != nil {
		return err
	}
	if err := allocate(a.file, slots*slotSpacing); err != nil {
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
func (a *Applied) Update(change func(*Position)) error {
	if err := a.write(change); err != nil {
		return err
	}
	return a.Sync(0)
}

func (a *Applied) write(change func(*Position)) error {
	a.writes.Lock()
	defer a.writes.Unlock()
	a.mu.Lock()
	if a.closed {
		a.mu.Unlock()
		return fmt.Errorf("writing applied index: %w", os.ErrClosed)
	}
	change(&a.value)
	a.sequence++
	slot, at := encodeSlot(a.value, a.sequence), int64(a.writing)*slotSpacing
	a.mu.Unlock()
	a.under.begin()
	err := a.put(slot, at)
	a.under.end()
	if err != nil {
		return fmt.Errorf("writing applied index: %w", err)
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if !a.dirty {
		a.dirty = true
		a.timer = time.AfterFunc(syncDelay, a.late)
	}
	return nil
}

func (a *Applied) put(slot []byte, at int64) error {
	if err := meet(a.fault); err != nil {
		return err
	}
	_, err := a.file.WriteAt(slot, at)
	return err
}

// late is the sync that a quiet node owes its last writes.
func (a *Applied) late() {
	if err := a.Sync(0); err != nil && a.failed != nil {
		a.failed(err)
	}
}

// Sync returns once an index, and everything written before the call where
// index is 0, is on disk.
func (a *Applied) Sync(index uint64) error {
	a.syncing.Lock()
	defer a.syncing.Unlock()

	a.writes.Lock() // the slot changes between two writes
	a.mu.Lock()
	if a.broken != nil || a.closed || !a.dirty || index != 0 && a.synced.Index >= index {
		defer a.writes.Unlock()
		defer a.mu.Unlock()
		return a.broken
	}
	slot, value := a.writing, a.value
	a.writing = 3 - slot - a.durable // the slot that is neither
	a.dirty = false
	a.timer.Stop()
	a.mu.Unlock()
	a.writes.Unlock()

	err := syncData(a.file)
	a.mu.Lock()
	defer a.mu.Unlock()
	if err != nil {
		// For good: the kernel reports a lost page once, and the next sync would
		// succeed without it.
		a.broken = fmt.Errorf("syncing applied index: %w", err)
		return a.broken
	}
	a.durable, a.synced = slot, value
	return nil
}

// close syncs and closes.
func (a *Applied) close() error {
	err := a.Sync(0)
	a.writes.Lock()
	defer a.writes.Unlock()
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
