package node

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
)

func (p *process) writePIDFile() error {
	path := p.config.PIDFile
	if path == "" {
		return nil
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return fmt.Errorf("writing pid_file: %w", err)
	}
	text := fmt.Appendln(nil, os.Getpid())
	err := writeAndRename(path, text, 0o644)
	if err != nil && overwriteInPlace(path, text) == nil {
		return os.RemoveAll(path + ".new")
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
