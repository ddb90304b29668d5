package agent

import (
	"crypto/rand"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
)

// A privateDir is the path of a directory whose files only the process's user can read. File names
// are relative to it, and cannot escape it.
type privateDir string

// tempPrefix is the name prefix of files that are still being written.
const tempPrefix = ".new-"

// Open opens the directory, creating it if necessary. The caller must close it.
func (d privateDir) Open() (*os.Root, error) {
	if err := os.MkdirAll(string(d), 0o700); err != nil {
		return nil, err
	}
	return os.OpenRoot(string(d))
}

// WriteFile creates or replaces a file atomically, creating its directory if necessary. It does not
// wait for the disk.
func (d privateDir) WriteFile(name string, data []byte) error {
	root, err := d.Open()
	if err != nil {
		return err
	}
	defer root.Close()
	if err := root.MkdirAll(filepath.Dir(name), 0o700); err != nil {
		return err
	}
	tempName := filepath.Join(filepath.Dir(name), tempPrefix+rand.Text())
	if err = root.WriteFile(tempName, data, 0o600); err == nil {
		err = root.Rename(tempName, name)
	}
	if err != nil {
		return errors.Join(err, ignoreNotExist(root.Remove(tempName)))
	}
	return nil
}

// Remove deletes a file.
func (d privateDir) Remove(name string) error {
	root, err := d.Open()
	if err != nil {
		return err
	}
	defer root.Close()
	return root.Remove(name)
}

// RemoveTempFiles deletes the temporary files that a killed process left in d. No write may be in
// progress. Errors are ignored, because nothing reads the files.
func (d privateDir) RemoveTempFiles() {
	entries, _ := os.ReadDir(string(d))
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), tempPrefix) {
			_ = d.Remove(e.Name())
		}
	}
}

func ignoreNotExist(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}
