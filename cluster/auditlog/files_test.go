package auditlog

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/cluster/state"
	"authd/cluster/state/accounts"
)

// writeAgedFiles creates files of 100 bytes with modification times one day apart. The last one is
// a day older than now.
func writeAgedFiles(t *testing.T, now time.Time, names ...string) (dir string) {
	t.Helper()
	dir = filepath.Join(t.TempDir(), "audit")
	must(t, os.Mkdir(dir, 0o700))
	for i, name := range names {
		path := filepath.Join(dir, name)
		must(t, os.WriteFile(path, make([]byte, 100), 0o600))
		mtime := now.Add(-time.Duration(len(names)-i) * 24 * time.Hour)
		must(t, os.Chtimes(path, mtime, mtime))
	}
	return dir
}

func TestPruneByAgeAndSize(t *testing.T) {
	now := time.Unix(1_800_000_000, 0)
	var series []string
	for i := range 8 {
		series = append(series, fmt.Sprintf("audit-%04d.jsonl", 9996+i)) // crosses from four to five digits
	}
	for name, c := range map[string]struct {
		retention Retention
		removed   int
	}{
		"no limits":                         {Retention{}, 0},
		"older than five days":              {Retention{MaxAge: 5*24*time.Hour + time.Hour}, 3},
		"more than 450 bytes":               {Retention{MaxBytes: 450}, 4},
		"exactly 400 bytes":                 {Retention{MaxBytes: 400}, 4},
		"both limits":                       {Retention{MaxAge: 7*24*time.Hour + time.Hour, MaxBytes: 650}, 2},
		"the newest survives any age limit": {Retention{MaxAge: time.Second}, 7},
		"two newest survive any size limit": {Retention{MaxBytes: 1}, 6},
	} {
		t.Run(name, func(t *testing.T) {
			dir := writeAgedFiles(t, now, series...)
			others := []string{"audit-0001.jsonl.gz", "reads-0001.jsonl", "notes.txt", "audit-1.jsonl"}
			for _, other := range others {
				must(t, os.WriteFile(filepath.Join(dir, other), nil, 0o600))
			}
			removed, err := c.retention.Prune(filepath.Dir(dir), "audit", now)
			if err != nil || !slices.Equal(removed, series[:c.removed]) {
				t.Errorf("Prune() = %q, %v; want the oldest %d files", removed, err, c.removed)
			}
			remaining, err := filepath.Glob(filepath.Join(dir, "*"))
			must(t, err)
			if len(remaining) != len(series)-c.removed+len(others) {
				t.Errorf("remaining files = %q, want %d files", remaining, len(series)-c.removed+len(others))
			}
		})
	}
	if removed, err := (Retention{MaxBytes: 1}).Prune(t.TempDir(), "audit", now); err != nil || removed != nil {
		t.Errorf("Prune() without a directory = %q, %v; want nil, nil", removed, err)
	}
}

// Writing must continue after old files have been pruned, also across restarts.
func TestEventWriterContinuesAfterPrune(t *testing.T) {
	dir := t.TempDir()
	st := state.Empty()
	for range 20 {
		st = applyEventCommands(t, st, 5)
		writeEventFiles(t, dir, 2000, st)
		_, err := Retention{MaxBytes: 5000}.Prune(dir, "audit", time.Now())
		must(t, err)
	}
	files, err := listSeries(filepath.Join(dir, EventLogName), "audit")
	must(t, err)
	if len(files) < 2 || len(files) > 3 || files[0].number == 1 {
		t.Fatalf("got %d files starting at number %d, want 2 or 3 files starting after number 1",
			len(files), files[0].number)
	}
	text, err := os.ReadFile(filepath.Join(dir, EventLogName, files[0].info.Name()))
	must(t, err)
	if !strings.HasPrefix(string(text), `{"previous_seq":`) {
		t.Errorf("first remaining file begins with %.80s, want a previous_seq line", text)
	}
	if changes, gaps := verifyEventFiles(t, dir); changes < 10 || len(gaps) != 0 {
		t.Errorf("files have %d events and %d gaps, want at least 10 events and no gaps", changes, len(gaps))
	}
}

func TestKeyAccessLogVerifiesAfterPrune(t *testing.T) {
	log := newTestAccessLog(t)
	log.maxFileSize = 1000
	for n := range uint32(20) {
		log.mustRecord("one", n)
	}
	log.commitHead()
	removed, err := Retention{MaxBytes: 3000}.Prune(filepath.Dir(log.dir), "reads", time.Now())
	if err != nil || len(removed) == 0 {
		t.Fatalf("Prune() = %q, %v; want some files removed", removed, err)
	}
	log.restart()
	log.mustRecord("one", 100)
	if n, gaps, err := log.verify(); err != nil || len(gaps) != 0 || n >= 21 || len(log.Problems()) > 0 {
		t.Errorf("got %d entries, gaps %v, error %v and problems %q; want fewer than 21 entries and nothing else",
			n, gaps, err, log.Problems())
	}

	// The first remaining entry is verified too.
	files, err := listSeries(log.dir, "reads")
	must(t, err)
	first := log.path(files[0].number)
	text, err := os.ReadFile(first)
	must(t, err)
	must(t, os.WriteFile(first, []byte(strings.Replace(string(text), "192.0.2.1", "192.0.2.2", 1)), 0o600))
	if _, _, err := log.verify(); err == nil || !strings.Contains(err.Error(), "has been altered") {
		t.Errorf("verify() with an altered first entry = %v, want a hash mismatch", err)
	}
	must(t, os.WriteFile(first, text, 0o600))
	must(t, os.Remove(log.path(files[1].number)))
	if _, _, err := log.verify(); err == nil || !strings.Contains(err.Error(), "between them is missing") {
		t.Errorf("verify() with a file missing in the middle = %v, want an error that reports it", err)
	}
}

// A small platform writes one entry a day to each log, then none for a while, and then resumes. Its
// node restarts daily.
func TestSmallLogsExpire(t *testing.T) {
	const day, keptDays = 24 * time.Hour, 4
	reads := newTestAccessLog(t)
	dir := filepath.Dir(reads.dir)
	st := state.Empty()
	var busyDays []int
	name := func(n int) string { return fmt.Sprintf("day-%02d", n) }
	for today := range 18 {
		now := time.Unix(1_000_000_000, 0).Add(time.Duration(today) * day)
		reads.restart()
		reads.now = func() time.Time { return now }
		must(t, reads.CheckAgainstCommittedHead())
		if today < 7 || today > 15 {
			busyDays = append(busyDays, today)
			add := accounts.AddTenant{ID: name(today), Name: "T"}
			st, _, _ = st.Apply(st.Index()+1, []state.Entry{{At: now.Unix(), Actor: "a1", Command: add}})
			reads.mustRecord(name(today), 1)
		}
		if today == 4 {
			reads.mustRecord(name(0), 1) // a repeat, although it is not in the last two files
			reads.commitHead()
		}
		events := writeEventFiles(t, dir, maxEventFileSize, st)
		must(t, events.RotateIfOld(now))
		must(t, reads.RotateIfOld(now))
		must(t, events.Close())

		for _, log := range []string{EventLogName, KeyAccessLogName} {
			files, _ := filepath.Glob(filepath.Join(dir, log, "*"))
			for _, file := range files {
				// Opening a file touches it, so even an idle one gets today's date.
				if info, err := os.Stat(file); err == nil && info.ModTime().After(now) {
					must(t, os.Chtimes(file, now, now))
				}
			}
			_, err := Retention{MaxAge: keptDays * day}.Prune(dir, log, now)
			must(t, err)
			var all strings.Builder
			for _, file := range files {
				text, _ := os.ReadFile(file) // it may have been removed
				all.Write(text)
			}
			for _, written := range busyDays {
				age, isKept := today-written, strings.Contains(all.String(), name(written))
				if age <= keptDays && !isKept || age > keptDays+1 && isKept {
					t.Errorf("day %d: %s has the entry of day %d = %t", today, log, written, isKept)
				}
			}
		}
	}
	reads.checkCounts(2, 0)
	if events, gaps := verifyEventFiles(t, dir); events != 2 || len(gaps) > 0 {
		t.Errorf("files have %d events and the gaps %v, want 2 and none", events, gaps)
	}
}
