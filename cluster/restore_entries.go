package cluster

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"io"
	"runtime/debug"

	"github.com/hashicorp/raft"

	"authd/cluster/state"
)

// An operator's restore is a series of log entries: one that begins it, the snapshot in pieces, and
// one that ends it. At the last entry, every node replaces its machine by the snapshot. The restore's
// id is the index of its first entry. If another restore begins, or another leader is elected,
// the open restore is dropped.
//
// While the pieces arrive, a goroutine already reads the snapshot (state.Restore), so that the last
// entry takes little time. If a node is started in the middle, it reads the pieces from the log
// again. So no node makes a snapshot while a restore is open: a snapshot would clear the log.
//
// One step would stop all changes for too long: 3.5 s with 100,000 domains (see state.Restore). In two steps, the
// restore of a million domains takes 3 min 14 s, and changes stop for at most 0.69 s (bench/RESULTS.md).
//
// We don't use the library's own restore. There the leader replaces its state first and the others
// follow. For a while, the leader would answer with a state that may not last.
//
// The pieces are in the log and in no other file, which would have to be synced, checked and
// removed. The price: the log's file grows by the size of the snapshot once.

// restoreEntry is the first byte of such an entry; a batch of commands begins with its
// version (state.EncodeBatch).
const restoreEntryTag = 'R'

// What a step does, its second byte. What follows is in big-endian order. The gate that keeps later storage versions out of the log
// (aboveStorageVersion) does not see these entries. So before a new step is used, RestoreSnapshot must ask for its storage version.
const (
	stepBegin = 'b' // size of the snapshot, until when it may end, SHA-256
	stepChunk = 'p' // id, where in the snapshot the piece belongs, the piece
	stepEnd   = 'e' // id, a batch of commands for the state that was restored
	stepAbort = 'x'
)

// pieceSize is the size of a usual entry, so restores need no larger buffers anywhere.
const restoreChunkSize = targetEntrySize

func encodeBeginStep(size, deadline int64, sum [sha256.Size]byte) []byte {
	b := binary.BigEndian.AppendUint64([]byte{restoreEntryTag, stepBegin}, uint64(size))
	return append(binary.BigEndian.AppendUint64(b, uint64(deadline)), sum[:]...)
}

// encodePiece is the head of a piece, with room for it.
func encodeChunkHeader(id uint64, offset int64, chunkSize int) []byte {
	b := make([]byte, 0, 2+8+8+chunkSize)
	b = binary.BigEndian.AppendUint64(append(b, restoreEntryTag, stepChunk), id)
	return binary.BigEndian.AppendUint64(b, uint64(offset))
}

func encodeEndStep(id uint64, batch []byte) []byte {
	return append(binary.BigEndian.AppendUint64([]byte{restoreEntryTag, stepEnd}, id), batch...)
}

func encodeAbortStep() []byte { return []byte{restoreEntryTag, stepAbort} }

// restoreStep is one entry of a restore.
type restoreStep struct {
	kind     byte
	id       uint64
	size     int64             // begins
	deadline int64             // begins
	sum      [sha256.Size]byte // begins
	offset   int64             // goes on
	chunk    []byte            // goes on
	commands []state.Entry     // ends
}

// ends says whether this entry ends a restore. Applying it may wait until the snapshot is read.
func (s *restoreStep) isEnd() bool { return s != nil && s.kind == stepEnd }

var errUnknownRestoreStep = fmt.Errorf("%w: this program doesn't know this step of a restore", state.ErrOtherRelease)

// decodeStep reads what follows restoreEntry.
func decodeRestoreStep(data []byte) (s restoreStep, err error) {
	bad := false
	readUint64 := func() uint64 {
		if bad = bad || len(data) < 8; bad {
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
	case stepBegin:
		s.size, s.deadline = int64(readUint64()), int64(readUint64())
		bad = bad || len(data) != copy(s.sum[:], data) || len(data) < len(s.sum) || s.size < 0 || s.deadline < 0
	case stepChunk:
		s.id, s.offset, s.chunk = readUint64(), int64(readUint64()), data
	case stepEnd:
		if s.id = readUint64(); !bad {
			s.commands, err = state.DecodeBatch(data)
		}
	case stepAbort:
		bad = len(data) > 0
	default:
		bad = true
	}
	if bad {
		return s, errUnknownRestoreStep
	}
	return s, err
}

// openRestore is a restore that has begun and not ended.
type pendingRestore struct {
	id, term       uint64
	size, received int64
	deadline       int64
	sum            [sha256.Size]byte
	chunks         chan []byte   // to load; closed after the last piece, or if the restore is dropped
	loaded         chan struct{} // closed when load has set the fields below
	receivedSum    [sha256.Size]byte
	result         *state.Restore
	err            error
}

// piecesAhead is how many pieces may wait to be read. If there are more, applying the log waits.
const maxBufferedChunks = 64

// beginRestore begins a restore that will replace a machine. tree: build the DNS tree, too.
func beginRestore(l *raft.Log, s *restoreStep, base state.State, buildIndex bool) *pendingRestore {
	p := &pendingRestore{
		id: l.Index, term: l.Term, size: s.size, deadline: s.deadline, sum: s.sum,
		chunks: make(chan []byte, maxBufferedChunks), loaded: make(chan struct{}),
	}
	if p.size == 0 {
		close(p.chunks)
	}
	go p.load(base, buildIndex)
	return p
}

// load reads the snapshot while its pieces come.
func (p *pendingRestore) load(base state.State, buildIndex bool) {
	sum := sha256.New()
	in := io.TeeReader(&chunkReader{chunks: p.chunks}, sum)
	defer func() {
		if r := recover(); r != nil {
			p.err = fmt.Errorf("panic: %v\n%s", r, debug.Stack())
		}
		_, _ = io.Copy(io.Discard, in) // the log must not wait forever
		sum.Sum(p.receivedSum[:0])
		close(p.loaded)
	}()
	p.result, p.err = state.LoadRestore(in, base, p.deadline, buildIndex)
}

// feed takes the next piece.
func (p *pendingRestore) addChunk(chunk []byte) {
	if len(chunk) == 0 {
		return
	}
	p.chunks <- chunk
	if p.received += int64(len(chunk)); p.received == p.size {
		close(p.chunks)
	}
}

// drop ends the goroutine that reads the snapshot, if pieces are still missing.
func (p *pendingRestore) abort() {
	if p != nil && p.received < p.size {
		close(p.chunks)
	}
}

// pieces reads the pieces of a snapshot one after the other.
type chunkReader struct {
	chunks <-chan []byte
	unread []byte
}

func (r *chunkReader) Read(b []byte) (int, error) {
	for more := true; len(r.unread) == 0; {
		if r.unread, more = <-r.chunks; !more {
			return 0, io.EOF
		}
	}
	n := copy(b, r.unread)
	r.unread = r.unread[n:]
	return n, nil
}

// stepAnswer is what the proposer of a restore's entry gets.
type restoreStepResult struct {
	index     uint64
	rejection string          // why it did nothing; empty: it was taken
	pending   *pendingRestore // the open restore after this entry
}

// takeStep applies one entry of a restore.
func (a *applier) applyRestoreStep(l *raft.Log, s *restoreStep) (rejection string, err error) {
	switch s.kind {
	case stepBegin:
		a.abortRestore()
		a.pending = beginRestore(l, s, a.currentState(), a.buildZoneIndex)
		return "", nil
	case stepAbort:
		a.abortRestore()
		return "", nil
	}
	p := a.pending
	if p == nil || p.id != s.id {
		return "it was given up before, by an election or another restore", nil
	}
	if s.kind == stepChunk {
		if s.offset != p.received || int64(len(s.chunk)) > p.size-p.received {
			a.abortRestore()
			return fmt.Sprintf("a piece of %d bytes for %d of %d, and %d are there", len(s.chunk), s.offset, p.size, p.received), nil
		}
		p.addChunk(s.chunk)
		return "", nil
	}
	a.abortRestore()
	if p.received == p.size {
		<-p.loaded
	}
	if p.received != p.size || p.receivedSum != p.sum {
		return fmt.Sprintf("what came, %d of %d bytes, is not what was sent", p.received, p.size), nil
	}
	return a.finishRestore(l, p, s.commands)
}

// endRestore replaces the machine by the snapshot. Serial numbers continue from their present
// values, so none decreases. All nodes got the same snapshot, and the leader could read it. If this
// node cannot, it must stop.
func (a *applier) finishRestore(l *raft.Log, p *pendingRestore, commands []state.Entry) (rejection string, err error) {
	old := a.currentState()
	at := old.Time()
	for _, e := range commands {
		at = max(at, e.At)
	}
	switch {
	case at > p.deadline:
		return fmt.Sprintf("the cluster's time has passed what a restore may take, %s: try again", restoreTimeout), nil
	case p.err != nil:
		return "", fmt.Errorf("restoring the snapshot that began at %d: %w", p.id, p.err)
	}
	st, zoneIndex := p.result.Finish(old)
	st = st.WithIndex(l.Index)
	a.beginBatch(st)
	a.didRestore, a.restoredState, a.zoneIndex, a.auditBeforeRestore = true, st, zoneIndex, *old.AuditLog()
	a.batch.Apply(l.Index, commands)
	return "", nil
}
