package cluster

import (
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"runtime/debug"

	"github.com/hashicorp/raft"

	"authd/cluster/state"
)

// An operator's restore is a series of log entries: a first entry, the snapshot in chunks, and a
// last entry, at which every node replaces its state with the snapshot. The restore's ID is the
// index of its first entry. A pending restore is aborted if another one begins or a new leader is
// elected.
//
// While the chunks arrive, a goroutine already loads the snapshot (see [state.PendingRestore]), so
// that the last entry applies quickly. A node that restarts in the middle reads the chunks from its
// log again. No node therefore takes a snapshot during a restore, because that would truncate the
// log.
//
// Loading the snapshot in a single step would block all writes for too long: 3.5 s with 100,000
// domains. In two steps, restoring a million domains takes 3 min 14 s and blocks writes for at most
// 0.69 s.
//
// [raft.Raft.Restore] is not used, because it replaces the leader's state before the followers'.
// For a while, the leader would answer from a state that may never be committed.
//
// The chunks are stored only in the log, because a separate file would have to be synced, verified
// and removed. In exchange, the log file grows once by the size of the snapshot.

// restoreEntryTag is the first byte of a log entry that belongs to a restore. A batch of commands
// starts with its version instead (see [state.EncodeBatch]).
const restoreEntryTag = 'R'

// The second byte of a restore entry is the kind of step. The fields listed below follow it, with
// integers in big-endian order. [storageVersionTracker.checkEntries] does not see these entries, so
// [Backups.Restore] must check the storage version itself before it uses a new kind of step.
const (
	restoreStepBegin = 'b' // snapshot size, deadline, SHA-256 hash
	restoreStepChunk = 'p' // restore ID, offset in the snapshot, chunk
	restoreStepEnd   = 'e' // restore ID, batch of commands to apply to the restored state
	restoreStepAbort = 'x'
)

// restoreChunkSize equals the size of an ordinary full entry, so restores need no larger buffers.
const restoreChunkSize = targetEntrySize

func encodeRestoreBegin(size, deadline int64, sum [sha256.Size]byte) []byte {
	b := binary.BigEndian.AppendUint64([]byte{restoreEntryTag, restoreStepBegin}, uint64(size))
	return append(binary.BigEndian.AppendUint64(b, uint64(deadline)), sum[:]...)
}

// encodeRestoreChunkHeader returns the header of a chunk entry, with spare capacity for chunkSize
// bytes.
func encodeRestoreChunkHeader(id uint64, offset int64, chunkSize int) []byte {
	b := make([]byte, 0, 2+8+8+chunkSize)
	b = binary.BigEndian.AppendUint64(append(b, restoreEntryTag, restoreStepChunk), id)
	return binary.BigEndian.AppendUint64(b, uint64(offset))
}

func encodeRestoreEnd(id uint64, batch []byte) []byte {
	return append(binary.BigEndian.AppendUint64([]byte{restoreEntryTag, restoreStepEnd}, id), batch...)
}

func encodeRestoreAbort() []byte { return []byte{restoreEntryTag, restoreStepAbort} }

// A restoreStep is one decoded log entry of a restore.
type restoreStep struct {
	kind         byte
	restoreID    uint64
	snapshotSize int64             // restoreStepBegin only
	deadline     int64             // restoreStepBegin only, in Unix seconds
	sum          [sha256.Size]byte // restoreStepBegin only
	offset       int64             // restoreStepChunk only
	chunk        []byte            // restoreStepChunk only
	commands     []state.Entry     // restoreStepEnd only
}

// isEnd reports whether s is the last entry of a restore. Applying that entry may block until the
// snapshot is loaded. s may be nil.
func (s *restoreStep) isEnd() bool { return s != nil && s.kind == restoreStepEnd }

var errUnknownRestoreStep = fmt.Errorf("%w: unknown restore step", state.ErrIncompatibleRelease)

// decodeRestoreStep decodes the bytes that follow restoreEntryTag.
func decodeRestoreStep(data []byte) (s restoreStep, err error) {
	bad := false
	readUint64 := func() uint64 {
		bad = bad || len(data) < 8
		if bad {
			return 0
		}
		n := binary.BigEndian.Uint64(data)
		data = data[8:]
		return n
	}
	if len(data) == 0 {
		return s, errUnknownRestoreStep
	}
	s.kind, data = data[0], data[1:]
	switch s.kind {
	case restoreStepBegin:
		s.snapshotSize = int64(readUint64())
		s.deadline = int64(readUint64())
		bad = bad || len(data) != copy(s.sum[:], data) || len(data) < len(s.sum) || s.snapshotSize < 0 || s.deadline < 0
	case restoreStepChunk:
		s.restoreID = readUint64()
		s.offset = int64(readUint64())
		s.chunk = data
	case restoreStepEnd:
		s.restoreID = readUint64()
		if !bad {
			s.commands, err = state.DecodeBatch(data)
		}
	case restoreStepAbort:
		bad = len(data) > 0
	default:
		bad = true
	}
	if bad {
		return s, errUnknownRestoreStep
	}
	return s, err
}

// A pendingRestore is a restore whose first entry has been applied but whose last has not.
type pendingRestore struct {
	id, term                    uint64
	snapshotSize, bytesReceived int64
	deadline                    int64
	expectedSum                 [sha256.Size]byte
	chunks                      chan []byte   // read by load; closed after the last chunk or on abort
	loaded                      chan struct{} // closed when load has set the fields below
	receivedSum                 [sha256.Size]byte
	result                      *state.PendingRestore
	err                         error
}

// maxBufferedRestoreChunks limits the chunks that wait to be loaded. Beyond that, applying the log
// blocks.
const maxBufferedRestoreChunks = 64

// beginRestore starts loading a snapshot that will replace base. If buildIndex is set, it also
// builds the zone index.
func beginRestore(l *raft.Log, s *restoreStep, base state.State, buildIndex bool) *pendingRestore {
	p := &pendingRestore{
		id: l.Index, term: l.Term, snapshotSize: s.snapshotSize, deadline: s.deadline, expectedSum: s.sum,
		chunks: make(chan []byte, maxBufferedRestoreChunks), loaded: make(chan struct{}),
	}
	if p.snapshotSize == 0 {
		close(p.chunks)
	}
	go p.load(base, buildIndex)
	return p
}

// load decodes the snapshot while its chunks arrive.
func (p *pendingRestore) load(base state.State, buildIndex bool) {
	sum := sha256.New()
	in := io.TeeReader(&chunkReader{chunks: p.chunks}, sum)
	defer func() {
		if r := recover(); r != nil {
			p.err = fmt.Errorf("panic: %v\n%s", r, debug.Stack())
		}
		_, _ = io.Copy(io.Discard, in) // drain the chunks, so that addChunk cannot block forever
		sum.Sum(p.receivedSum[:0])
		close(p.loaded)
	}()
	p.result, p.err = state.PrepareRestore(in, base, p.deadline, buildIndex)
}

// addChunk passes the next chunk to the loading goroutine.
func (p *pendingRestore) addChunk(chunk []byte) {
	if len(chunk) == 0 {
		return
	}
	p.chunks <- chunk
	p.bytesReceived += int64(len(chunk))
	if p.bytesReceived == p.snapshotSize {
		close(p.chunks)
	}
}

// abort stops the loading goroutine if it is still waiting for chunks. p may be nil.
func (p *pendingRestore) abort() {
	if p != nil && p.bytesReceived < p.snapshotSize {
		close(p.chunks)
	}
}

// A chunkReader is an [io.Reader] for the chunks received from a channel.
type chunkReader struct {
	chunks <-chan []byte
	unread []byte
}

func (r *chunkReader) Read(b []byte) (int, error) {
	for more := true; len(r.unread) == 0; {
		r.unread, more = <-r.chunks
		if !more {
			return 0, io.EOF
		}
	}
	n := copy(b, r.unread)
	r.unread = r.unread[n:]
	return n, nil
}

// A restoreStepResult is the FSM's response to a log entry of a restore.
type restoreStepResult struct {
	index     uint64
	rejection error           // why the entry had no effect, or nil if it was accepted
	pending   *pendingRestore // the restore in progress after this entry, or nil
}

// applyRestoreStep applies one entry of a restore. It returns a non-nil rejection if the entry is
// invalid, which is then the case on all nodes.
func (a *applier) applyRestoreStep(l *raft.Log, s *restoreStep) (rejection, err error) {
	switch s.kind {
	case restoreStepBegin:
		a.abortRestore()
		a.pendingRestore = beginRestore(l, s, a.currentState(), a.restoreBuildsZoneIndex)
		return nil, nil
	case restoreStepAbort:
		a.abortRestore()
		return nil, nil
	}
	p := a.pendingRestore
	if p == nil || p.id != s.restoreID {
		return errors.New("the restore was aborted by an election or another restore"), nil
	}
	if s.kind == restoreStepChunk {
		if s.offset != p.bytesReceived || int64(len(s.chunk)) > p.snapshotSize-p.bytesReceived {
			a.abortRestore()
			return fmt.Errorf("unexpected chunk of %d bytes at offset %d of %d, after %d bytes were received",
				len(s.chunk), s.offset, p.snapshotSize, p.bytesReceived), nil
		}
		p.addChunk(s.chunk)
		return nil, nil
	}
	a.abortRestore()
	if p.bytesReceived == p.snapshotSize {
		<-p.loaded
	}
	if p.bytesReceived != p.snapshotSize || p.receivedSum != p.expectedSum {
		return fmt.Errorf("the received snapshot (%d of %d bytes) is incomplete or has a wrong checksum",
			p.bytesReceived, p.snapshotSize), nil
	}
	return a.finishRestore(l, p, s.commands)
}

// finishRestore replaces the state with the loaded snapshot and applies commands to it. SOA serials
// continue from their current values, so none decreases. An error means that this node must be
// fenced: all nodes received the same snapshot, and the leader was able to read it.
func (a *applier) finishRestore(l *raft.Log, p *pendingRestore, commands []state.Entry) (rejection, err error) {
	old := a.currentState()
	at := old.Time()
	for _, e := range commands {
		at = max(at, e.At)
	}
	switch {
	case at > p.deadline:
		return fmt.Errorf("the restore exceeded its time limit of %s; try again", restoreTimeout), nil
	case p.err != nil:
		return nil, fmt.Errorf("restoring the snapshot that started at index %d: %w", p.id, p.err)
	}
	st, zoneIndex := p.result.Finish(old)
	st = st.WithRaftIndex(l.Index)
	a.beginBatch(st)
	a.didRestore = true
	a.restoredState = st
	a.restoredZoneIndex = zoneIndex
	a.batch.Apply(l.Index, commands)
	return nil, nil
}
