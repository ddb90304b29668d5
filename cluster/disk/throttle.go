package disk

import (
	"fmt"
	"os"
	"time"
)

const (
	// flushChunkSize is how many bytes of a snapshot are written between flushes. The log's next
	// fsync waits behind at most that much data, and a commit waits a millisecond or two for a
	// core.
	flushChunkSize = 1 << 20
	// throttlePauseFactor is the pause after a chunk of background work, as a multiple of the time
	// that the chunk took. Work that is not urgent thus uses a third of the disk's time, and less
	// of a core.
	throttlePauseFactor = 2
	// maxThrottlePause limits the pause after a chunk, so that a slow disk is not slowed much
	// further.
	maxThrottlePause = 100 * time.Millisecond
	// truncateChunkSize is how many bytes of an old snapshot are freed at a time. Otherwise the
	// file system would free gigabytes in a single journal commit.
	truncateChunkSize = 32 << 20
)

// A writeThrottle slows down the writing of a snapshot so that it does not delay commits. It
// flushes the file in chunks instead of once at the end, and pauses between them.
type writeThrottle struct {
	file         *os.File // a second handle for the sink's file
	bytesWritten int64    // bytes written
	bytesFlushed int64    // bytes flushed to disk
	chunkStart   time.Time
}

func newWriteThrottle(path string) (*writeThrottle, error) {
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return nil, fmt.Errorf("opening snapshot for throttling: %w", err)
	}
	return &writeThrottle{file: f, chunkStart: time.Now()}, nil
}

// afterWrite records that n bytes were written. If that completes a chunk, it flushes the chunk and
// then sleeps for factor() times as long as the chunk took, up to maxThrottlePause.
func (t *writeThrottle) afterWrite(n int, factor func() int) error {
	t.bytesWritten += int64(n)
	if t.bytesWritten-t.bytesFlushed < flushChunkSize || t.file == nil {
		return nil
	}
	if err := flushRange(t.file, t.bytesFlushed, t.bytesWritten-t.bytesFlushed); err != nil {
		return fmt.Errorf("flushing snapshot: %w", err)
	}
	t.bytesFlushed = t.bytesWritten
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

// removeGradually truncates a file in chunks, with pauses between them, and then removes it.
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
		time.Sleep(min(max(throttlePauseFactor*time.Since(start), time.Millisecond), maxThrottlePause))
	}
	return os.Remove(path)
}
