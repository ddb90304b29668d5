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

// changing is a machine with some changes.
func changing(t *testing.T, m state.State, changes int) state.State {
	t.Helper()
	for i := range changes {
		var results []state.Result
		m, results, _ = m.Apply(m.Index()+1, []state.Entry{{
			At: 1_800_000_000, Actor: "a1", Command: accounts.AddTenant{ID: fmt.Sprintf("t%d-%d", m.Index(), i), Name: "T"},
		}})
		if results[0].Rejection != nil {
			t.Fatal(results[0].Rejection)
		}
	}
	return m
}

// readAudit checks all files, and gives how many events and gaps they have.
func readAudit(t testing.TB, dir string) (events int, gaps []Gap) {
	t.Helper()
	c, err := chainOf(filepath.Join(dir, EventLogName))
	must(t, err)
	return c.Count, c.Gaps
}

// chainOf follows the files of a directory as an auditor would.
func chainOf(dir string) (*Verifier, error) {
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

func followed(t *testing.T, dir string, limit int64, m state.State) *EventWriter {
	t.Helper()
	tr := NewEventWriter(dir)
	tr.limit = limit
	must(t, tr.WriteNew(m))
	return tr
}

func TestAuditFilesResumeWithoutGapOrDuplicate(t *testing.T) {
	dir := t.TempDir()
	m := changing(t, state.Empty(), 10)
	// Killed, without closing; then cut in the middle of a line.
	tr := followed(t, dir, auditFile, m)
	must(t, os.Truncate(tr.path(1), tr.size-7))
	m = changing(t, m, 10)
	tr = followed(t, dir, auditFile, m)
	must(t, tr.WriteNew(m))
	must(t, tr.Close())
	followed(t, dir, auditFile, m)
	if changes, gaps := readAudit(t, dir); changes != 20 || len(gaps) != 0 {
		t.Errorf("%d changes, %d gaps", changes, len(gaps))
	}
}

// TestWhatAFailedSyncLostIsWrittenAgain: the kernel may take pages for written that are
// not, so they are gone after the failure, in whichever file it was.
func TestWhatAFailedSyncLostIsWrittenAgain(t *testing.T) {
	for failing := 1; failing <= 12; failing++ {
		dir := t.TempDir()
		tr := NewEventWriter(dir)
		tr.limit = 2000
		syncs, good := 0, make(map[string]int64)
		tr.sync = func(f *os.File) error {
			info, err := f.Stat()
			must(t, err)
			if syncs++; syncs == failing {
				if failing%2 == 0 { // or they are still read, which proves nothing
					must(t, os.Truncate(f.Name(), good[f.Name()]))
				}
				return errors.New("input/output error")
			}
			good[f.Name()] = info.Size()
			return f.Sync()
		}
		m, failed := state.Empty(), 0
		for range 8 {
			m = changing(t, m, 5)
			if err := tr.WriteNew(m); err == nil {
				continue
			}
			failed++
			if info, err := os.Stat(tr.path(tr.number)); err == nil && info.Size() > good[tr.path(tr.number)] {
				t.Errorf("sync %d failed: a successor would read %d bytes, of which %d are kept", failing, info.Size(), good[tr.path(tr.number)])
			}
			must(t, tr.WriteNew(m))
		}
		must(t, tr.Close())
		if changes, gaps := readAudit(t, dir); failed != 1 || changes != 40 || len(gaps) != 0 {
			t.Errorf("sync %d failed: %d failures, %d changes, %d gaps", failing, failed, changes, len(gaps))
		}
	}
}

func TestAuditFilesRotate(t *testing.T) {
	dir := t.TempDir()
	m := state.Empty()
	for range 20 {
		m = changing(t, m, 5)
		followed(t, dir, 2000, m)
	}
	files, err := filepath.Glob(filepath.Join(dir, EventLogName, "*"))
	must(t, err)
	if len(files) < 5 {
		t.Errorf("%d files", len(files))
	}
	for _, f := range files {
		if info, err := os.Stat(f); err != nil || info.Size() > 2000 {
			t.Errorf("%s: %v, %d bytes", f, err, info.Size())
		}
	}
	if changes, gaps := readAudit(t, dir); changes != 100 || len(gaps) != 0 {
		t.Errorf("%d changes, %d gaps", changes, len(gaps))
	}
	// Archived files are not missed, and a new one without a line is gone over.
	must(t, os.Remove(files[0]))
	tr := followed(t, dir, 2000, m)
	must(t, tr.rotate())
	m = changing(t, m, 1)
	tr = followed(t, dir, 2000, m)
	if tr.seq != 101 {
		t.Errorf("it goes on at %d", tr.seq)
	}
}

func TestAuditFilesNoteWhatIsMissing(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	dir := t.TempDir()
	m := changing(t, state.Empty(), 5)
	followed(t, dir, auditFile, m)
	// Away for longer than the machine remembers.
	for n := 0; n < audit.MaxEvents+10; n += state.MaxBatchCommands {
		entries := make([]state.Entry, state.MaxBatchCommands)
		for i := range entries {
			entries[i] = state.Entry{At: 1_800_000_000, Command: accounts.PatchTenant{ID: "t0-0", Suspended: new(i%2 == 0)}}
		}
		m, _, _ = m.Apply(m.Index()+1, entries)
	}
	tr := followed(t, dir, auditFile, m)
	base, _ := m.AuditLog().Base()
	changes, gaps := readAudit(t, dir)
	if changes != audit.MaxEvents+5 || len(gaps) != 1 || gaps[0].After != 5 || gaps[0].Until != base || gaps[0].Reason == "" {
		t.Errorf("%d changes, %+v", changes, gaps)
	}
	must(t, tr.WriteNew(m))
	if again, _ := readAudit(t, dir); again != changes {
		t.Error("written twice")
	}
}

func TestAuditFilesNoteThatABackupReplacedTheState(t *testing.T) {
	dir := t.TempDir()
	common := changing(t, state.Empty(), 3)
	written := changing(t, common, 5)
	tr := followed(t, dir, auditFile, written)
	// Behind, as after a power cut: it catches up.
	must(t, tr.WriteNew(changing(t, common, 2)))
	if tr.seq != 8 {
		t.Fatalf("it went back to %d", tr.seq)
	}
	// In the second before a restore, two more events came. They belong into the files too.
	tr.StateReplaced(*changing(t, written, 2).AuditLog())
	must(t, tr.WriteNew(common))
	other, _, _ := common.Apply(common.Index()+1, []state.Entry{{At: 1_900_000_000, Command: accounts.AddTenant{ID: "other", Name: "O"}}})
	must(t, tr.WriteNew(other))
	changes, gaps := readAudit(t, dir)
	if changes != 8+2+3+1 || len(gaps) != 1 || gaps[0].After != 10 || gaps[0].Until != 0 {
		t.Errorf("%d changes, %+v", changes, gaps)
	}
}

func TestDiskThatTakesNoAuditFilesIsAProblem(t *testing.T) {
	dir := t.TempDir()
	must(t, os.WriteFile(filepath.Join(dir, EventLogName), nil, 0o600))
	if err := NewEventWriter(dir).WriteNew(changing(t, state.Empty(), 1)); err == nil {
		t.Error("nothing was wrong")
	}
}

func TestLinesAreWhatJSONMakesOfEntries(t *testing.T) {
	fields := reflect.TypeFor[audit.Event]().NumField()
	for i, text := range []string{"", "a", "send.customer.example", `with "quotes" and \`, "<b> & more", "ä", "\x7f", "\u2028", "\t"} {
		e := &audit.Event{Seq: uint64(i), Index: 1 << 60, Time: time.Unix(1767225600+int64(i), 0).UTC(), Data: json.RawMessage(`{"name":"<b> & more"}`), Hash: "00ff"}
		for j := range fields {
			if f := reflect.ValueOf(e).Elem().Field(j); f.Kind() == reflect.String && f.String() == "" {
				f.SetString(text)
			}
			want, err := marshal(e)
			if err != nil {
				t.Fatal(err)
			}
			if got, err := appendEvent(nil, e); err != nil || string(got) != string(want) {
				t.Errorf("text %q to field %d: %s, %v\nwant %s", text, j, got, err, want)
			}
		}
	}
}
