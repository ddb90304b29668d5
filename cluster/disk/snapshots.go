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
	unfinished  = ".tmp" // behind the name of a snapshot in the making

	brokenDir = "broken" // where an unusable snapshot is kept to be examined, one at a time
	// keptSnapshots is how many are kept: the newest and the one before.
	keptSnapshots = 2
)

// Snapshots is Raft's snapshot store. It lists only snapshots that this node has read, or written
// itself (index contract, rule 3). The library believes that the newest listed snapshot is applied,
// and never opens it. So a snapshot that cannot be read must not be listed.
type Snapshots struct {
	files *raft.FileSnapshotStore
	dir   string
	c     Config
	// written is told of snapshots that this node wrote itself.
	written func(index, term uint64)

	arrived atomic.Int64 // see Arrived
	damaged atomic.Bool  // see Damaged

	// mu guards usable.
	mu     sync.Mutex
	usable map[string]bool
}

func openSnapshots(c Config, written func(index, term uint64)) (*Snapshots, error) {
	files, err := raft.NewFileSnapshotStoreWithLogger(c.Dir, keptSnapshots+1, c.RaftLogger) // see reap
	if err != nil {
		return nil, fmt.Errorf("opening snapshots in %s: %w", c.Dir, err)
	}
	s := &Snapshots{files: files, dir: c.Dir, c: c, usable: make(map[string]bool), written: written}
	return s, s.sweep()
}

// sweep removes what writes left that never ended.
func (s *Snapshots) sweep() error {
	entries, err := os.ReadDir(filepath.Join(s.dir, snapshotDir))
	if err != nil {
		return fmt.Errorf("listing snapshots: %w", err)
	}
	for _, e := range entries {
		if strings.HasSuffix(e.Name(), unfinished) {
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
func (s *Snapshots) newest(adopted uint64) (m state.State, meta *raft.SnapshotMeta, ok bool, err error) {
	// A snapshot set aside makes room for an older one in the store's list.
	for {
		metas, err := s.files.List()
		if err != nil {
			return m, nil, false, fmt.Errorf("listing snapshots: %w", err)
		}
		aside := false
		for _, meta := range metas {
			m, err := s.load(meta, adopted)
			if err == nil {
				s.adopt(meta.ID)
				return m, meta, true, nil
			}
			if errors.Is(err, state.ErrOtherRelease) {
				return m, nil, false, fmt.Errorf("snapshot %s, which stays where it is: %w", meta.ID, err)
			}
			s.c.Logger.Error("snapshot cannot be used", "id", meta.ID, "index", meta.Index, "error", err)
			if err := s.setAside(meta.ID); err != nil {
				return m, nil, false, err
			}
			aside = true
		}
		if !aside {
			return m, nil, false, nil
		}
	}
}

var errNotAdopted = errors.New("it was received or restored, but the node stopped before it took it over")

func (s *Snapshots) load(meta *raft.SnapshotMeta, adopted uint64) (state.State, error) {
	if adopted != 0 && meta.Index > adopted {
		return state.State{}, errNotAdopted
	}
	r, err := s.snapshot(meta)
	if err != nil {
		return state.State{}, err
	}
	defer r.Close()
	return loadSnapshot(r, meta.Index, state.State{})
}

// loadSnapshot reads a snapshot and gives it the index that Raft gave the snapshot.
// The snapshot's own is that of the cluster and the moment it was written in.
func loadSnapshot(r io.Reader, index uint64, near state.State) (state.State, error) {
	m, err := state.LoadSnapshot(r, near)
	if err != nil {
		return m, err
	}
	return m.WithIndex(index), nil
}

// adopt lists a snapshot from now on.
func (s *Snapshots) adopt(id string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.usable[id] = true
}

// setAside moves a snapshot out of the store. Only the last one is kept.
func (s *Snapshots) setAside(id string) error {
	aside := filepath.Join(s.dir, brokenDir)
	if err := os.RemoveAll(aside); err != nil {
		return fmt.Errorf("setting snapshot %s aside: %w", id, err)
	}
	if err := os.Rename(filepath.Join(s.dir, snapshotDir, id), aside); err != nil {
		return fmt.Errorf("setting snapshot %s aside: %w", id, err)
	}
	return nil
}

// Broken is where a snapshot lies that was set aside, now or at an earlier start; empty: none
// was.
func (s *Snapshots) QuarantinePath() string {
	path := filepath.Join(s.dir, brokenDir)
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
			if err := s.setAside(meta.ID); err != nil {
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
func (s *Snapshots) BytesReceived() int64 { return s.arrived.Load() }

// openSnapshot carries the metadata to Read, because the library gives the state machine
// a reader alone (index contract, rule 5).
type openSnapshot struct {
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
			if err := s.check(meta); err != nil {
				return nil, nil, err
			}
			r, err := s.snapshot(meta)
			if err != nil {
				return nil, nil, err
			}
			return meta, openSnapshot{ReadCloser: r, meta: meta}, nil
		}
	}
	return nil, nil, fmt.Errorf("opening snapshot %s: it is gone", id)
}

// check reads a listed snapshot before the leader sends it. The disk may have damaged it since it was written, and the follower
// would refuse it again and again. It stays listed, because the log after the older one may be gone.
func (s *Snapshots) check(meta *raft.SnapshotMeta) error {
	s.mu.Lock()
	listed := s.usable[meta.ID]
	s.mu.Unlock()
	if !listed { // it has just arrived, and Read checks it
		return nil
	}
	if s.IsCorrupt() { // the library asks many times a second
		return fmt.Errorf("snapshot %s is not sent: this node makes a new one", meta.ID)
	}
	r, err := s.snapshot(meta)
	if err == nil {
		defer r.Close()
		err = state.CheckSnapshot(r)
	}
	if err == nil || errors.Is(err, state.ErrOtherRelease) { // the follower names the release that it needs
		return nil
	}
	s.damaged.Store(true)
	return fmt.Errorf("snapshot %s cannot be sent, so this node makes a new one: %w", meta.ID, err)
}

// Damaged says whether a follower needs a snapshot that cannot be read any more. That ends when this node has written a new one.
func (s *Snapshots) IsCorrupt() bool { return s.damaged.Load() }

// snapshot opens the state in a snapshot. The library would read the file twice, the
// first time for a checksum of its own: every frame of a snapshot has one.
func (s *Snapshots) snapshot(meta *raft.SnapshotMeta) (*os.File, error) {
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
func ReadSnapshot(r io.ReadCloser, near state.State) (m state.State, meta *raft.SnapshotMeta, err error) {
	meta, ok := metaOf(r)
	if !ok {
		return m, nil, errors.New("restoring snapshot: its metadata is not known")
	}
	if m, err = loadSnapshot(r, meta.Index, near); err != nil {
		return m, nil, fmt.Errorf("restoring snapshot %s: %w", meta.ID, err)
	}
	return m, meta, nil
}

// Write writes a machine of this node's own into a snapshot that Create began, which must be of
// the machine's index: otherwise entries would be applied twice after a restore.
func WriteSnapshot(sink raft.SnapshotSink, m state.State) error {
	if own, ok := sink.(*snapshotSink); ok {
		if own.index != m.Index() {
			return fmt.Errorf("writing snapshot: Raft calls it %d, the machine is at %d", own.index, m.Index())
		}
		own.own = true
	}
	if err := m.WriteSnapshot(sink); err != nil {
		return fmt.Errorf("writing snapshot: %w", err)
	}
	return nil
}

// metaOf finds what Open put around a reader.
func metaOf(r io.ReadCloser) (*raft.SnapshotMeta, bool) {
	for {
		switch w := r.(type) {
		case openSnapshot:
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
	store *Snapshots
	index uint64
	term  uint64
	own   bool
	pace  *pace
	head  []byte // what arrived first, until it is read
	known bool   // this program can read what arrives
}

// Write implements raft.SnapshotSink. A snapshot that this program can't read is refused by its
// header, before any of it is stored. The node then takes no part in the cluster any more: it would
// get the same snapshot again and again.
func (s *snapshotSink) Write(b []byte) (int, error) {
	if s.own || s.known {
		return s.write(b)
	}
	s.head = append(s.head, b...)
	if len(s.head) < state.MaxSnapshotHeaderSize && !bytes.ContainsRune(s.head, '\n') {
		return len(b), nil // the header is not complete yet
	}
	version, err := state.SnapshotStorageVersion(s.head)
	if err == nil {
		err = version.Check()
	}
	if errors.Is(err, state.ErrOtherRelease) {
		s.store.c.OnFailure(fmt.Errorf("a snapshot came from the leader: %w", err))
	}
	if err != nil {
		return 0, err
	}
	head := s.head
	s.known, s.head = true, nil
	if _, err := s.write(head); err != nil {
		return 0, err
	}
	return len(b), nil
}

func (s *snapshotSink) write(b []byte) (int, error) {
	n, err := s.SnapshotSink.Write(b)
	if !s.own {
		s.store.arrived.Add(int64(n))
	}
	if err == nil {
		err = s.pace.wrote(n, s.rests)
	}
	return n, err
}

// rests is how long to rest between the steps of writing it, in durations of a step.
func (s *snapshotSink) rests() int {
	if !s.own {
		return 0 // the leader waits
	}
	return max(paceRest-s.store.c.SnapshotUrgency(), 0)
}

// Cancel implements raft.SnapshotSink.
func (s *snapshotSink) Cancel() error {
	s.pace.close()
	return s.SnapshotSink.Cancel()
}

// Create implements raft.SnapshotStore.
func (s *Snapshots) Create(version raft.SnapshotVersion, index, term uint64, c raft.Configuration, configIndex uint64, t raft.Transport) (raft.SnapshotSink, error) {
	// One that comes from the leader is refused too: it would fill the disk, and the
	// log with it.
	if err := meet(s.c.Faults.Snapshots); err != nil {
		return nil, err
	}
	if why := s.c.SpaceProblem(0); why != "" {
		return nil, fmt.Errorf("making room for snapshot: %s", why)
	}
	sink, err := s.files.Create(version, index, term, c, configIndex, t)
	if err != nil {
		return nil, err
	}
	p, err := newPace(filepath.Join(s.dir, snapshotDir, sink.ID()+unfinished, stateFile))
	if err != nil {
		return nil, errors.Join(err, sink.Cancel())
	}
	return &snapshotSink{SnapshotSink: sink, store: s, index: index, term: term, pace: p}, nil
}

// Close lists the snapshot if it is the node's own; one that came from elsewhere
// is listed once the machine was replaced by it.
func (s *snapshotSink) Close() error {
	s.pace.close()
	if !s.own {
		return s.SnapshotSink.Close()
	}
	s.store.adopt(s.ID()) // before Close, which may be interrupted after
	if err := s.SnapshotSink.Close(); err != nil {
		return err
	}
	s.store.damaged.Store(false)
	s.store.written(s.index, s.term)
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
	for _, meta := range metas[min(keptSnapshots, len(metas)):] {
		// So named it is nobody's, should this be interrupted; see sweep.
		path := filepath.Join(s.dir, snapshotDir, meta.ID+unfinished)
		if err := os.Rename(filepath.Join(s.dir, snapshotDir, meta.ID), path); err != nil {
			return fmt.Errorf("removing old snapshot: %w", err)
		}
		if err := errors.Join(dropFile(filepath.Join(path, stateFile)), os.RemoveAll(path)); err != nil {
			return fmt.Errorf("removing old snapshot: %w", err)
		}
	}
	return nil
}
