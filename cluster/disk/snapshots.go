package disk

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/raft"

	"authd/cluster/state"
)

const (
	// As the library's file store names them.
	snapshotDir = "snapshots"
	stateFile   = "state.bin"
	tmpSuffix   = ".tmp" // behind the name of a snapshot in the making

	quarantineDir = "broken" // where an unusable snapshot is kept to be examined, one at a time
	// keptSnapshots is how many are kept: the newest and the one before.
	numRetainedSnapshots = 2
)

// Snapshots is Raft's snapshot store. It lists only snapshots that this node has read, or written
// itself (index contract, rule 3). The library believes that the newest listed snapshot is applied,
// and never opens it. So a snapshot that cannot be read must not be listed.
type Snapshots struct {
	files *raft.FileSnapshotStore
	dir   string
	cfg   Config
	// written is told of snapshots that this node wrote itself.
	onWritten func(index, term uint64)

	bytesReceived atomic.Int64 // see Arrived
	corrupt       atomic.Bool  // see Damaged

	// mu guards usable.
	mu     sync.Mutex
	usable map[string]bool
}

func openSnapshots(cfg Config, onWritten func(index, term uint64)) (*Snapshots, error) {
	files, err := raft.NewFileSnapshotStoreWithLogger(cfg.Dir, numRetainedSnapshots+1, cfg.RaftLogger) // see reap
	if err != nil {
		return nil, fmt.Errorf("opening snapshots in %s: %w", cfg.Dir, err)
	}
	s := &Snapshots{files: files, dir: cfg.Dir, cfg: cfg, usable: make(map[string]bool), onWritten: onWritten}
	return s, s.removeUnfinished()
}

// sweep removes what writes left that never ended.
func (s *Snapshots) removeUnfinished() error {
	entries, err := os.ReadDir(filepath.Join(s.dir, snapshotDir))
	if err != nil {
		return fmt.Errorf("listing snapshots: %w", err)
	}
	for _, e := range entries {
		if strings.HasSuffix(e.Name(), tmpSuffix) {
			if err := os.RemoveAll(filepath.Join(s.dir, snapshotDir, e.Name())); err != nil {
				return fmt.Errorf("removing unfinished snapshot: %w", err)
			}
		}
	}
	return nil
}

// newest finds the newest snapshot that can be read and that this node adopted:
// its index is at most adopted (0: any). It sets damaged ones aside, and lists the one
// it returns from then on. ok is false where there is none. One of another release is no damage,
// but an error: state.ErrOtherRelease.
func (s *Snapshots) loadNewest(maxIndex uint64) (st state.State, meta *raft.SnapshotMeta, ok bool, err error) {
	// A snapshot set aside makes room for an older one in the store's list.
	for {
		metas, err := s.files.List()
		if err != nil {
			return st, nil, false, fmt.Errorf("listing snapshots: %w", err)
		}
		quarantined := false
		for _, meta := range metas {
			st, err := s.load(meta, maxIndex)
			if err == nil {
				s.markUsable(meta.ID)
				return st, meta, true, nil
			}
			if errors.Is(err, state.ErrOtherRelease) {
				return st, nil, false, fmt.Errorf("snapshot %s, which stays where it is: %w", meta.ID, err)
			}
			s.cfg.Logger.Error("snapshot cannot be used", "id", meta.ID, "index", meta.Index, "error", err)
			if err := s.quarantine(meta.ID); err != nil {
				return st, nil, false, err
			}
			quarantined = true
		}
		if !quarantined {
			return st, nil, false, nil
		}
	}
}

var errNotInstalled = errors.New("it was received or restored, but the node stopped before it took it over")

func (s *Snapshots) load(meta *raft.SnapshotMeta, maxIndex uint64) (state.State, error) {
	if maxIndex != 0 && meta.Index > maxIndex {
		return state.State{}, errNotInstalled
	}
	r, err := s.openStateFile(meta)
	if err != nil {
		return state.State{}, err
	}
	defer r.Close()
	return loadSnapshot(r, meta.Index, state.State{})
}

// loadSnapshot reads a snapshot and gives it the index that Raft gave the snapshot.
// The snapshot's own is that of the cluster and the moment it was written in.
func loadSnapshot(r io.Reader, index uint64, similar state.State) (state.State, error) {
	st, err := state.LoadSnapshot(r, similar)
	if err != nil {
		return st, err
	}
	return st.WithIndex(index), nil
}

// adopt lists a snapshot from now on.
func (s *Snapshots) markUsable(id string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.usable[id] = true
}

// setAside moves a snapshot out of the store. Only the last one is kept.
func (s *Snapshots) quarantine(id string) error {
	dest := filepath.Join(s.dir, quarantineDir)
	if err := os.RemoveAll(dest); err != nil {
		return fmt.Errorf("setting snapshot %s aside: %w", id, err)
	}
	if err := os.Rename(filepath.Join(s.dir, snapshotDir, id), dest); err != nil {
		return fmt.Errorf("setting snapshot %s aside: %w", id, err)
	}
	return nil
}

// Broken is where a snapshot lies that was set aside, now or at an earlier start; empty: none
// was.
func (s *Snapshots) QuarantinePath() string {
	path := filepath.Join(s.dir, quarantineDir)
	if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) {
		return ""
	}
	return path
}

// SetAllAside moves every snapshot out of the store.
func (s *Snapshots) QuarantineAll() error {
	for {
		metas, err := s.files.List()
		if err != nil {
			return fmt.Errorf("listing snapshots: %w", err)
		}
		if len(metas) == 0 {
			return nil
		}
		for _, meta := range metas {
			if err := s.quarantine(meta.ID); err != nil {
				return err
			}
		}
	}
}

// List implements raft.SnapshotStore.
func (s *Snapshots) List() ([]*raft.SnapshotMeta, error) {
	metas, err := s.files.List()
	if err != nil {
		return nil, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	kept := metas[:0]
	for _, meta := range metas {
		if s.usable[meta.ID] {
			kept = append(kept, meta)
		}
	}
	return kept, nil
}

// LastSize is the size of the newest snapshot; 0: there is none.
func (s *Snapshots) LastSize() int64 {
	metas, err := s.List()
	if err != nil || len(metas) == 0 {
		return 0
	}
	return metas[0].Size
}

// Arrived counts the bytes of snapshots that came from elsewhere.
func (s *Snapshots) BytesReceived() int64 { return s.bytesReceived.Load() }

// openSnapshot carries the metadata to Read, because the library gives the state machine
// a reader alone (index contract, rule 5).
type snapshotReader struct {
	io.ReadCloser
	meta *raft.SnapshotMeta
}

// Open implements raft.SnapshotStore.
func (s *Snapshots) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	metas, err := s.files.List()
	if err != nil {
		return nil, nil, err
	}
	for _, meta := range metas {
		if meta.ID == id {
			if err := s.verifyBeforeSend(meta); err != nil {
				return nil, nil, err
			}
			r, err := s.openStateFile(meta)
			if err != nil {
				return nil, nil, err
			}
			return meta, snapshotReader{ReadCloser: r, meta: meta}, nil
		}
	}
	return nil, nil, fmt.Errorf("opening snapshot %s: it is gone", id)
}

// check reads a listed snapshot before the leader sends it. The disk may have damaged it since it was written, and the follower
// would refuse it again and again. It stays listed, because the log after the older one may be gone.
func (s *Snapshots) verifyBeforeSend(meta *raft.SnapshotMeta) error {
	s.mu.Lock()
	listed := s.usable[meta.ID]
	s.mu.Unlock()
	if !listed { // it has just arrived, and Read checks it
		return nil
	}
	if s.IsCorrupt() { // the library asks many times a second
		return fmt.Errorf("snapshot %s is not sent: this node makes a new one", meta.ID)
	}
	r, err := s.openStateFile(meta)
	if err == nil {
		defer r.Close()
		err = state.CheckSnapshot(r)
	}
	if err == nil || errors.Is(err, state.ErrOtherRelease) { // the follower names the release that it needs
		return nil
	}
	s.corrupt.Store(true)
	return fmt.Errorf("snapshot %s cannot be sent, so this node makes a new one: %w", meta.ID, err)
}

// Damaged says whether a follower needs a snapshot that cannot be read any more. That ends when this node has written a new one.
func (s *Snapshots) IsCorrupt() bool { return s.corrupt.Load() }

// snapshot opens the state in a snapshot. The library would read the file twice, the
// first time for a checksum of its own: every frame of a snapshot has one.
func (s *Snapshots) openStateFile(meta *raft.SnapshotMeta) (*os.File, error) {
	f, err := os.Open(filepath.Join(s.dir, snapshotDir, meta.ID, stateFile))
	if err != nil {
		return nil, err
	}
	info, err := f.Stat()
	if err == nil && info.Size() != meta.Size {
		err = fmt.Errorf("%d bytes, %d were written: cut short", info.Size(), meta.Size)
	}
	if err != nil {
		f.Close()
		return nil, err
	}
	return f, nil
}

// Read reads the machine from a snapshot that Open gave, near another that has much in common
// with it: see state.LoadSnapshot.
func ReadSnapshot(r io.ReadCloser, similar state.State) (st state.State, meta *raft.SnapshotMeta, err error) {
	meta, ok := snapshotMetaOf(r)
	if !ok {
		return st, nil, errors.New("restoring snapshot: its metadata is not known")
	}
	if st, err = loadSnapshot(r, meta.Index, similar); err != nil {
		return st, nil, fmt.Errorf("restoring snapshot %s: %w", meta.ID, err)
	}
	return st, meta, nil
}

// Write writes a machine of this node's own into a snapshot that Create began, which must be of
// the machine's index: otherwise entries would be applied twice after a restore.
func WriteSnapshot(sink raft.SnapshotSink, st state.State) error {
	if ours, ok := sink.(*snapshotSink); ok {
		if ours.index != st.Index() {
			return fmt.Errorf("writing snapshot: Raft calls it %d, the machine is at %d", ours.index, st.Index())
		}
		ours.isLocal = true
	}
	if err := st.WriteSnapshot(sink); err != nil {
		return fmt.Errorf("writing snapshot: %w", err)
	}
	return nil
}

// metaOf finds what Open put around a reader.
func snapshotMetaOf(r io.ReadCloser) (*raft.SnapshotMeta, bool) {
	for {
		switch w := r.(type) {
		case snapshotReader:
			return w.meta, true
		case raft.ReadCloserWrapper:
			r = w.WrappedReadCloser()
		default:
			return nil, false
		}
	}
}

// snapshotSink knows the index that Raft gave it, and whether this node wrote it
// from its own machine.
type snapshotSink struct {
	raft.SnapshotSink
	store         *Snapshots
	index         uint64
	term          uint64
	isLocal       bool
	throttle      *writeThrottle
	header        []byte // what arrived first, until it is read
	headerChecked bool   // this program can read what arrives
}

// Write implements raft.SnapshotSink. A snapshot that this program can't read is refused by its
// header, before any of it is stored. The node then takes no part in the cluster any more: it would
// get the same snapshot again and again.
func (s *snapshotSink) Write(b []byte) (int, error) {
	if s.isLocal || s.headerChecked {
		return s.write(b)
	}
	s.header = append(s.header, b...)
	if len(s.header) < state.MaxSnapshotHeaderSize && !bytes.ContainsRune(s.header, '\n') {
		return len(b), nil // the header is not complete yet
	}
	version, err := state.SnapshotStorageVersion(s.header)
	if err == nil {
		err = version.Check()
	}
	if errors.Is(err, state.ErrOtherRelease) {
		s.store.cfg.OnFailure(fmt.Errorf("a snapshot came from the leader: %w", err))
	}
	if err != nil {
		return 0, err
	}
	header := s.header
	s.headerChecked, s.header = true, nil
	if _, err := s.write(header); err != nil {
		return 0, err
	}
	return len(b), nil
}

func (s *snapshotSink) write(b []byte) (int, error) {
	n, err := s.SnapshotSink.Write(b)
	if !s.isLocal {
		s.store.bytesReceived.Add(int64(n))
	}
	if err == nil {
		err = s.throttle.afterWrite(n, s.currentPauseFactor)
	}
	return n, err
}

// rests is how long to rest between the steps of writing it, in durations of a step.
func (s *snapshotSink) currentPauseFactor() int {
	if !s.isLocal {
		return 0 // the leader waits
	}
	return max(pauseFactor-s.store.cfg.SnapshotUrgency(), 0)
}

// Cancel implements raft.SnapshotSink.
func (s *snapshotSink) Cancel() error {
	s.throttle.close()
	return s.SnapshotSink.Cancel()
}

// Create implements raft.SnapshotStore.
func (s *Snapshots) Create(version raft.SnapshotVersion, index, term uint64, c raft.Configuration, configIndex uint64, t raft.Transport) (raft.SnapshotSink, error) {
	// One that comes from the leader is refused too: it would fill the disk, and the
	// log with it.
	if err := injectFault(s.cfg.Faults.Snapshots); err != nil {
		return nil, err
	}
	if reason := s.cfg.SpaceProblem(0); reason != "" {
		return nil, fmt.Errorf("making room for snapshot: %s", reason)
	}
	sink, err := s.files.Create(version, index, term, c, configIndex, t)
	if err != nil {
		return nil, err
	}
	p, err := newWriteThrottle(filepath.Join(s.dir, snapshotDir, sink.ID()+tmpSuffix, stateFile))
	if err != nil {
		return nil, errors.Join(err, sink.Cancel())
	}
	return &snapshotSink{SnapshotSink: sink, store: s, index: index, term: term, throttle: p}, nil
}

// Close lists the snapshot if it is the node's own; one that came from elsewhere
// is listed once the machine was replaced by it.
func (s *snapshotSink) Close() error {
	s.throttle.close()
	if !s.isLocal {
		return s.SnapshotSink.Close()
	}
	s.store.markUsable(s.ID()) // before Close, which may be interrupted after
	if err := s.SnapshotSink.Close(); err != nil {
		return err
	}
	s.store.corrupt.Store(false)
	s.store.onWritten(s.index, s.term)
	return s.store.reap()
}

// reap removes the snapshots that are one too many, each a step at a time: the
// library would remove them at once, so it is told to keep one more. A
// follower that is being sent one of them is sent the newest then.
func (s *Snapshots) reap() error {
	metas, err := s.files.List()
	if err != nil {
		return fmt.Errorf("listing snapshots: %w", err)
	}
	for _, meta := range metas[min(numRetainedSnapshots, len(metas)):] {
		// So named it is nobody's, should this be interrupted; see sweep.
		path := filepath.Join(s.dir, snapshotDir, meta.ID+tmpSuffix)
		if err := os.Rename(filepath.Join(s.dir, snapshotDir, meta.ID), path); err != nil {
			return fmt.Errorf("removing old snapshot: %w", err)
		}
		if err := errors.Join(removeGradually(filepath.Join(path, stateFile)), os.RemoveAll(path)); err != nil {
			return fmt.Errorf("removing old snapshot: %w", err)
		}
	}
	return nil
}
