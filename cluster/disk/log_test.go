package disk

import (
	"bytes"
	"errors"
	"log/slog"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"go.etcd.io/bbolt"
)

func testConfig(t *testing.T) Config {
	return Config{
		Dir:             t.TempDir(),
		ID:              "node-1",
		NoSync:          true,
		Logger:          slog.New(slog.DiscardHandler),
		RaftLogger:      hclog.NewNullLogger(),
		OnFailure:       func(err error) { t.Errorf("unexpected disk failure: %v", err) },
		OnAppend:        func(int, int64) {},
		CheckSpace:      func(int64) error { return nil },
		SnapshotUrgency: func() int { return 0 },
	}
}

func TestStableStoreDetectsCorruptValue(t *testing.T) {
	s, err := openLog(testConfig(t), false)
	must(t, err)
	defer s.close()
	must(t, s.SetUint64([]byte("term"), 7))
	if term, err := s.GetUint64([]byte("term")); term != 7 || err != nil {
		t.Fatalf("GetUint64() = %d, %v; want 7, nil", term, err)
	}
	stored, err := s.bolt.Get([]byte("term"))
	must(t, err)
	stored = bytes.Clone(stored)
	stored[7] ^= 1
	must(t, s.bolt.Set([]byte("term"), stored))
	if term, err := s.GetUint64([]byte("term")); !errors.Is(err, ErrCorrupt) {
		t.Errorf("GetUint64() of a corrupt value = %d, %v; want ErrCorrupt", term, err)
	}
}

// A local snapshot may finish just after a later one from the leader has been installed.
func TestLateSnapshotDoesNotRewindLogBase(t *testing.T) {
	s, err := openLog(testConfig(t), false)
	must(t, err)
	defer s.close()
	must(t, s.supersedeWithSnapshot(10, 2))
	s.setBaseSnapshot(9, 1)
	if base := s.baseSnapshot.Load(); base.index != 10 {
		t.Errorf("log base index = %d, want 10, the index of the installed snapshot", base.index)
	}
}

// Raft compacts from index 0 if installing a snapshot has left the log empty.
func TestDeleteRangeFromZeroTerminates(t *testing.T) {
	s, err := openLog(testConfig(t), false)
	must(t, err)
	defer s.close()
	must(t, s.DeleteRange(0, 652))
	must(t, s.StoreLogs([]*raft.Log{{Index: 1, Term: 1}, {Index: 2, Term: 1}}))
	must(t, s.DeleteRange(0, 652))
	if last, err := s.LastIndex(); err != nil || last != 0 {
		t.Errorf("LastIndex() = %d, %v; want 0, nil", last, err)
	}
}

// Whichever byte is corrupted in an entry that the snapshot covers, the entry must either be
// reported as not found or read back intact. Corruption that broke the encoding used to fence the
// leader repeatedly.
func TestCorruptCompactableEntryDoesNotFence(t *testing.T) {
	c := testConfig(t)
	c.ExitGoroutine = func() {}
	written := &raft.Log{Index: 5, Term: 2, Data: []byte("a change")}
	s, err := openLog(c, false)
	must(t, err)
	must(t, s.StoreLog(written))
	must(t, s.close())
	for offset, size := 0, 1; offset < size; offset++ {
		flip := func() {
			db, err := bbolt.Open(s.path, 0o600, &bbolt.Options{NoSync: true})
			must(t, err)
			must(t, db.Update(func(tx *bbolt.Tx) error {
				logs := tx.Bucket([]byte("logs"))
				key, value := logs.Cursor().First()
				value, size = bytes.Clone(value), len(value)
				value[offset] ^= 0xa5
				return logs.Put(key, value)
			}))
			must(t, db.Close())
		}
		flip()
		s, err = openLog(c, false)
		must(t, err)
		var got raft.Log
		s.setBaseSnapshot(written.Index+1, written.Term)
		s.EnableFencing()
		err = s.GetLog(written.Index, &got)
		same := err == nil && got.Term == written.Term &&
			got.Type == written.Type && bytes.Equal(got.Data, written.Data)
		if !same && !errors.Is(err, raft.ErrLogNotFound) {
			t.Errorf("after corrupting byte %d: GetLog() = %v with entry %+v, want the original entry or ErrLogNotFound", offset, err, got)
		}
		must(t, s.close())
		flip()
	}
}
