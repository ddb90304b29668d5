package disk

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"authd/cluster/state"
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
	Applied   *AppliedIndexFile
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
	if s.Applied, err = openAppliedIndexFile(filepath.Join(cfg.Dir, appliedIndexFileName), cfg.Faults.Applied, cfg.OnFailure); err != nil {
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
