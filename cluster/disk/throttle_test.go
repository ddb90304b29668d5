package disk

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
)

func TestThrottleFlushesSnapshotInChunks(t *testing.T) {
	path := filepath.Join(t.TempDir(), "state")
	f, err := os.Create(path)
	must(t, err)
	defer f.Close()
	p, err := newWriteThrottle(path)
	must(t, err)
	piece := make([]byte, flushChunkSize/4)
	for i := range 10 {
		_, err := f.Write(piece)
		must(t, err)
		must(t, p.afterWrite(len(piece), func() int { return 0 }))
		if unflushed := p.bytesWritten - p.bytesFlushed; unflushed >= flushChunkSize {
			t.Errorf("after %d writes, %d bytes are unflushed, want less than flushChunkSize", i+1, unflushed)
		}
	}
	if p.bytesFlushed != 2*flushChunkSize {
		t.Errorf("flushed %d bytes, want %d", p.bytesFlushed, 2*flushChunkSize)
	}
	p.close()
	p.close()
	if _, err := newWriteThrottle(path + "-gone"); err == nil || !strings.Contains(err.Error(), "gone") {
		t.Errorf("newWriteThrottle() of a missing file: error = %v, want one that names the file", err)
	}
}

func TestOldSnapshotsAreReaped(t *testing.T) {
	dir := t.TempDir()
	c := testConfig(t)
	c.Dir = dir
	s, err := openSnapshots(c, func(uint64, uint64) {})
	must(t, err)
	for index := range uint64(4) {
		sink, err := s.Create(1, index+1, 1, raft.Configuration{}, 0, nil)
		must(t, err)
		local := sink.(*snapshotSink)
		local.isOwnState = true
		_, err = local.Write(make([]byte, 100))
		must(t, err)
		// Make the file sparse and longer than truncateChunkSize.
		must(t, os.Truncate(filepath.Join(dir, snapshotDir, sink.ID()+tmpSuffix, snapshotStateFile),
			3*truncateChunkSize))
		must(t, local.Close())
	}
	entries, err := os.ReadDir(filepath.Join(dir, snapshotDir))
	must(t, err)
	metas, err := s.List()
	must(t, err)
	if len(entries) != numRetainedSnapshots || len(metas) != numRetainedSnapshots ||
		metas[0].Index != 4 || metas[1].Index != 3 {
		t.Errorf("directory has %v and List() = %v, want only the snapshots at indexes 4 and 3", entries, metas)
	}
}
