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
	"time"

	"authd/cluster/state"
	"authd/cluster/state/audit"
)

const (
	// EventLogName is the name of the audit events' subdirectory of the data directory, and the
	// prefix of the files in it.
	EventLogName = "audit"
	// maxEventFileSize is the size in bytes at which a new file is started. [Retention] determines
	// when old files are removed.
	maxEventFileSize = 64 << 20
	// writeChunkSize is how many bytes are written at once.
	writeChunkSize = 256 << 10
	// maxHeaderLineSize is the space in bytes that is reserved for the first line of a file.
	maxHeaderLineSize = 128
)

// An EventWriter writes the audit events of the replicated state to files, in order and exactly
// once. It is safe for concurrent use.
type EventWriter struct {
	filesMu sync.Mutex // guards fileSeries, lastSeq and lastHash
	fileSeries
	// stateWasReplaced is set once the state has been replaced by another, which may have fewer
	// events.
	stateWasReplaced atomic.Bool
	// mu guards replaced, the event logs of replaced states. Their last events may not have been
	// written yet.
	mu                sync.Mutex
	replacedStateLogs []audit.Log

	lastSeq  uint64     // sequence number of the last event written
	lastHash audit.Hash // hash of that event
}

// NewEventWriter returns a writer for the given data directory. [EventWriter.WriteNewEvents] opens
// the files.
func NewEventWriter(dataDir string) *EventWriter {
	return &EventWriter{fileSeries: newFileSeries(dataDir, EventLogName, maxEventFileSize)}
}

// maxReplacedStateLogs limits how many event logs of replaced states may wait to be written.
// Usually there is at most one, for about a second.
const maxReplacedStateLogs = 4

// StateReplaced tells w that the state with the given events is being replaced, for example by a
// restore.
func (w *EventWriter) StateReplaced(events audit.Log) {
	w.stateWasReplaced.Store(true)
	if head, _ := events.Head(); head == 0 {
		return // a new node starts with an empty state
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.replacedStateLogs = append(w.replacedStateLogs, events)
	if len(w.replacedStateLogs) > maxReplacedStateLogs {
		w.replacedStateLogs = w.replacedStateLogs[1:]
	}
}

// WriteNewEvents writes the events that are not yet in the files: first those of replaced states,
// then those of st.
func (w *EventWriter) WriteNewEvents(st state.State) error {
	w.filesMu.Lock()
	defer w.filesMu.Unlock()
	for {
		w.mu.Lock()
		replaced := w.replacedStateLogs
		w.mu.Unlock()
		if len(replaced) == 0 {
			return w.writeEvents(st.AuditLog())
		}
		if err := w.writeEvents(&replaced[0]); err != nil {
			return err
		}
		w.mu.Lock()
		w.replacedStateLogs = w.replacedStateLogs[min(1, len(w.replacedStateLogs)):]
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
	if head < w.lastSeq && !w.stateWasReplaced.Load() {
		return nil // the state was rebuilt to an earlier index and will catch up
	}
	if reason := w.gapReason(events); reason != "" {
		base, hash := events.LastEvicted()
		line, err := appendLine(nil, Line{
			Gap:  &Gap{After: w.lastSeq, Until: base, Reason: reason},
			Hash: hash.String(),
		})
		if err != nil {
			return err
		}
		if err := w.write(line, base, hash); err != nil {
			return err
		}
	}
	var chunk, line []byte
	var err error
	seq, hash := w.lastSeq, w.lastHash
	for e := range events.EventsAfter(w.lastSeq) {
		if line, err = appendEvent(line[:0], e); err != nil {
			return err
		}
		if size := len(chunk) + len(line) + 1; len(chunk) > 0 &&
			(size > writeChunkSize || w.syncedSize+int64(size) > w.maxFileSize-maxHeaderLineSize) {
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

// gapReason returns the reason why events cannot continue the files without a gap, or "" if they
// can.
func (w *EventWriter) gapReason(events *audit.Log) string {
	if base, _ := events.LastEvicted(); w.lastSeq < base {
		return "this node was offline for longer than the cluster retains events; " +
			"the missing events are in the other nodes' files"
	}
	if hash, ok := events.HashAt(w.lastSeq); ok && hash == w.lastHash {
		return ""
	}
	return "a backup was restored, or this node had diverged; later events continue the cluster's history"
}

// write appends complete lines, the last of which is for the event with the given seq and hash.
func (w *EventWriter) write(lines []byte, seq uint64, hash audit.Hash) error {
	if err := w.appendLines(lines, w.lastSeq, w.lastHash); err != nil {
		return err
	}
	w.lastSeq, w.lastHash = seq, hash
	return nil
}

// openFiles opens the newest file at the point where the previous process stopped. A partial last
// line, left by a kill, is discarded and written again.
func (w *EventWriter) openFiles() error {
	if err := os.MkdirAll(w.dir, 0o700); err != nil {
		return err
	}
	existing, err := listSeries(w.dir, w.name)
	if err != nil {
		return err
	}
	last, size := 1, int64(0)
	w.lastSeq, w.lastHash = 0, audit.Hash{}
	// The newest file may still be empty, so search backward.
	for i := len(existing) - 1; i >= 0 && w.lastSeq == 0; i-- {
		validSize, err := w.resumeFromFile(existing[i].number)
		if err != nil {
			return fmt.Errorf(
				"%s: %w; move the file out of the directory, and the missing entries will be recorded as a gap",
				w.path(existing[i].number), err)
		}
		if i == len(existing)-1 {
			last, size = existing[i].number, validSize
		}
	}
	return w.open(last, size)
}

// resumeFromFile sets w.seq and w.hash from the last complete line of a file, and returns the size
// of the file's complete lines.
func (w *EventWriter) resumeFromFile(number int) (size int64, err error) {
	file, err := os.Open(w.path(number))
	if errors.Is(err, fs.ErrNotExist) {
		return 0, nil // the file has been archived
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
			return 0, errors.New("no newline near the end of the file")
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
	w.lastHash = hash
	switch {
	case l.Gap != nil:
		w.lastSeq = l.Gap.Until
	case l.PreviousSeq != 0:
		w.lastSeq = l.PreviousSeq
	case l.Event != nil:
		w.lastSeq = l.Seq
	}
	return nil
}

// RotateIfOld starts a new file if the current one has an entry that is over a day old. Without
// that, the entries of a small log would never expire.
func (w *EventWriter) RotateIfOld(now time.Time) error {
	w.filesMu.Lock()
	defer w.filesMu.Unlock()
	return w.rotateIfOld(now, w.lastSeq, w.lastHash)
}

// Close closes the current file. [EventWriter.WriteNewEvents] reopens it.
func (w *EventWriter) Close() error {
	w.filesMu.Lock()
	defer w.filesMu.Unlock()
	return w.close()
}
