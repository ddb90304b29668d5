package auditlog

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"authd/cluster/state/audit"
	"authd/cluster/state/nodes"
)

// A testAccessLog is a key access log in a temporary directory, together with its committed head.
type testAccessLog struct {
	*KeyAccessLog
	t             testing.TB
	committedHead nodes.KeyAccessLogHead
}

func newTestAccessLog(t testing.TB) *testAccessLog {
	t.Helper()
	log := &testAccessLog{t: t}
	log.KeyAccessLog = log.open(t.TempDir())
	return log
}

func (log *testAccessLog) open(dir string) *KeyAccessLog {
	return NewKeyAccessLog(dir, "node-1", func() time.Time { return time.Unix(1_800_000_000, 0) },
		func() (nodes.KeyAccessLogHead, bool) { return log.committedHead, log.committedHead.Seq > 0 })
}

// restart closes the log and opens a new one on the same directory.
func (log *testAccessLog) restart() {
	log.t.Helper()
	if err := log.Close(); err != nil {
		log.t.Fatal(err)
	}
	log.KeyAccessLog = log.open(filepath.Dir(log.dir))
}

func (log *testAccessLog) mustRecord(token string, key uint32) {
	log.t.Helper()
	if err := log.RecordKeyRead(testKeyRead(token, key)); err != nil {
		log.t.Fatal(err)
	}
}

func testKeyRead(token string, key uint32) KeyRead {
	return KeyRead{
		TokenID:       token,
		ClientAddress: "192.0.2.1",
		DomainID:      "b6tk3kfkxn4hnxvvwmrgjm4jwa",
		Domain:        "send.customer.test.",
		Selector:      "2601-aaaaaa",
		Fingerprint:   fmt.Sprint(key),
	}
}

// commitHead simulates committing the log's current head to the replicated state.
func (log *testAccessLog) commitHead() {
	log.committedHead.Node = "node-1"
	log.committedHead.Seq, log.committedHead.LastEntryHash, log.committedHead.RepeatedFetches = log.Head()
}

// verify verifies the files and returns the number of entries and the gaps.
func (log *testAccessLog) verify() (entries int, gaps []Gap, err error) {
	c, err := verifyDir(log.dir)
	return c.NumEntries, c.Gaps, err
}

func (log *testAccessLog) checkCounts(entries, gaps int) {
	log.t.Helper()
	n, found, err := log.verify()
	if err != nil || n != entries || len(found) != gaps {
		log.t.Errorf("verify() = %d entries, gaps %+v, %v; want %d entries and %d gaps", n, found, err, entries, gaps)
	}
	if p := log.Problems(); (len(p) > 0) != (gaps > 0) {
		log.t.Errorf("Problems() = %q with %d gaps, want problems exactly if there are gaps", p, gaps)
	}
}

func TestFirstReadIsSyncedAndRepeatsAreCounted(t *testing.T) {
	log := newTestAccessLog(t)
	var syncs atomic.Int64
	log.sync = func(f *os.File) error { syncs.Add(1); return f.Sync() }
	for range 3 {
		log.mustRecord("one", 1)
		log.mustRecord("two", 1)
		log.mustRecord("one", 2)
	}
	if seq, _, repeats := log.Head(); seq != 3 || repeats != 6 || syncs.Load() != 1+3 {
		t.Errorf("got %d entries, %d repeats and %d syncs, want 3, 6 and 4 (including one on open)",
			seq, repeats, syncs.Load())
	}
	log.checkCounts(3, 0)
	log.commitHead()
	log.restart()
	log.mustRecord("two", 1)
	log.mustRecord("two", 2)
	if seq, _, repeats := log.Head(); seq != 4 || repeats != 7 {
		t.Errorf("after a restart: got %d entries and %d repeats, want 4 and 7", seq, repeats)
	}
	log.checkCounts(4, 0)
	info, err := os.Stat(log.path(1))
	if err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("file mode = %v, %v; want 0600", info.Mode(), err)
	}
}

// Data from a failed sync must not remain in a full file, because the next file reuses its sequence
// number.
func TestFailedWriteIsTruncatedBeforeRotation(t *testing.T) {
	log := newTestAccessLog(t)
	log.mustRecord("one", 1)
	log.sync = func(*os.File) error { return errors.New("input/output error") }
	if err := log.RecordKeyRead(testKeyRead("two", 1)); !errors.Is(err, ErrKeyReadNotRecorded) {
		t.Fatalf("RecordKeyRead() = %v, want ErrKeyReadNotRecorded", err)
	}
	log.sync = (*os.File).Sync
	log.maxFileSize = log.syncedSize + 1
	log.mustRecord("three", 1)
	log.mustRecord("two", 1)
	log.checkCounts(3, 0)
	log.commitHead()
	log.restart()
	log.mustRecord("two", 1)
	if seq, _, repeats := log.Head(); seq != 3 || repeats != 1 {
		t.Errorf("after a restart: got %d entries and %d repeats, want 3 and 1", seq, repeats)
	}
	log.checkCounts(3, 0)
}

// A repeated read is not synced, so the entry for the first read must be known to be on disk, even
// if a killed process wrote it.
func TestExistingEntriesAreFsyncedOnOpen(t *testing.T) {
	log := newTestAccessLog(t)
	log.mustRecord("one", 1)
	log.restart()
	log.sync = func(*os.File) error { return errors.New("input/output error") }
	if err := log.RecordKeyRead(testKeyRead("one", 1)); !errors.Is(err, ErrKeyReadNotRecorded) {
		t.Errorf("RecordKeyRead() of a repeat whose entry may not be on disk = %v, want ErrKeyReadNotRecorded", err)
	}
	log.sync = (*os.File).Sync
	log.mustRecord("one", 1)
	log.checkCounts(1, 0)
}

// A line whose sync failed must be removed at once, so that the next process does not find an entry
// for a key that was never delivered.
func TestFailedSyncTruncatesFile(t *testing.T) {
	for name, op := range map[string]func(log *testAccessLog) error{
		"an entry": func(log *testAccessLog) error { return log.RecordKeyRead(testKeyRead("two", 1)) },
		"a gap": func(log *testAccessLog) error {
			log.committedHead = nodes.KeyAccessLogHead{Node: "node-1", Seq: 1 << 60}
			return log.CheckAgainstCommittedHead()
		},
	} {
		log := newTestAccessLog(t)
		log.mustRecord("one", 1)
		log.sync = func(*os.File) error { return errors.New("input/output error") }
		if op(log) == nil {
			t.Fatalf("%s: write succeeded although sync failed, want error", name)
		}
		if info, err := os.Stat(log.path(1)); err != nil || info.Size() != log.syncedSize {
			t.Errorf("%s: file has %d bytes, want %d (error %v)", name, info.Size(), log.syncedSize, err)
		}
		log.sync = (*os.File).Sync
		log.committedHead = nodes.KeyAccessLogHead{}
		log.mustRecord("three", 1)
		log.restart()
		log.mustRecord("three", 1)
		log.checkCounts(2, 0)
	}
}

func TestConcurrentKeyReadsAreWrittenOnce(t *testing.T) {
	log := newTestAccessLog(t)
	var wg sync.WaitGroup
	for n := range 400 {
		wg.Go(func() {
			if err := log.RecordKeyRead(testKeyRead(fmt.Sprint(n%20), uint32(n%5))); err != nil {
				t.Error(err)
			}
		})
	}
	wg.Wait()
	if seq, _, repeats := log.Head(); seq != 20 || repeats != 380 {
		t.Errorf("got %d entries and %d repeats, want 20 and 380", seq, repeats)
	}
	log.checkCounts(20, 0)
}

// A full disk must block first reads but not repeats, and a partial write must not count as an
// entry afterwards.
func TestFullDiskDeniesOnlyFirstKeyReads(t *testing.T) {
	log := newTestAccessLog(t)
	log.mustRecord("one", 1)
	full := errors.New("no space left on device")
	log.sync = func(*os.File) error { return full }
	long := testKeyRead("two", 1)
	long.Domain = strings.Repeat("a.", 100) + "test."
	if err := log.RecordKeyRead(long); !errors.Is(err, ErrKeyReadNotRecorded) || !errors.Is(err, full) {
		t.Fatalf("RecordKeyRead() = %v, want ErrKeyReadNotRecorded wrapping the disk error", err)
	}
	log.mustRecord("one", 1)
	if p := log.Problems(); len(p) != 1 || !strings.Contains(p[0], "no space") {
		t.Errorf("Problems() = %q, want one that mentions the full disk", p)
	}
	log.sync = (*os.File).Sync
	log.mustRecord("three", 1)
	log.restart()
	log.mustRecord("two", 1)
	log.checkCounts(3, 0)
}

func TestKeyAccessLogDiscardsPartialLine(t *testing.T) {
	log := newTestAccessLog(t)
	log.mustRecord("one", 1)
	log.mustRecord("one", 2)
	log.commitHead()
	whole, err := os.ReadFile(log.path(1))
	if err != nil {
		t.Fatal(err)
	}
	for _, tail := range []string{"{", `{"key_read":{"seq":3`, string(whole[:100])} {
		if err := os.WriteFile(log.path(1), append(bytes.Clone(whole), tail...), 0o600); err != nil {
			t.Fatal(err)
		}
		log.restart()
		log.mustRecord("one", 1)
		log.checkCounts(2, 0)
	}
}

func TestKeyAccessLogRotates(t *testing.T) {
	log := newTestAccessLog(t)
	log.maxFileSize = 1000
	for n := range uint32(20) {
		log.mustRecord("one", n)
	}
	log.commitHead()
	log.restart()
	log.mustRecord("one", 19)
	log.checkCounts(20, 0)
	if log.currentNumber < 3 {
		t.Errorf("got %d files, want at least 3", log.currentNumber)
	}
	if err := os.Remove(log.path(1)); err != nil {
		// Simulate archiving the oldest file.
		t.Fatal(err)
	}
	log.restart()
	log.mustRecord("one", 100)
	if p := log.Problems(); len(p) > 0 {
		t.Errorf("Problems() = %q, want none", p)
	}
}

// Every way of removing entries from the log must be reported, and none may stop keys from being
// delivered.
func TestKeyAccessLogDetectsTampering(t *testing.T) {
	lines := func(text []byte) [][]byte {
		return bytes.SplitAfter(bytes.TrimSuffix(text, []byte("\n")), []byte("\n"))
	}
	for name, damage := range map[string]func(path string, text []byte) error{
		"file removed":       func(path string, _ []byte) error { return os.Remove(path) },
		"file emptied":       func(path string, _ []byte) error { return os.Truncate(path, 0) },
		"last lines removed": func(path string, text []byte) error { return os.WriteFile(path, lines(text)[0], 0o600) },
		"line altered": func(path string, text []byte) error {
			return os.WriteFile(path, bytes.Replace(text, []byte("192.0.2.1"), []byte("192.0.2.2"), 1), 0o600)
		},
		"middle line removed": func(path string, text []byte) error {
			return os.WriteFile(path, append(bytes.Clone(lines(text)[0]), lines(text)[2]...), 0o600)
		},
		"foreign contents": func(path string, text []byte) error {
			return os.WriteFile(path, bytes.Repeat([]byte("{}\n"), 3), 0o600)
		},
		"overlong line": func(path string, text []byte) error {
			return os.WriteFile(path, bytes.Repeat([]byte("x"), maxLineSize), 0o600)
		},
	} {
		t.Run(name, func(t *testing.T) {
			log := newTestAccessLog(t)
			for n := range uint32(3) {
				log.mustRecord("one", n)
			}
			log.commitHead()
			text, err := os.ReadFile(log.path(1))
			if err != nil {
				t.Fatal(err)
			}
			if err := log.Close(); err != nil {
				t.Fatal(err)
			}
			if err := damage(log.path(1), text); err != nil {
				t.Fatal(err)
			}
			log.KeyAccessLog = log.open(filepath.Dir(log.dir))
			log.mustRecord("two", 7)
			if p := log.Problems(); len(p) != 1 {
				t.Errorf("Problems() = %q, want one", p)
			}
			if seq, _, _ := log.Head(); seq != 4 {
				t.Errorf("seq = %d, want 4, which follows the committed head", seq)
			}
			// The damage is recorded only once. The next start resumes from the intact part.
			before, gaps, _ := log.verify()
			log.commitHead()
			log.restart()
			log.mustRecord("two", 7)
			if after, gapsAfter, _ := log.verify(); after != before || len(gapsAfter) != len(gaps) {
				t.Errorf("after another restart: got %d entries and gaps %+v, want %d and %+v",
					after, gapsAfter, before, gaps)
			}
		})
	}
}

func TestCheckRecordsGapUpToCommittedHead(t *testing.T) {
	log := newTestAccessLog(t)
	log.mustRecord("one", 1)
	log.committedHead = nodes.KeyAccessLogHead{Node: "node-1", Seq: 9, LastEntryHash: audit.Hash{9}, RepeatedFetches: 4}
	if err := log.CheckAgainstCommittedHead(); err != nil {
		t.Fatal(err)
	}
	log.mustRecord("one", 2)
	log.checkCounts(2, 1)
	if seq, _, _ := log.Head(); seq != 10 {
		t.Errorf("seq = %d, want 10", seq)
	}
}

// FuzzJournal checks that the key access log opens and accepts entries whatever its file contains,
// and that it finds its own entries after a restart.
func FuzzJournal(f *testing.F) {
	f.Fuzz(func(t *testing.T, text []byte) {
		log := newTestAccessLog(t)
		if err := os.MkdirAll(log.dir, 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(log.path(1), text, 0o600); err != nil {
			t.Fatal(err)
		}
		log.mustRecord("fuzz", 7)
		seq, hash, _ := log.Head()
		log.commitHead()
		log.restart()
		log.mustRecord("fuzz", 7)
		if gotSeq, gotHash, _ := log.Head(); gotSeq != seq || gotHash != hash {
			t.Fatalf("after a restart: seq = %d, want %d and the same hash; problems: %q", gotSeq, seq, log.Problems())
		}
	})
}

// The hash covers the raw bytes, so a field that only a later release knows is accepted, and a
// change to that field is detected.
func TestVerifierAcceptsUnknownKeyReadField(t *testing.T) {
	hash := audit.Hash{}
	line := func(read string) []byte {
		hash = hashKeyRead(hash, []byte(read))
		return []byte(`{"key_read":` + read + `,"hash":"` + hash.String() + `"}`)
	}
	first := line(`{"seq":1,"token_id":"a1","planet":"Mars"}`)
	second := line(`{"seq":2,"token_id":"a1"}`)
	var c Verifier
	for _, l := range [][]byte{first, second} {
		if _, err := c.VerifyLine(l); err != nil {
			t.Errorf("VerifyLine(%s) = %v, want nil", l, err)
		}
	}
	for _, bad := range []string{strings.Replace(string(first), "Mars", "Moon", 1),
		strings.Replace(string(first), `,"hash"`, `,"previous_seq":9,"hash"`, 1)} {
		if _, err := new(Verifier).VerifyLine([]byte(bad)); err == nil {
			t.Errorf("VerifyLine(%s) succeeded, want error", bad)
		}
	}
}
