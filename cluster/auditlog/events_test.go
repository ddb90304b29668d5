package auditlog

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"testing"
	"time"

	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/cluster/state/audit"
)

// applyEventCommands returns st after applying the given number of commands, each of which emits
// one event.
func applyEventCommands(t *testing.T, st state.State, changes int) state.State {
	t.Helper()
	for i := range changes {
		var results []state.Result
		st, results, _ = st.Apply(st.Index()+1, []state.Entry{{
			At:      1_800_000_000,
			Actor:   "a1",
			Command: accounts.AddTenant{ID: fmt.Sprintf("t%d-%d", st.Index(), i), Name: "T"},
		}})
		if results[0].Rejection != nil {
			t.Fatalf("command was rejected: %v, want it applied", results[0].Rejection)
		}
	}
	return st
}

// verifyEventFiles verifies the audit files in a data directory, and returns the number of events
// and the gaps.
func verifyEventFiles(t testing.TB, dir string) (events int, gaps []Gap) {
	t.Helper()
	c, err := verifyDir(filepath.Join(dir, EventLogName))
	must(t, err)
	return c.NumEntries, c.Gaps
}

// verifyDir verifies all log files in dir, as an auditor would.
func verifyDir(dir string) (*Verifier, error) {
	c := new(Verifier)
	files, _ := filepath.Glob(filepath.Join(dir, "*.jsonl"))
	for _, f := range files {
		text, err := os.ReadFile(f)
		if err != nil {
			return c, err
		}
		for line := range bytes.Lines(text) {
			if _, err := c.VerifyLine(bytes.TrimSuffix(line, []byte("\n"))); err != nil {
				return c, fmt.Errorf("%s: %w", filepath.Base(f), err)
			}
		}
	}
	return c, c.CheckNotEmpty()
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// writeEventFiles writes the events of st with a new writer that rotates files at limit bytes, and
// returns the writer without closing it.
func writeEventFiles(t *testing.T, dir string, limit int64, st state.State) *EventWriter {
	t.Helper()
	w := NewEventWriter(dir)
	w.maxFileSize = limit
	must(t, w.WriteNewEvents(st))
	return w
}

func TestEventWriterResumesWithoutGapOrDuplicate(t *testing.T) {
	dir := t.TempDir()
	st := applyEventCommands(t, state.Empty(), 10)
	// Simulate a kill in the middle of a line, without closing the writer.
	w := writeEventFiles(t, dir, maxEventFileSize, st)
	must(t, os.Truncate(w.path(1), w.syncedSize-7))
	st = applyEventCommands(t, st, 10)
	w = writeEventFiles(t, dir, maxEventFileSize, st)
	must(t, w.WriteNewEvents(st))
	must(t, w.Close())
	writeEventFiles(t, dir, maxEventFileSize, st)
	if changes, gaps := verifyEventFiles(t, dir); changes != 20 || len(gaps) != 0 {
		t.Errorf("files have %d events and %d gaps, want 20 and 0", changes, len(gaps))
	}
}

// After a failed sync, the kernel may treat unwritten pages as clean, so their data is lost. The
// writer must write it again, whichever file it belonged to.
func TestEventsAreRewrittenAfterFailedSync(t *testing.T) {
	for failAt := 1; failAt <= 12; failAt++ {
		dir := t.TempDir()
		w := NewEventWriter(dir)
		w.maxFileSize = 2000
		syncs, good := 0, make(map[string]int64)
		w.sync = func(f *os.File) error {
			info, err := f.Stat()
			must(t, err)
			syncs++
			if syncs == failAt {
				if failAt%2 == 0 {
					// Lose the data in half of the cases. In the others it stays readable, which
					// does not prove that it is on disk.
					must(t, os.Truncate(f.Name(), good[f.Name()]))
				}
				return errors.New("input/output error")
			}
			good[f.Name()] = info.Size()
			return f.Sync()
		}
		st, failed := state.Empty(), 0
		for range 8 {
			st = applyEventCommands(t, st, 5)
			if err := w.WriteNewEvents(st); err == nil {
				continue
			}
			failed++
			info, err := os.Stat(w.path(w.currentNumber))
			if err == nil && info.Size() > good[w.path(w.currentNumber)] {
				t.Errorf("after sync %d failed, the file has %d bytes, want at most the %d synced bytes",
					failAt, info.Size(), good[w.path(w.currentNumber)])
			}
			must(t, w.WriteNewEvents(st))
		}
		must(t, w.Close())
		if changes, gaps := verifyEventFiles(t, dir); failed != 1 || changes != 40 || len(gaps) != 0 {
			t.Errorf("after sync %d failed: got %d errors, %d events and %d gaps, want 1, 40 and 0",
				failAt, failed, changes, len(gaps))
		}
	}
}

func TestAuditFilesRotate(t *testing.T) {
	dir := t.TempDir()
	st := state.Empty()
	for range 20 {
		st = applyEventCommands(t, st, 5)
		writeEventFiles(t, dir, 2000, st)
	}
	files, err := filepath.Glob(filepath.Join(dir, EventLogName, "*"))
	must(t, err)
	if len(files) < 5 {
		t.Errorf("got %d files, want at least 5", len(files))
	}
	for _, f := range files {
		if info, err := os.Stat(f); err != nil || info.Size() > 2000 {
			t.Errorf("%s: error %v, size %d; want at most 2000 bytes", f, err, info.Size())
		}
	}
	if changes, gaps := verifyEventFiles(t, dir); changes != 100 || len(gaps) != 0 {
		t.Errorf("files have %d events and %d gaps, want 100 and 0", changes, len(gaps))
	}
	// The writer must tolerate archived files, and skip an empty newest file when it resumes.
	must(t, os.Remove(files[0]))
	w := writeEventFiles(t, dir, 2000, st)
	must(t, w.rotate())
	st = applyEventCommands(t, st, 1)
	w = writeEventFiles(t, dir, 2000, st)
	if w.lastSeq != 101 {
		t.Errorf("seq after resuming = %d, want 101", w.lastSeq)
	}
}

func TestEventWriterRecordsGapAfterLongOutage(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	dir := t.TempDir()
	st := applyEventCommands(t, state.Empty(), 5)
	writeEventFiles(t, dir, maxEventFileSize, st)
	// Apply more changes than the state retains events for, as if the node had been down.
	for n := 0; n < audit.MaxEvents+10; n += state.MaxBatchCommands {
		entries := make([]state.Entry, state.MaxBatchCommands)
		for i := range entries {
			entries[i] = state.Entry{
				At:      1_800_000_000,
				Command: accounts.PatchTenant{ID: "t0-0", Suspended: new(i%2 == 0)},
			}
		}
		st, _, _ = st.Apply(st.Index()+1, entries)
	}
	w := writeEventFiles(t, dir, maxEventFileSize, st)
	base, _ := st.AuditLog().LastEvicted()
	changes, gaps := verifyEventFiles(t, dir)
	if changes != audit.MaxEvents+5 || len(gaps) != 1 || gaps[0].After != 5 ||
		gaps[0].Until != base || gaps[0].Reason == "" {
		t.Errorf("files have %d events and gaps %+v, want %d events and one gap from 5 to %d with a reason",
			changes, gaps, audit.MaxEvents+5, base)
	}
	must(t, w.WriteNewEvents(st))
	if after, _ := verifyEventFiles(t, dir); after != changes {
		t.Errorf("files have %d events after a second WriteNewEvents, want still %d", after, changes)
	}
}

func TestEventWriterRecordsGapAfterRestore(t *testing.T) {
	dir := t.TempDir()
	common := applyEventCommands(t, state.Empty(), 3)
	written := applyEventCommands(t, common, 5)
	w := writeEventFiles(t, dir, maxEventFileSize, written)
	// A state that lags behind the files, as after a power failure, is ignored until it catches up.
	must(t, w.WriteNewEvents(applyEventCommands(t, common, 2)))
	if w.lastSeq != 8 {
		t.Fatalf("seq after WriteNewEvents with a lagging state = %d, want 8", w.lastSeq)
	}
	// Two more events arrive just before a restore. They must be written too.
	w.StateReplaced(*applyEventCommands(t, written, 2).AuditLog())
	must(t, w.WriteNewEvents(common))
	other, _, _ := common.Apply(common.Index()+1,
		[]state.Entry{{At: 1_900_000_000, Command: accounts.AddTenant{ID: "other", Name: "O"}}})
	must(t, w.WriteNewEvents(other))
	changes, gaps := verifyEventFiles(t, dir)
	if changes != 8+2+3+1 || len(gaps) != 1 || gaps[0].After != 10 || gaps[0].Until != 0 {
		t.Errorf("files have %d events and gaps %+v, want 14 events and one gap from 10 to 0", changes, gaps)
	}
}

func TestEventWriterReportsUnwritableDirectory(t *testing.T) {
	dir := t.TempDir()
	must(t, os.WriteFile(filepath.Join(dir, EventLogName), nil, 0o600))
	if err := NewEventWriter(dir).WriteNewEvents(applyEventCommands(t, state.Empty(), 1)); err == nil {
		t.Error("WriteNewEvents succeeded although its directory cannot be created, want error")
	}
}

func TestAppendEventMatchesEncodingJSON(t *testing.T) {
	fields := reflect.TypeFor[audit.Event]().NumField()
	for i, text := range []string{"", "a", "send.customer.example",
		`with "quotes" and \`, "<b> & more", "ä", "\x7f", "\u2028", "\t"} {
		e := &audit.Event{
			Seq:       uint64(i),
			RaftIndex: 1 << 60,
			Time:      time.Unix(1767225600+int64(i), 0).UTC(),
			Data:      json.RawMessage(`{"name":"<b> & more"}`),
			Hash:      "00ff",
		}
		for j := range fields {
			if f := reflect.ValueOf(e).Elem().Field(j); f.Kind() == reflect.String && f.String() == "" {
				f.SetString(text)
			}
			want, err := marshalWithoutHTMLEscape(e)
			if err != nil {
				t.Fatal(err)
			}
			if got, err := appendEvent(nil, e); err != nil || string(got) != string(want) {
				t.Errorf("with %q in the fields up to %d: appendEvent() = %s, %v\nwant %s", text, j, got, err, want)
			}
		}
	}
}
