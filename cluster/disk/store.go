package disk

import (
	"bytes"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"authd/internal/atomicfile"
	"authd/state"
)

// Config configures a [Store]. All fields are required unless noted otherwise.
type Config struct {
	// Dir is the node's data directory, which is created with mode 0700 if necessary. ID is the
	// node that must own it.
	Dir, ID string
	// NoSync disables fsync for the log. It is for tests that do not simulate power loss.
	NoSync bool
	Logger *slog.Logger
	// RaftLogger receives the log output of raft.FileSnapshotStore.
	RaftLogger hclog.Logger

	// OnFailure is called when the disk fails while Raft is running. After a failure of the log,
	// ExitGoroutine is called next and must not return: Raft panics if its store returns an error,
	// and reporting success would be false.
	OnFailure     func(cause error)
	ExitGoroutine func()

	// OnAppend is called after entries have been appended to the log.
	OnAppend func(entries int, bytes int64)
	// CheckSpace returns an error if there is not enough disk space for a file of the given size.
	CheckSpace func(size int64) error
	// SnapshotUrgency returns how urgent the snapshot in progress is. At 0 it is written slowly
	// enough that commits are hardly affected. At 2 or more it is written without pauses.
	SnapshotUrgency func() int

	// Faults lets tests fail or delay disk operations. It is optional.
	Faults Faults
	// Similar, if not nil, is a state with which a loaded snapshot shares memory.
	Similar *state.State
}

// Faults holds test hooks that run before each log operation, before each write of the applied
// index, and before a snapshot is created. Any of them may be nil.
type Faults struct{ Log, Applied, Snapshots func() error }

func injectFault(fault func() error) error {
	if fault == nil {
		return nil
	}
	return fault()
}

// A Store is an open data directory. Its components are safe for concurrent use.
type Store struct {
	Log       *Log
	Applied   *appliedIndexFile
	Snapshots *Snapshots

	dir string
}

// Open opens a node's data directory, creating it if necessary. If the data was written by an
// incompatible release, Open modifies nothing and returns an error wrapping
// [state.ErrIncompatibleRelease].
func Open(cfg Config) (_ *Store, err error) {
	if err := CheckStorageVersion(cfg.Dir); err != nil {
		return nil, err
	}
	if err := os.MkdirAll(cfg.Dir, 0o700); err != nil {
		return nil, fmt.Errorf("creating data directory: %w", err)
	}
	s := &Store{dir: cfg.Dir}
	defer func() {
		if err != nil {
			err = errors.Join(err, s.Close())
		}
	}()
	// Open the log first, because its lock keeps other processes away from the remaining files.
	if s.Log, err = openLog(cfg, false); err != nil {
		return nil, err
	}
	hasOwner, err := s.Log.checkOwner(cfg.Dir, cfg.ID)
	if err == nil && !hasOwner {
		err = s.Log.Set([]byte(ownerNodeIDKey), []byte(cfg.ID))
	}
	if err != nil {
		return nil, err
	}
	appliedPath := filepath.Join(cfg.Dir, appliedIndexFileName)
	if s.Applied, err = openAppliedIndexFile(appliedPath, cfg.Faults.Applied, cfg.OnFailure); err != nil {
		return nil, err
	}
	s.Log.applied = s.Applied
	if s.Snapshots, err = openSnapshots(cfg, s.Log.setBaseSnapshot); err != nil {
		return nil, err
	}
	return s, nil
}

// LoadNewestSnapshot loads the newest readable snapshot whose index is at most applied, or of any
// index if applied is 0. It quarantines the snapshots that it passes over, and lists the returned
// one to Raft from then on. If there is no such snapshot, ok is false.
func (s *Store) LoadNewestSnapshot(applied uint64) (st state.State, meta *raft.SnapshotMeta, ok bool, err error) {
	if st, meta, ok, err = s.Snapshots.loadNewest(applied, s.Snapshots.quarantine); ok {
		s.Log.setBaseSnapshot(meta.Index, meta.Term)
	}
	return st, meta, ok, err
}

// MarkSnapshotInstalled records that a received snapshot has replaced the state and superseded the
// log.
func (s *Store) MarkSnapshotInstalled(meta *raft.SnapshotMeta) error {
	s.Snapshots.markUsable(meta.ID)
	return s.Log.supersedeWithSnapshot(meta.Index, meta.Term)
}

// IsStalled reports whether a log append or a write of the applied index has been waiting for the
// disk for longer than limit.
func (s *Store) IsStalled(limit time.Duration) bool {
	return s.Log.stallTimer.exceeds(limit) || s.Applied.stallTimer.exceeds(limit)
}

// Close syncs the applied index and closes all files.
func (s *Store) Close() error {
	var errs []error
	if s.Applied != nil {
		errs = append(errs, s.Applied.close())
	}
	if s.Log != nil {
		errs = append(errs, s.Log.close())
	}
	return errors.Join(errs...)
}

// WriteCheckedFile atomically replaces the file at path with text and a final line that holds its
// checksum. The text should end in a newline, or be empty.
func WriteCheckedFile(path, text string) error {
	return atomicfile.WriteBytes(path, []byte(text+checksumLine([]byte(text))))
}

// ReadCheckedFile returns the text that [WriteCheckedFile] wrote to path. The error wraps
// [ErrCorrupt] if the file has changed since.
func ReadCheckedFile(path string) (string, error) {
	content, err := os.ReadFile(path)
	if err != nil {
		return "", err
	}
	text := content[:max(0, len(content)-len(checksumLine(nil)))]
	if !bytes.Equal(content[len(text):], []byte(checksumLine(text))) {
		return "", fmt.Errorf("%s: %w", path, ErrCorrupt)
	}
	return string(text), nil
}

func checksumLine(text []byte) string {
	return fmt.Sprintf("crc32c %08x\n", crc32.Checksum(text, crc32.MakeTable(crc32.Castagnoli)))
}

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
		if err := os.Rename(filepath.Join(from, name), filepath.Join(to, name)); err != nil &&
			!errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return errors.Join(atomicfile.SyncDir(to), atomicfile.SyncDir(filepath.Dir(to)), atomicfile.SyncDir(from))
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
	return atomicfile.Write(filepath.Join(to, raftFile), func(w *os.File) error {
		_, err := io.Copy(w, log)
		return err
	})
}
