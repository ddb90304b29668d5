package agent

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
)

// A privateDir is the path of a directory whose files only the process's user can read. File names
// are relative to it, and cannot escape it.
type privateDir string

// Open opens the directory, creating it if necessary. The caller must close it.
func (d privateDir) Open() (*os.Root, error) {
	if err := os.MkdirAll(string(d), 0o700); err != nil {
		return nil, err
	}
	return os.OpenRoot(string(d))
}

// WriteFile creates or overwrites a file, creating its directory if necessary. It does not wait for
// the disk, because mail waits for the cache. A crash can therefore leave the file incomplete.
func (d privateDir) WriteFile(name string, data []byte) error {
	root, err := d.Open()
	if err != nil {
		return err
	}
	defer root.Close()
	if err := root.MkdirAll(filepath.Dir(name), 0o700); err != nil {
		return err
	}
	return root.WriteFile(name, data, 0o600)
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

func ignoreNotExist(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}
