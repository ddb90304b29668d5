package disk

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"authd/state"
)

// storageVersionFile holds the storage version of a data directory. It is read before anything
// else, because a later release may change the format of any other file. Its own format never
// changes.
const storageVersionFile = "storage-version"

// CheckStorageVersion returns an error wrapping [state.ErrIncompatibleRelease] if this release
// cannot read the data directory. It reads the storage version file and the headers of the
// snapshots, which may be newer than that file. It modifies nothing and needs no lock.
func CheckStorageVersion(dir string) error {
	version, err := readStorageVersion(dir)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, ErrCorrupt) {
		// The version file is missing or corrupt. Either the directory is new, or only its snapshots and
		// log entries can show their version.
		version, err = state.MinStorageVersion, nil
	}
	if err == nil {
		err = version.Check()
	}
	if err == nil {
		err = checkSnapshotVersions(dir)
	}
	if err != nil {
		return fmt.Errorf("data directory %s (left unchanged): %w", dir, err)
	}
	return nil
}

func readStorageVersion(dir string) (state.StorageVersion, error) {
	text, err := ReadCheckedFile(filepath.Join(dir, storageVersionFile))
	if err != nil {
		return state.StorageVersion{}, err
	}
	version, err := state.ParseStorageVersion(strings.TrimSuffix(text, "\n"))
	if err != nil {
		return version, fmt.Errorf("file %s: %w: copy this file from another node", storageVersionFile, err)
	}
	return version, nil
}

// checkSnapshotVersions checks the storage version in the header of every snapshot. It skips
// unreadable headers.
func checkSnapshotVersions(dir string) error {
	snapshots, err := filepath.Glob(filepath.Join(dir, snapshotDir, "*", snapshotStateFile))
	if err != nil {
		return err
	}
	for _, path := range snapshots {
		version, err := snapshotStorageVersion(path)
		if err != nil {
			continue
		}
		if err := version.Check(); err != nil {
			return fmt.Errorf("snapshot %s: %w", filepath.Base(filepath.Dir(path)), err)
		}
	}
	return nil
}

func snapshotStorageVersion(path string) (state.StorageVersion, error) {
	f, err := os.Open(path)
	if err != nil {
		return state.StorageVersion{}, err
	}
	defer f.Close()
	header := make([]byte, state.MaxSnapshotHeaderSize)
	n, err := io.ReadFull(f, header)
	if err != nil && !errors.Is(err, io.ErrUnexpectedEOF) {
		return state.StorageVersion{}, err
	}
	return state.SnapshotStorageVersion(header[:n])
}

// SetStorageVersion records the storage version of the data directory. Call it before writing any
// data in a new version.
func (s *Store) SetStorageVersion(version state.StorageVersion) error {
	if current, err := readStorageVersion(s.dir); err == nil && current == version {
		return nil
	}
	if err := WriteCheckedFile(filepath.Join(s.dir, storageVersionFile), version.String()+"\n"); err != nil {
		return fmt.Errorf("writing the storage version: %w", err)
	}
	return nil
}
