package disk

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"authd/cluster/state"
)

// storageVersionFile says the storage version of what is in a data directory. Programs read it before anything else,
// because a later release may write any other file in another form. It never gets another form.
const storageVersionFile = "storage-version"

// CheckStorageVersion returns a state.ErrOtherRelease if this program can't read a data directory. It reads
// the file with the storage version, and the headers of snapshots, which may have come since. It changes
// nothing, and needs no lock.
func CheckStorageVersion(dir string) error {
	version, err := readStorageVersion(dir)
	if errors.Is(err, fs.ErrNotExist) {
		version, err = state.FirstStorageVersion, nil // a new directory
	}
	if err == nil {
		err = version.Check()
	}
	if err == nil {
		err = checkSnapshotVersions(dir)
	}
	if err != nil {
		return fmt.Errorf("data directory %s, which stays as it is: %w", dir, err)
	}
	return nil
}

func readStorageVersion(dir string) (state.StorageVersion, error) {
	text, err := os.ReadFile(filepath.Join(dir, storageVersionFile))
	if err != nil {
		return state.StorageVersion{}, err
	}
	version, err := state.ParseStorageVersion(strings.TrimSuffix(string(text), "\n"))
	if err != nil {
		return version, fmt.Errorf("file %s: %w: copy this file from another node", storageVersionFile, err)
	}
	return version, nil
}

// checkSnapshots checks the storage versions in the headers of all snapshots. A damaged header says none.
func checkSnapshotVersions(dir string) error {
	snapshots, err := filepath.Glob(filepath.Join(dir, snapshotDir, "*", stateFile))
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

// SetStorageVersion notes the storage version of what is in the data directory. Call it before anything of a new
// version is written there.
func (s *Store) SetStorageVersion(version state.StorageVersion) error {
	if current, err := readStorageVersion(s.dir); err == nil && current == version {
		return nil
	}
	err := ReplaceFile(filepath.Join(s.dir, storageVersionFile), func(w io.Writer) error {
		_, err := io.WriteString(w, version.String()+"\n")
		return err
	})
	if err != nil {
		return fmt.Errorf("writing the storage version: %w", err)
	}
	return nil
}
