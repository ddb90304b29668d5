package disk

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"
)

// allocate reserves disk space for the first size bytes of f, if the file system supports that.
func allocate(f *os.File, size int64) error {
	if err := unix.Fallocate(int(f.Fd()), 0, 0, size); err != nil && !errors.Is(err, unix.EOPNOTSUPP) {
		return err
	}
	return nil
}

// syncData is like f.Sync, but does not flush timestamps.
func syncData(f *os.File) error { return unix.Fdatasync(int(f.Fd())) }

// flushRange writes a range of f to disk and waits for completion. Unlike fsync, it does not commit
// the file system's journal, which would delay the Raft log's own syncs.
func flushRange(f *os.File, offset, size int64) error {
	err := unix.SyncFileRange(int(f.Fd()), offset, size,
		unix.SYNC_FILE_RANGE_WAIT_BEFORE|unix.SYNC_FILE_RANGE_WRITE|unix.SYNC_FILE_RANGE_WAIT_AFTER)
	if errors.Is(err, unix.ENOSYS) || errors.Is(err, unix.EINVAL) || errors.Is(err, unix.EOPNOTSUPP) {
		return f.Sync() // the file system does not support sync_file_range
	}
	return err
}
