package auditlog

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"sync"
	"sync/atomic"

	"authd/cluster/state"
	"authd/cluster/state/audit"
)

const (
	// AuditName names the audit's directory in the data directory, and its files.
	EventLogName = "audit"
	// auditFile is the size at which a file is closed and the next one begun. Retention
	// says when files are removed.
	auditFile = 64 << 20
	// auditChunk is how much is written at once, in bytes.
	auditChunk = 256 << 10
	// maxFirst is room for the first line of a file, in bytes.
	maxFirst = 128
)

// Audit writes the events of the machine to files: all, in order, each once. It belongs to one
// goroutine, Replaced apart.
type EventWriter struct {
	files
	// restored: another machine took the place of the one before, and may know less.
	restored atomic.Bool
	// mu guards left: events of machines that were replaced. The last ones may not be written yet.
	mu   sync.Mutex
	left []audit.Log

	seq  uint64     // of the last event written
	hash audit.Hash // and its hash
}

// NewAudit makes the writer of a node. Follow opens the files.
func NewEventWriter(dataDir string) *EventWriter {
	return &EventWriter{files: newFiles(dataDir, EventLogName, auditFile)}
}

// maxLeft is how many replaced machines' events wait to be written. Usually it is one, for a second.
const maxLeft = 4

// Replaced says that another machine takes the place of the one with these events, as after a restore.
func (a *EventWriter) StateReplaced(events audit.Log) {
	a.restored.Store(true)
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.left = append(a.left, events); len(a.left) > maxLeft {
		a.left = a.left[1:]
	}
}

// Follow writes the events that are not written yet: those of replaced machines, and then those of m.
func (a *EventWriter) WriteNew(m state.State) error {
	for {
		a.mu.Lock()
		left := a.left
		a.mu.Unlock()
		if len(left) == 0 {
			return a.follow(m.AuditLog())
		}
		if err := a.follow(&left[0]); err != nil {
			return err
		}
		a.mu.Lock()
		a.left = a.left[min(1, len(a.left)):]
		a.mu.Unlock()
	}
}

func (a *EventWriter) follow(events *audit.Log) error {
	if a.file == nil {
		if err := a.find(); err != nil {
			return err
		}
	}
	head, _ := events.Head()
	if head < a.seq && !a.restored.Load() {
		return nil // the machine was built from less than this node had applied: it catches up
	}
	if why := a.missing(events); why != "" {
		base, hash := events.Base()
		line, err := appendLine(nil, Line{Gap: &Gap{After: a.seq, Until: base, Reason: why}, Hash: hash.String()})
		if err != nil {
			return err
		}
		if err := a.write(line, base, hash); err != nil {
			return err
		}
	}
	var chunk, line []byte
	var err error
	seq, hash := a.seq, a.hash
	for e := range events.EventsAfter(a.seq) {
		if line, err = appendEvent(line[:0], e); err != nil {
			return err
		}
		if more := len(chunk) + len(line) + 1; len(chunk) > 0 && (more > auditChunk || a.size+int64(more) > a.limit-maxFirst) {
			if err := a.write(chunk, seq, hash); err != nil {
				return err
			}
			chunk = chunk[:0]
		}
		chunk = append(append(chunk, line...), '\n')
		if hash, err = audit.ParseHash(e.Hash); err != nil {
			return err
		}
		seq = e.Seq
	}
	if len(chunk) == 0 {
		return nil
	}
	return a.write(chunk, seq, hash)
}

// missing says why the files cannot go on with the next event; empty: they can.
func (a *EventWriter) missing(events *audit.Log) string {
	if base, _ := events.Base(); a.seq < base {
		return "this node was away for longer than the cluster remembers: another node's files have these"
	}
	if had, ok := events.HashAt(a.seq); ok && had == a.hash {
		return ""
	}
	return "the state was replaced by a backup: what follows is another history"
}

// write adds whole lines, which end with the event seq.
func (a *EventWriter) write(lines []byte, seq uint64, hash audit.Hash) error {
	var first []byte
	if a.seq > 0 {
		var err error
		if first, err = appendLine(nil, Line{PreviousSeq: a.seq, Hash: a.hash.String()}); err != nil {
			return err
		}
	}
	if err := a.put(lines, first); err != nil {
		return err
	}
	a.seq, a.hash = seq, hash
	return nil
}

// find opens the files where earlier processes ended. A line cut short, by a kill, is written
// again.
func (a *EventWriter) find() error {
	if err := os.MkdirAll(a.dir, 0o700); err != nil {
		return err
	}
	all, err := numbered(a.dir, a.name)
	if err != nil {
		return err
	}
	last, size := 1, int64(0)
	a.seq, a.hash = 0, audit.Hash{}
	// A new file may have been begun without a line in it.
	for i := len(all) - 1; i >= 0 && a.seq == 0; i-- {
		whole, err := a.readEnd(all[i].number)
		if err != nil {
			return fmt.Errorf("%s: %w; move the file away, and the gap will be noted", a.path(all[i].number), err)
		}
		if i == len(all)-1 {
			last, size = all[i].number, whole
		}
	}
	return a.open(last, size)
}

// readEnd takes over the last whole line of a file, and gives how many bytes its whole lines are.
func (a *EventWriter) readEnd(number int) (size int64, err error) {
	file, err := os.Open(a.path(number))
	if errors.Is(err, fs.ErrNotExist) {
		return 0, nil // archived
	}
	if err != nil {
		return 0, err
	}
	defer file.Close()
	info, err := file.Stat()
	if err != nil {
		return 0, err
	}
	from := max(info.Size()-2*maxLine, 0)
	end, err := io.ReadAll(io.NewSectionReader(file, from, info.Size()-from))
	if err != nil {
		return 0, err
	}
	whole := bytes.LastIndexByte(end, '\n') + 1
	if whole == 0 {
		if from > 0 {
			return 0, errors.New("no line ends where one should")
		}
		return 0, nil
	}
	last := end[:whole-1]
	return from + int64(whole), a.takeOver(last[bytes.LastIndexByte(last, '\n')+1:])
}

func (a *EventWriter) takeOver(line []byte) error {
	var l Line
	if err := json.Unmarshal(line, &l); err != nil {
		return err
	}
	hash, err := audit.ParseHash(l.Hash)
	if err != nil {
		return err
	}
	a.hash = hash
	switch {
	case l.Gap != nil:
		a.seq = l.Gap.Until
	case l.PreviousSeq != 0:
		a.seq = l.PreviousSeq
	case l.Event != nil:
		a.seq = l.Seq
	}
	return nil
}

// Close closes the files. Follow opens them again.
func (a *EventWriter) Close() error { return a.close() }
