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
const restoreEntry = 'R'

// What a step does, its second byte. What follows is in big-endian order. The gate that keeps later storage versions out of the log
// (aboveStorageVersion) does not see these entries. So before a new step is used, RestoreSnapshot must ask for its storage version.
const (
	restoreBegins  = 'b' // size of the snapshot, until when it may end, SHA-256
	restoreGoesOn  = 'p' // id, where in the snapshot the piece belongs, the piece
	restoreEnds    = 'e' // id, a batch of commands for the state that was restored
	restoreGivenUp = 'x'
)

// pieceSize is the size of a usual entry, so restores need no larger buffers anywhere.
const pieceSize = usualEntry

func encodeBegin(size, until int64, sum [sha256.Size]byte) []byte {
	b := binary.BigEndian.AppendUint64([]byte{restoreEntry, restoreBegins}, uint64(size))
	return append(binary.BigEndian.AppendUint64(b, uint64(until)), sum[:]...)
}

// encodePiece is the head of a piece, with room for it.
func encodePiece(id uint64, offset int64, room int) []byte {
	b := make([]byte, 0, 2+8+8+room)
	b = binary.BigEndian.AppendUint64(append(b, restoreEntry, restoreGoesOn), id)
	return binary.BigEndian.AppendUint64(b, uint64(offset))
}

func encodeEnd(id uint64, batch []byte) []byte {
	return append(binary.BigEndian.AppendUint64([]byte{restoreEntry, restoreEnds}, id), batch...)
}

func encodeGivenUp() []byte { return []byte{restoreEntry, restoreGivenUp} }

// restoreStep is one entry of a restore.
type restoreStep struct {
	kind   byte
	id     uint64
	size   int64             // begins
	until  int64             // begins
	sum    [sha256.Size]byte // begins
	offset int64             // goes on
	piece  []byte            // goes on
	after  []state.Entry     // ends
}

// ends says whether this entry ends a restore. Applying it may wait until the snapshot is read.
func (s *restoreStep) ends() bool { return s != nil && s.kind == restoreEnds }

var errStep = fmt.Errorf("%w: this program doesn't know this step of a restore", state.ErrOtherRelease)

// decodeStep reads what follows restoreEntry.
func decodeStep(data []byte) (s restoreStep, err error) {
	bad := false
	number := func() uint64 {
		if bad = bad || len(data) < 8; bad {
			return 0
		}
		n := binary.BigEndian.Uint64(data)
		data = data[8:]
		return n
	}
	if len(data) == 0 {
		return s, errStep
	}
	s.kind, data = data[0], data[1:]
	switch s.kind {
	case restoreBegins:
		s.size, s.until = int64(number()), int64(number())
		bad = bad || len(data) != copy(s.sum[:], data) || len(data) < len(s.sum) || s.size < 0 || s.until < 0
	case restoreGoesOn:
		s.id, s.offset, s.piece = number(), int64(number()), data
	case restoreEnds:
		if s.id = number(); !bad {
			s.after, err = state.DecodeBatch(data)
		}
	case restoreGivenUp:
		bad = len(data) > 0
	default:
		bad = true
	}
	if bad {
		return s, errStep
	}
	return s, err
}

// openRestore is a restore that has begun and not ended.
type openRestore struct {
	id, term  uint64
	size, got int64
	until     int64
	sum       [sha256.Size]byte
	pieces    chan []byte   // to load; closed after the last piece, or if the restore is dropped
	loaded    chan struct{} // closed when load has set the fields below
	fed       [sha256.Size]byte
	ready     *state.Restore
	err       error
}

// piecesAhead is how many pieces may wait to be read. If there are more, applying the log waits.
const piecesAhead = 64

// beginRestore begins a restore that will replace a machine. tree: build the DNS tree, too.
func beginRestore(l *raft.Log, s *restoreStep, over state.State, tree bool) *openRestore {
	o := &openRestore{
		id: l.Index, term: l.Term, size: s.size, until: s.until, sum: s.sum,
		pieces: make(chan []byte, piecesAhead), loaded: make(chan struct{}),
	}
	if o.size == 0 {
		close(o.pieces)
	}
	go o.load(over, tree)
	return o
}

// load reads the snapshot while its pieces come.
func (o *openRestore) load(over state.State, tree bool) {
	sum := sha256.New()
	in := io.TeeReader(&pieces{from: o.pieces}, sum)
	defer func() {
		if r := recover(); r != nil {
			o.err = fmt.Errorf("panic: %v\n%s", r, debug.Stack())
		}
		_, _ = io.Copy(io.Discard, in) // the log must not wait forever
		sum.Sum(o.fed[:0])
		close(o.loaded)
	}()
	o.ready, o.err = state.LoadRestore(in, over, o.until, tree)
}

// feed takes the next piece.
func (o *openRestore) feed(piece []byte) {
	if len(piece) == 0 {
		return
	}
	o.pieces <- piece
	if o.got += int64(len(piece)); o.got == o.size {
		close(o.pieces)
	}
}

// drop ends the goroutine that reads the snapshot, if pieces are still missing.
func (o *openRestore) drop() {
	if o != nil && o.got < o.size {
		close(o.pieces)
	}
}

// pieces reads the pieces of a snapshot one after the other.
type pieces struct {
	from <-chan []byte
	rest []byte
}

func (p *pieces) Read(b []byte) (int, error) {
	for more := true; len(p.rest) == 0; {
		if p.rest, more = <-p.from; !more {
			return 0, io.EOF
		}
	}
	n := copy(b, p.rest)
	p.rest = p.rest[n:]
	return n, nil
}

// stepAnswer is what the proposer of a restore's entry gets.
type stepAnswer struct {
	index   uint64
	refused string       // why it did nothing; empty: it was taken
	open    *openRestore // the open restore after this entry
}

// takeStep applies one entry of a restore.
func (a *applier) takeStep(l *raft.Log, s *restoreStep) (refused string, err error) {
	switch s.kind {
	case restoreBegins:
		a.giveUp()
		a.open = beginRestore(l, s, a.here(), a.buildsTree)
		return "", nil
	case restoreGivenUp:
		a.giveUp()
		return "", nil
	}
	o := a.open
	if o == nil || o.id != s.id {
		return "it was given up before, by an election or another restore", nil
	}
	if s.kind == restoreGoesOn {
		if s.offset != o.got || int64(len(s.piece)) > o.size-o.got {
			a.giveUp()
			return fmt.Sprintf("a piece of %d bytes for %d of %d, and %d are there", len(s.piece), s.offset, o.size, o.got), nil
		}
		o.feed(s.piece)
		return "", nil
	}
	a.giveUp()
	if o.got == o.size {
		<-o.loaded
	}
	if o.got != o.size || o.fed != o.sum {
		return fmt.Sprintf("what came, %d of %d bytes, is not what was sent", o.got, o.size), nil
	}
	return a.endRestore(l, o, s.after)
}

// endRestore replaces the machine by the snapshot. Serial numbers continue from their present
// values, so none decreases. All nodes got the same snapshot, and the leader could read it. If this
// node cannot, it must stop.
func (a *applier) endRestore(l *raft.Log, o *openRestore, after []state.Entry) (refused string, err error) {
	now := a.here()
	at := now.Time()
	for _, e := range after {
		at = max(at, e.At)
	}
	switch {
	case at > o.until:
		return fmt.Sprintf("the cluster's time has passed what a restore may take, %s: try again", restoreTime), nil
	case o.err != nil:
		return "", fmt.Errorf("restoring the snapshot that began at %d: %w", o.id, o.err)
	}
	m, tree := o.ready.Finish(now)
	m = m.WithIndex(l.Index)
	a.begin(m)
	a.replaced, a.restored, a.tree, a.before = true, m, tree, *now.AuditLog()
	a.machine.Apply(l.Index, after)
	return "", nil
}
