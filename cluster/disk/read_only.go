package disk

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/hashicorp/raft"

	"authd/state"
)

// A ReadOnlyStore reads as much as it can of a data directory, which may be damaged and may hold
// the last copy of the data. It never writes.
type ReadOnlyStore struct {
	Position Position
	// FirstIndex and LastIndex are the bounds of the log. Both are 0 if the log is missing or
	// unreadable, or if a snapshot has superseded it.
	FirstIndex, LastIndex uint64

	log       *Log // may be nil
	snapshots *Snapshots
}

// OpenReadOnly opens the data directory of a stopped node. It uses only Dir, ID and Logger of cfg.
func OpenReadOnly(cfg Config) (_ *ReadOnlyStore, err error) {
	if err := CheckStorageVersion(cfg.Dir); err != nil {
		return nil, err
	}
	s := &ReadOnlyStore{snapshots: &Snapshots{dir: cfg.Dir, cfg: cfg, usableIDs: make(map[string]bool)}}
	content, err := os.ReadFile(filepath.Join(cfg.Dir, appliedIndexFileName))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	var applied appliedIndexFile
	if err := applied.parse(content); err != nil {
		return nil, err
	}
	s.Position = applied.position
	if !exists(filepath.Join(cfg.Dir, raftFile)) {
		return s, nil
	}
	if err := s.openLog(cfg); errors.Is(err, ErrCorrupt) {
		cfg.Logger.Error("the Raft log is unreadable, so only snapshots can be used", "error", err)
	} else if err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

func (s *ReadOnlyStore) openLog(cfg Config) (err error) {
	if s.log, err = openLog(cfg, true); err != nil {
		return err
	}
	if _, err := s.log.checkOwner(cfg.Dir, cfg.ID); err != nil && !errors.Is(err, ErrCorrupt) {
		return err
	}
	first, firstErr := s.log.FirstIndex()
	last, lastErr := s.log.LastIndex()
	if err := errors.Join(firstErr, lastErr); err != nil {
		return fmt.Errorf("%w: %w", ErrCorrupt, err)
	}
	if first > s.Position.InstalledSnapshotIndex {
		s.FirstIndex, s.LastIndex = first, last
	}
	return nil
}

// GetLog reads the entry at index, which must be within the bounds of the log.
func (s *ReadOnlyStore) GetLog(index uint64, l *raft.Log) error { return s.log.GetLog(index, l) }

// LoadNewestSnapshot is like [Store.LoadNewestSnapshot], but leaves unusable snapshots in place.
func (s *ReadOnlyStore) LoadNewestSnapshot() (st state.State, meta *raft.SnapshotMeta, ok bool, err error) {
	return s.snapshots.loadNewest(s.Position.AppliedIndex, func(string) error { return nil })
}

// Close closes the log.
func (s *ReadOnlyStore) Close() error {
	if s.log == nil {
		return nil
	}
	return s.log.close()
}
