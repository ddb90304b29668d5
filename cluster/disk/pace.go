package disk

import (
	"fmt"
	"os"
	"time"
)

const (
	// paceStep is how much of a snapshot is written before the disk is waited for:
	// the log's next fsync waits behind no more than that, and a commit that wants a
	// core waits a millisecond or two.
	flushChunkSize = 1 << 20
	// paceRest is how long the writer rests after a step, in durations of the step,
	// where nothing presses: it takes a third of the disk, and less of a core.
	pauseFactor = 2
	// mostRest bounds a rest, so that a slow disk does not make it slower still.
	maxThrottlePause = 100 * time.Millisecond
	// dropStep is how much of an old snapshot is given back to the file system at a
	// time. It frees gigabytes in one commit of its journal otherwise.
	truncateChunkSize = 32 << 20
)

// pace writes a snapshot slowly, so that it does not delay commits. It syncs the file piece by
// piece, not once at the end, and rests between two pieces.
type writeThrottle struct {
	file       *os.File // the same file as the sink's
	size       int64    // written
	synced     int64    // of those, what the disk has
	chunkStart time.Time
}

func newWriteThrottle(path string) (*writeThrottle, error) {
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return nil, fmt.Errorf("opening snapshot to pace it: %w", err)
	}
	return &writeThrottle{file: f, chunkStart: time.Now()}, nil
}

// wrote counts bytes; the writer rests so many durations of a step after each.
func (t *writeThrottle) afterWrite(n int, factor func() int) error {
	t.size += int64(n)
	if t.size-t.synced < flushChunkSize || t.file == nil {
		return nil
	}
	if err := flushRange(t.file, t.synced, t.size-t.synced); err != nil {
		return fmt.Errorf("writing snapshot to the disk: %w", err)
	}
	t.synced = t.size
	time.Sleep(min(time.Duration(factor())*time.Since(t.chunkStart), maxThrottlePause))
	t.chunkStart = time.Now()
	return nil
}

func (t *writeThrottle) close() {
	if t.file != nil {
		t.file.Close()
		t.file = nil
	}
}

// dropFile removes a file a step at a time.
func removeGradually(path string) error {
	info, err := os.Stat(path)
	if err != nil {
		return err
	}
	for size := info.Size() - truncateChunkSize; size > 0; size -= truncateChunkSize {
		start := time.Now()
		if err := os.Truncate(path, size); err != nil {
			return err
		}
		time.Sleep(min(max(pauseFactor*time.Since(start), time.Millisecond), maxThrottlePause))
	}
	return os.Remove(path)
}
