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

// Config is what Open needs. Every field is required unless it says otherwise.
type Config struct {
	// Dir is the node's data directory, which is made with mode 0700 where there is none.
	// ID is the node that it must belong to.
	Dir, ID string
	// NoSync leaves the log to the kernel, for tests that do not cut the power.
	NoSync bool
	Logger *slog.Logger
	// Library takes what the library's own file store logs.
	RaftLogger hclog.Logger

	// Failed is told of a disk that fails while Raft runs. Park is called next, and must end
	// the goroutine: Raft panics on an error of its store, and a success would be untrue.
	OnFailure     func(cause error)
	ExitGoroutine func()

	// Appended is told of entries that were stored.
	OnAppend func(entries int, bytes int64)
	// RoomFor says why a file of a size should not be written now; empty: there is room.
	SpaceProblem func(size int64) string
	// Hurry is how much a snapshot presses while it is written: 0 not at all, so that commits
	// hardly feel it; from 2 on it is written without a rest.
	SnapshotUrgency func() int

	// Faults, in tests, come before operations on the disk, and fail them or hold them up.
	Faults Faults
}

// Faults come before an append or another operation on the log, before a write of the applied
// index, and before a snapshot is begun; nil: none.
type Faults struct{ Log, Applied, Snapshots func() error }

func injectFault(fault func() error) error {
	if fault == nil {
		return nil
	}
	return fault()
}

// Store is what is in a data directory. Its parts are safe for concurrent use.
type Store struct {
	Log       *Log
	Applied   *Applied
	Snapshots *Snapshots

	dir string
}

// Open opens what a node has on its disk, or begins it. It touches nothing if another release wrote
// the data and this program can't read them: state.ErrOtherRelease.
func Open(cfg Config) (_ *Store, err error) {
	if err := CheckStorageVersion(cfg.Dir); err != nil {
		return nil, err
	}
	if err := os.MkdirAll(cfg.Dir, 0o700); err != nil {
		return nil, fmt.Errorf("making data directory: %w", err)
	}
	s := &Store{dir: cfg.Dir}
	defer func() {
		if err != nil {
			err = errors.Join(err, s.Close())
		}
	}()
	// The log's lock comes first: it keeps other processes out of the rest.
	if s.Log, err = openLog(cfg); err != nil {
		return nil, err
	}
	if err := s.Log.checkOwner(cfg.Dir, cfg.ID); err != nil {
		return nil, err
	}
	if s.Applied, err = openApplied(filepath.Join(cfg.Dir, appliedFile), cfg.Faults.Applied, cfg.OnFailure); err != nil {
		return nil, err
	}
	if s.Snapshots, err = openSnapshots(cfg, s.Log.setBase); err != nil {
		return nil, err
	}
	return s, nil
}

// Newest finds the newest snapshot that can be read and that this node took over: its index is
// at most applied (0: any). It sets others aside, and lists the one it returns from then on.
// ok is false where there is none.
func (s *Store) LoadNewestSnapshot(applied uint64) (st state.State, meta *raft.SnapshotMeta, ok bool, err error) {
	if st, meta, ok, err = s.Snapshots.loadNewest(applied); ok {
		s.Log.setBase(meta.Index, meta.Term)
	}
	return st, meta, ok, err
}

// TakeOver notes that a snapshot that came from elsewhere has replaced the machine, and the log
// up to it.
func (s *Store) MarkInstalled(meta *raft.SnapshotMeta) error {
	s.Snapshots.markUsable(meta.ID)
	return s.Log.supersede(meta.Index, meta.Term)
}

// Hangs says whether an append, or a write of the applied index, has been waiting for the disk
// longer than limit.
func (s *Store) IsStalled(limit time.Duration) bool {
	return s.Log.stall.exceeds(limit) || s.Applied.stall.exceeds(limit)
}

// Close syncs the applied index and closes everything.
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
