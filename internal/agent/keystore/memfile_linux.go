package keystore

import (
	"os"

	"golang.org/x/sys/unix"
)

// createMemoryFile returns a file that no disk holds.
func createMemoryFile() (*os.File, error) {
	fd, err := unix.MemfdCreate(currentFile, unix.MFD_CLOEXEC)
	return os.NewFile(uintptr(fd), currentFile), err
}
