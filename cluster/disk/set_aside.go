package disk

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"
)

// SetAsideDir is the subdirectory of a data directory that holds data which the node no longer
// uses. Only an operator deletes it.
const SetAsideDir = "set-aside"

// storeFiles lists the entries of a data directory that make up a [Store].
var storeFiles = []string{snapshotDir, quarantineDir, storageVersionFile, appliedIndexFileName, raftFile}

// HasStore reports whether dir may hold any file of a [Store] that has data.
func HasStore(dir string) bool {
	return slices.ContainsFunc(storeFiles, func(name string) bool {
		_, err := os.Lstat(filepath.Join(dir, name))
		return name != storageVersionFile && !errors.Is(err, fs.ErrNotExist)
	})
}

// NewSetAsidePath returns an unused path below the SetAsideDir of dir, named after the given time.
func NewSetAsidePath(dir string, now time.Time) string {
	base := filepath.Join(dir, SetAsideDir, now.UTC().Format("20060102T150405Z"))
	path := base
	for i := 2; exists(path); i++ {
		path = fmt.Sprintf("%s-%d", base, i)
	}
	return path
}

// HasSetAsideData reports whether any data has been set aside in dir.
func HasSetAsideData(dir string) bool { return exists(filepath.Join(dir, SetAsideDir)) }

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

// MoveStore moves the files of the closed store in from, and the extra files, to the directory to,
// which it creates. It needs no disk space, and can be repeated after an interruption.
func MoveStore(from, to string, extra ...string) error {
	if err := os.MkdirAll(to, 0o700); err != nil {
		return err
	}
	for _, name := range append(extra, storeFiles...) {
		if err := os.Rename(filepath.Join(from, name), filepath.Join(to, name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return errors.Join(syncDir(to), syncDir(filepath.Dir(to)), syncDir(from))
}

// CopyLog copies the log into the directory to, which it creates. No write may be in progress.
func (s *Store) CopyLog(to string) error {
	log, err := os.Open(s.Log.path)
	if err != nil {
		return err
	}
	defer log.Close()
	if err := os.MkdirAll(to, 0o700); err != nil {
		return err
	}
	return ReplaceFile(filepath.Join(to, raftFile), func(w io.Writer) error {
		_, err := io.Copy(w, log)
		return err
	})
}
