package node

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

const (
	lockFile     = "lock"
	lockFileSize = 16
)

// errDataDirLocked means that another process holds the lock on the data directory.
var errDataDirLocked = errors.New("stop it first")

// lockDataDir creates dir if necessary and locks it against other processes. Closing the returned
// file releases the lock.
func lockDataDir(dir string) (*os.File, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("create data directory: %w", err)
	}
	f, err := os.OpenFile(filepath.Join(dir, lockFile), os.O_RDWR|os.O_CREATE|unix.O_NOFOLLOW, 0o600)
	if errors.Is(err, unix.EROFS) {
		return nil, fmt.Errorf("the file system of data_dir %s is read-only, so the node cannot start. "+
			"Linux remounts a disk read-only after errors: check dmesg. "+
			"Remount it read-write, or replace the disk (see docs/how-to/runbook.md)", dir)
	}
	if err != nil {
		return nil, fmt.Errorf("lock data directory: %w", err)
	}
	err = unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB)
	if err == nil {
		// The PID is informational. It overwrites the same bytes, which works on a full disk.
		fmt.Fprintf(f, "%-*d\n", lockFileSize-1, os.Getpid())
		return f, nil
	}
	defer f.Close()
	if !errors.Is(err, unix.EWOULDBLOCK) {
		return nil, fmt.Errorf("lock data directory: %w", err)
	}
	holder := "another process"
	text := make([]byte, lockFileSize)
	n, _ := f.ReadAt(text, 0) // only used in the error message
	if pid, err := strconv.Atoi(strings.TrimSpace(string(text[:n]))); err == nil {
		holder = "process " + strconv.Itoa(pid)
	}
	return nil, fmt.Errorf("%s is in use by %s: %w", dir, holder, errDataDirLocked)
}

// IsDataDirLocked reports whether a process is running a node in dataDir. If none is, it
// leaves this process's PID in the lock file.
func IsDataDirLocked(dataDir string) bool {
	lock, err := lockDataDir(dataDir)
	if err == nil {
		lock.Close()
	}
	return errors.Is(err, errDataDirLocked)
}

func (p *process) writePIDFile() error {
	path := p.config.PIDFile
	if path == "" {
		return nil
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return fmt.Errorf("writing pid_file: %w", err)
	}
	text := fmt.Appendln(nil, os.Getpid())
	err := replaceFile(path, text, 0o644)
	if err != nil && overwriteInPlace(path, text) == nil {
		return nil
	}
	return err
}

// overwriteInPlace replaces a file's contents without allocating disk space, so that it works on a
// full disk. It pads shorter text with newlines.
func overwriteInPlace(path string, text []byte) error {
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return err
	}
	size := max(int(info.Size()), len(text))
	_, err = f.WriteAt(append(text, bytes.Repeat([]byte{'\n'}, size-len(text))...), 0)
	return err
}

// removePIDFile removes the PID file, if this process has written it.
func (p *process) removePIDFile() error {
	if pid, err := ReadPIDFile(p.config.PIDFile); err != nil || pid != os.Getpid() {
		return nil //nolint:nilerr // no file of ours: nothing to remove
	}
	return os.Remove(p.config.PIDFile)
}

// ReadPIDFile returns the process ID stored in the file at path.
func ReadPIDFile(path string) (int, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return 0, err
	}
	pid, err := strconv.Atoi(string(bytes.TrimSpace(text)))
	if err == nil && pid <= 0 {
		// A signal to such an ID would reach a process group, or all processes.
		return 0, fmt.Errorf("%s: invalid process ID %d", path, pid)
	}
	return pid, err
}
