// Package atomicfile replaces files so that readers never see a part of one, and so that a finished
// write survives a crash. It is the only code in authd that renames a new file into place.
package atomicfile

import (
	"errors"
	"os"
	"path/filepath"
)

// Write creates or replaces the file at path. It calls write with a new file in the same directory,
// whose mode is 0600, and whose name begins with a dot and the last element of path. If write
// succeeds, Write syncs that file, renames it to path, and syncs the directory. Otherwise it
// removes the file. After a crash, path has either its old or its new contents.
func Write(path string, write func(*os.File) error) error {
	f, err := os.CreateTemp(filepath.Dir(path), "."+filepath.Base(path)+"-*")
	if err != nil {
		return err
	}
	defer os.Remove(f.Name())
	err = write(f)
	if err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return err
	}
	if err := os.Rename(f.Name(), path); err != nil {
		return err
	}
	return SyncDir(filepath.Dir(path))
}

// WriteBytes is like [Write], for a file with the given contents and mode 0600.
func WriteBytes(path string, content []byte) error {
	return Write(path, func(f *os.File) error {
		_, err := f.Write(content)
		return err
	})
}

// SyncDir makes the names in a directory durable.
func SyncDir(path string) error {
	dir, err := os.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(dir.Sync(), dir.Close())
}
