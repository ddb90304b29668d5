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
