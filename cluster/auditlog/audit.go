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
	maxEventFileSize = 64 << 20
	// auditChunk is how much is written at once, in bytes.
	writeChunkSize = 256 << 10
	// maxFirst is room for the first line of a file, in bytes.
	maxHeaderLineSize = 128
)

// Audit writes the events of the machine to files: all, in order, each once. It belongs to one
// goroutine, Replaced apart.
type EventWriter struct {
	fileSeries
	// restored: another machine took the place of the one before, and may know less.
	restored atomic.Bool
	// mu guards left: events of machines that were replaced. The last ones may not be written yet.
	mu       sync.Mutex
	replaced []audit.Log

	seq  uint64     // of the last event written
	hash audit.Hash // and its hash
}

// NewAudit makes the writer of a node. Follow opens the files.
func NewEventWriter(dataDir string) *EventWriter {
	return &EventWriter{fileSeries: newFileSeries(dataDir, EventLogName, maxEventFileSize)}
}

// maxLeft is how many replaced machines' events wait to be written. Usually it is one, for a second.
const maxReplacedLogs = 4

// Replaced says that another machine takes the place of the one with these events, as after a restore.
func (w *EventWriter) StateReplaced(events audit.Log) {
	w.restored.Store(true)
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.replaced = append(w.replaced, events); len(w.replaced) > maxReplacedLogs {
		w.replaced = w.replaced[1:]
	}
}

// Follow writes the events that are not written yet: those of replaced machines, and then those of m.
func (w *EventWriter) WriteNew(st state.State) error {
	for {
		w.mu.Lock()
		replaced := w.replaced
		w.mu.Unlock()
		if len(replaced) == 0 {
			return w.writeEvents(st.AuditLog())
		}
		if err := w.writeEvents(&replaced[0]); err != nil {
			return err
		}
		w.mu.Lock()
		w.replaced = w.replaced[min(1, len(w.replaced)):]
		w.mu.Unlock()
	}
}

func (w *EventWriter) writeEvents(events *audit.Log) error {
	if w.file == nil {
		if err := w.openFiles(); err != nil {
			return err
		}
	}
	head, _ := events.Head()
	if head < w.seq && !w.restored.Load() {
		return nil // the machine was built from less than this node had applied: it catches up
	}
	if reason := w.gapReason(events); reason != "" {
		base, hash := events.Base()
		line, err := appendLine(nil, Line{Gap: &Gap{After: w.seq, Until: base, Reason: reason}, Hash: hash.String()})
		if err != nil {
			return err
		}
		if err := w.write(line, base, hash); err != nil {
			return err
		}
	}
	var chunk, line []byte
	var err error
	seq, hash := w.seq, w.hash
	for e := range events.EventsAfter(w.seq) {
		if line, err = appendEvent(line[:0], e); err != nil {
			return err
		}
		if size := len(chunk) + len(line) + 1; len(chunk) > 0 && (size > writeChunkSize || w.size+int64(size) > w.maxFileSize-maxHeaderLineSize) {
			if err := w.write(chunk, seq, hash); err != nil {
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
	return w.write(chunk, seq, hash)
}

// missing says why the files cannot go on with the next event; empty: they can.
func (w *EventWriter) gapReason(events *audit.Log) string {
	if base, _ := events.Base(); w.seq < base {
		return "this node was away for longer than the cluster remembers: another node's files have these"
	}
	if hash, ok := events.HashAt(w.seq); ok && hash == w.hash {
		return ""
	}
	return "the state was replaced by a backup: what follows is another history"
}

// write adds whole lines, which end with the event seq.
func (w *EventWriter) write(lines []byte, seq uint64, hash audit.Hash) error {
	var header []byte
	if w.seq > 0 {
		var err error
		if header, err = appendLine(nil, Line{PreviousSeq: w.seq, Hash: w.hash.String()}); err != nil {
			return err
		}
	}
	if err := w.appendLines(lines, header); err != nil {
		return err
	}
	w.seq, w.hash = seq, hash
	return nil
}

// find opens the files where earlier processes ended. A line cut short, by a kill, is written
// again.
func (w *EventWriter) openFiles() error {
	if err := os.MkdirAll(w.dir, 0o700); err != nil {
		return err
	}
	existing, err := listSeries(w.dir, w.name)
	if err != nil {
		return err
	}
	last, size := 1, int64(0)
	w.seq, w.hash = 0, audit.Hash{}
	// A new file may have been begun without a line in it.
	for i := len(existing) - 1; i >= 0 && w.seq == 0; i-- {
		validSize, err := w.resumeFromFile(existing[i].number)
		if err != nil {
			return fmt.Errorf("%s: %w; move the file away, and the gap will be noted", w.path(existing[i].number), err)
		}
		if i == len(existing)-1 {
			last, size = existing[i].number, validSize
		}
	}
	return w.open(last, size)
}

// readEnd takes over the last whole line of a file, and gives how many bytes its whole lines are.
func (w *EventWriter) resumeFromFile(number int) (size int64, err error) {
	file, err := os.Open(w.path(number))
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
	offset := max(info.Size()-2*maxLineSize, 0)
	tail, err := io.ReadAll(io.NewSectionReader(file, offset, info.Size()-offset))
	if err != nil {
		return 0, err
	}
	validEnd := bytes.LastIndexByte(tail, '\n') + 1
	if validEnd == 0 {
		if offset > 0 {
			return 0, errors.New("no line ends where one should")
		}
		return 0, nil
	}
	last := tail[:validEnd-1]
	return offset + int64(validEnd), w.resumeFromLine(last[bytes.LastIndexByte(last, '\n')+1:])
}

func (w *EventWriter) resumeFromLine(line []byte) error {
	var l Line
	if err := json.Unmarshal(line, &l); err != nil {
		return err
	}
	hash, err := audit.ParseHash(l.Hash)
	if err != nil {
		return err
	}
	w.hash = hash
	switch {
	case l.Gap != nil:
		w.seq = l.Gap.Until
	case l.PreviousSeq != 0:
		w.seq = l.PreviousSeq
	case l.Event != nil:
		w.seq = l.Seq
	}
	return nil
}

// Close closes the files. Follow opens them again.
func (w *EventWriter) Close() error { return w.close() }
