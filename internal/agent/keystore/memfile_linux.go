package keystore

import (
	"os"

	"golang.org/x/sys/unix"
)

// createMemoryFile returns an anonymous file that exists only in memory.
func createMemoryFile() (*os.File, error) {
	fd, err := unix.MemfdCreate(currentFile, unix.MFD_CLOEXEC)
	return os.NewFile(uintptr(fd), currentFile), err
}
