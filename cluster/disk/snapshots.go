package disk

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/raft"

	"authd/state"
)

const (
	// These names match those used by raft.FileSnapshotStore.
	snapshotDir       = "snapshots"
	snapshotStateFile = "state.bin"
	tmpSuffix         = ".tmp" // marks a snapshot that is being written or removed

	quarantineDir = "broken" // holds unusable snapshots for inspection
	// numRetainedSnapshots is the number of snapshots kept: the newest and its predecessor.
	numRetainedSnapshots = 2
)

// Snapshots implements raft.SnapshotStore. It lists only snapshots that this node has loaded or
// written itself (rule 3 of the index contract in package cluster). Raft assumes that the newest
// listed snapshot has been applied and never opens it, so an unreadable one must not be listed.
type Snapshots struct {
	files *raft.FileSnapshotStore
	dir   string
	cfg   Config
	// onLocalSnapshot is called after this node has written a snapshot of its own state.
	onLocalSnapshot func(index, term uint64)

	bytesReceived atomic.Int64 // see BytesReceived
	foundCorrupt  atomic.Bool  // see IsCorrupt

	// mu guards usableIDs.
	mu        sync.Mutex
	usableIDs map[string]bool
}

func openSnapshots(cfg Config, onWritten func(index, term uint64)) (*Snapshots, error) {
	// One extra; see removeOld.
	files, err := raft.NewFileSnapshotStoreWithLogger(cfg.Dir, numRetainedSnapshots+1, cfg.RaftLogger)
	if err != nil {
		return nil, fmt.Errorf("opening snapshots in %s: %w", cfg.Dir, err)
	}
	s := &Snapshots{files: files, dir: cfg.Dir, cfg: cfg, usableIDs: make(map[string]bool), onLocalSnapshot: onWritten}
	return s, s.removeUnfinished()
}

// removeUnfinished removes snapshots whose writing or removal was interrupted.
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

// loadNewest loads the newest readable snapshot whose index is at most maxIndex, and marks it as
// usable. A maxIndex of 0 means no limit. It calls passOver for each newer or damaged snapshot, and
// ok is false if none remains. A snapshot from an incompatible release results in
// [state.ErrIncompatibleRelease].
func (s *Snapshots) loadNewest(
	maxIndex uint64, passOver func(id string) error,
) (st state.State, meta *raft.SnapshotMeta, ok bool, err error) {
	metas, unusable, err := s.listAll()
	if err != nil {
		return st, nil, false, err
	}
	for _, m := range metas {
		if st, err = s.load(m, maxIndex); err == nil {
			s.markUsable(m.ID)
			meta = m
			break
		}
		if errors.Is(err, state.ErrIncompatibleRelease) {
			return st, nil, false, fmt.Errorf("loading snapshot %s (left in place): %w", m.ID, err)
		}
		unusable[m.ID] = err
	}
	for id, cause := range unusable {
		s.cfg.Logger.Error("snapshot cannot be used", "id", id, "error", cause)
		if err := passOver(id); err != nil {
			return st, nil, false, err
		}
	}
	return st, meta, meta != nil, nil
}

var errSnapshotNotInstalled = errors.New("snapshot was received, but the node stopped before installing it")

func (s *Snapshots) load(meta *raft.SnapshotMeta, maxIndex uint64) (state.State, error) {
	if maxIndex != 0 && meta.Index > maxIndex {
		return state.State{}, errSnapshotNotInstalled
	}
	r, err := s.openStateFile(meta)
	if err != nil {
		return state.State{}, err
	}
	defer r.Close()
	if s.cfg.Similar != nil {
		return loadSnapshot(r, meta.Index, *s.cfg.Similar)
	}
	return loadSnapshot(r, meta.Index, state.Empty())
}

// loadSnapshot reads a state from r and sets its index to the one that Raft assigned to the
// snapshot. The index stored in the snapshot is only valid for the cluster and the moment in which
// it was written.
func loadSnapshot(r io.Reader, index uint64, similar state.State) (state.State, error) {
	st, err := state.LoadTrustedSnapshot(r, similar)
	if err != nil {
		return st, err
	}
	return st.WithRaftIndex(index), nil
}

// markUsable makes [Snapshots.List] include the snapshot from now on.
func (s *Snapshots) markUsable(id string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.usableIDs[id] = true
}

// quarantine moves a snapshot out of the store.
func (s *Snapshots) quarantine(id string) error {
	dest := filepath.Join(s.dir, quarantineDir)
	if err := os.MkdirAll(dest, 0o700); err != nil {
		return fmt.Errorf("quarantining snapshot %s: %w", id, err)
	}
	if err := os.Rename(filepath.Join(s.dir, snapshotDir, id), filepath.Join(dest, id)); err != nil {
		return fmt.Errorf("quarantining snapshot %s: %w", id, err)
	}
	return nil
}

// List implements raft.SnapshotStore.
func (s *Snapshots) List() ([]*raft.SnapshotMeta, error) {
	metas, unreadable, err := s.listAll()
	if err != nil {
		return nil, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for id, err := range unreadable {
		if s.usableIDs[id] && errors.Is(err, ErrCorrupt) {
			delete(s.usableIDs, id)
			s.foundCorrupt.Store(true)
		}
	}
	kept := metas[:0]
	for _, meta := range metas {
		if s.usableIDs[meta.ID] {
			kept = append(kept, meta)
		}
	}
	return kept, nil
}

// NewestSize returns the size of the newest snapshot in bytes, or 0 if there is none.
func (s *Snapshots) NewestSize() int64 {
	metas, err := s.List()
	if err != nil || len(metas) == 0 {
		return 0
	}
	return metas[0].Size
}

// BytesReceived returns the total size of the snapshot data that was received from the leader.
func (s *Snapshots) BytesReceived() int64 { return s.bytesReceived.Load() }

// A snapshotReader carries a snapshot's metadata to [ReadSnapshot], because Raft passes only a
// reader to the state machine (rule 5 of the index contract in package cluster).
type snapshotReader struct {
	io.ReadCloser
	meta *raft.SnapshotMeta
}

// Open implements raft.SnapshotStore.
func (s *Snapshots) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	metas, _, err := s.listAll()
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
	return nil, nil, fmt.Errorf("opening snapshot %s: not found", id)
}

// verifyBeforeSend verifies the checksums of a snapshot before the leader sends it. If it has been
// corrupted on disk, the follower would reject it again and again. In that case verifyBeforeSend
// returns an error, and notes that this node must write a new snapshot. It does not hide the
// corrupt one from Raft, which would fall back on an older snapshot, although the log entries after
// that one may already be deleted.
func (s *Snapshots) verifyBeforeSend(meta *raft.SnapshotMeta) error {
	s.mu.Lock()
	listed := s.usableIDs[meta.ID]
	s.mu.Unlock()
	if !listed {
		// The snapshot has just been received, and ReadSnapshot verifies it.
		return nil
	}
	if s.IsCorrupt() {
		// Raft retries many times a second, so do not read the file again.
		return fmt.Errorf("not sending corrupt snapshot %s: this node will write a new one", meta.ID)
	}
	r, err := s.openStateFile(meta)
	if err == nil {
		defer r.Close()
		err = state.VerifySnapshotChecksums(r)
	}
	if err == nil || errors.Is(err, state.ErrIncompatibleRelease) {
		// In the latter case, the follower reports which release it needs.
		return nil
	}
	s.foundCorrupt.Store(true)
	return fmt.Errorf("cannot send snapshot %s, so this node will write a new one: %w", meta.ID, err)
}

// IsCorrupt reports whether a snapshot that a follower needs has turned out to be unreadable. It
// returns false again once this node writes a new snapshot.
func (s *Snapshots) IsCorrupt() bool { return s.foundCorrupt.Load() }

// openStateFile opens the state file of a snapshot and checks its size. It bypasses
// raft.FileSnapshotStore, which would read the file an extra time to verify its own checksum. Every
// frame of a snapshot already has one.
func (s *Snapshots) openStateFile(meta *raft.SnapshotMeta) (*os.File, error) {
	f, err := os.Open(filepath.Join(s.dir, snapshotDir, meta.ID, snapshotStateFile))
	if err != nil {
		return nil, err
	}
	info, err := f.Stat()
	if err == nil && info.Size() != meta.Size {
		err = fmt.Errorf("snapshot is truncated: has %d bytes, want %d", info.Size(), meta.Size)
	}
	if err != nil {
		f.Close()
		return nil, err
	}
	return f, nil
}

// ReadSnapshot reads the state from a reader returned by [Snapshots.Open]. The result shares memory
// with similar where possible; see [state.LoadTrustedSnapshot].
func ReadSnapshot(r io.ReadCloser, similar state.State) (st state.State, meta *raft.SnapshotMeta, err error) {
	meta, ok := snapshotMetaOf(r)
	if !ok {
		return st, nil, errors.New("restoring snapshot: reader has no metadata")
	}
	if st, err = loadSnapshot(r, meta.Index, similar); err != nil {
		return st, nil, fmt.Errorf("restoring snapshot %s: %w", meta.ID, err)
	}
	return st, meta, nil
}

// WriteSnapshot writes this node's state to a sink returned by [Snapshots.Create]. The sink must
// have the same index as st; otherwise entries would be applied twice when it is loaded.
func WriteSnapshot(sink raft.SnapshotSink, st state.State) error {
	if ours, ok := sink.(*snapshotSink); ok {
		if ours.index != st.Index() {
			return fmt.Errorf("writing snapshot: Raft's index is %d, but the state is at %d", ours.index, st.Index())
		}
		ours.isOwnState = true
	}
	if err := st.WriteSnapshot(sink); err != nil {
		return fmt.Errorf("writing snapshot: %w", err)
	}
	return nil
}

// snapshotMetaOf returns the metadata that [Snapshots.Open] attached to r.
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

// A snapshotSink is a throttled raft.SnapshotSink. It records the index that Raft assigned to the
// snapshot, and whether the data is this node's own state (isOwnState) or was received.
type snapshotSink struct {
	raft.SnapshotSink
	store         *Snapshots
	index         uint64
	term          uint64
	isOwnState    bool
	throttle      *writeThrottle
	header        []byte // received bytes, buffered until the header is complete
	headerChecked bool   // the header names a supported storage version
}

// Write implements raft.SnapshotSink. It checks the header of a received snapshot before storing
// anything. If this release cannot read the snapshot, Write fails and takes the node out of Raft,
// because it would otherwise be sent the same snapshot again and again.
func (s *snapshotSink) Write(b []byte) (int, error) {
	if s.isOwnState || s.headerChecked {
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
	if errors.Is(err, state.ErrIncompatibleRelease) {
		s.store.cfg.OnFailure(fmt.Errorf("receiving snapshot from the leader: %w", err))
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
	if !s.isOwnState {
		s.store.bytesReceived.Add(int64(n))
	}
	if err == nil {
		err = s.throttle.afterWrite(n, s.currentPauseFactor)
	}
	return n, err
}

// currentPauseFactor returns the pause after each chunk, as a multiple of the time that the chunk
// took.
func (s *snapshotSink) currentPauseFactor() int {
	if !s.isOwnState {
		return 0 // the leader is waiting for the transfer
	}
	return max(throttlePauseFactor-s.store.cfg.SnapshotUrgency(), 0)
}

// Cancel implements raft.SnapshotSink.
func (s *snapshotSink) Cancel() error {
	s.throttle.close()
	return s.SnapshotSink.Cancel()
}

// Create implements raft.SnapshotStore.
func (s *Snapshots) Create(
	version raft.SnapshotVersion, index, term uint64, c raft.Configuration, configIndex uint64, t raft.Transport,
) (raft.SnapshotSink, error) {
	// These checks also apply to a snapshot from the leader, which could fill the disk and leave no
	// space for the log.
	if err := injectFault(s.cfg.Faults.Snapshots); err != nil {
		return nil, err
	}
	if err := s.cfg.CheckSpace(0); err != nil {
		return nil, fmt.Errorf("checking disk space for snapshot: %w", err)
	}
	sink, err := s.files.Create(version, index, term, c, configIndex, t)
	if err != nil {
		return nil, err
	}
	meta := &raft.SnapshotMeta{
		ID:                 sink.ID(),
		Version:            version,
		Index:              index,
		Term:               term,
		Configuration:      c,
		ConfigurationIndex: configIndex,
	}
	metaPath := filepath.Join(s.dir, snapshotDir, sink.ID()+tmpSuffix, snapshotCheckedMetaFile)
	if err := WriteCheckedFile(metaPath, describeMeta(meta)); err != nil {
		return nil, errors.Join(err, sink.Cancel())
	}
	p, err := newWriteThrottle(filepath.Join(s.dir, snapshotDir, sink.ID()+tmpSuffix, snapshotStateFile))
	if err != nil {
		return nil, errors.Join(err, sink.Cancel())
	}
	return &snapshotSink{SnapshotSink: sink, store: s, index: index, term: term, throttle: p}, nil
}

// Close implements raft.SnapshotSink. It marks a local snapshot as usable. A received one becomes
// usable only after it has replaced the state; see [Store.MarkSnapshotInstalled].
func (s *snapshotSink) Close() error {
	s.throttle.close()
	if !s.isOwnState {
		return s.SnapshotSink.Close()
	}
	s.store.markUsable(s.ID()) // first, because Close can fail after publishing the snapshot
	if err := s.SnapshotSink.Close(); err != nil {
		return err
	}
	s.store.foundCorrupt.Store(false)
	s.store.onLocalSnapshot(s.index, s.term)
	return s.store.removeOld()
}

// removeOld gradually removes the snapshots beyond numRetainedSnapshots. The underlying store would
// remove them in one step, so it is configured to retain one more. A follower that is receiving a
// removed snapshot is sent the newest one instead.
func (s *Snapshots) removeOld() error {
	metas, _, err := s.listAll()
	if err != nil {
		return err
	}
	for _, meta := range metas[min(numRetainedSnapshots, len(metas)):] {
		// Rename first, so that removeUnfinished cleans up if the removal is interrupted.
		path := filepath.Join(s.dir, snapshotDir, meta.ID+tmpSuffix)
		if err := os.Rename(filepath.Join(s.dir, snapshotDir, meta.ID), path); err != nil {
			return fmt.Errorf("removing old snapshot: %w", err)
		}
		if err := errors.Join(removeGradually(filepath.Join(path, snapshotStateFile)), os.RemoveAll(path)); err != nil {
			return fmt.Errorf("removing old snapshot: %w", err)
		}
	}
	return nil
}

// raft.FileSnapshotStore keeps a snapshot's index, term and configuration in a JSON file without a
// checksum. One changed digit there would make a node skip or repeat log entries. Each snapshot
// therefore has a second, checked file with the same information, and the two must agree.
const (
	snapshotMetaFile        = "meta.json"
	snapshotCheckedMetaFile = "meta.checked"
)

// describeMeta returns the text of the snapshotCheckedMetaFile for meta. It omits the size, which
// is compared with the state file.
func describeMeta(meta *raft.SnapshotMeta) string {
	var b strings.Builder
	fmt.Fprintf(&b, "id %s\nversion %d\nindex %d\nterm %d\nconfiguration %d\n",
		meta.ID, meta.Version, meta.Index, meta.Term, meta.ConfigurationIndex)
	for _, s := range meta.Configuration.Servers {
		fmt.Fprintf(&b, "server %q %q %d\n", s.ID, s.Address, s.Suffrage)
	}
	return b.String()
}

// readMeta returns the verified metadata of the snapshot with the given ID.
func (s *Snapshots) readMeta(id string) (*raft.SnapshotMeta, error) {
	dir := filepath.Join(s.dir, snapshotDir, id)
	want, err := ReadCheckedFile(filepath.Join(dir, snapshotCheckedMetaFile))
	if err != nil {
		return nil, err
	}
	text, err := os.ReadFile(filepath.Join(dir, snapshotMetaFile))
	if err != nil {
		return nil, err
	}
	meta := new(raft.SnapshotMeta)
	if json.Unmarshal(text, meta) != nil || meta.ID != id || describeMeta(meta) != want {
		return nil, fmt.Errorf("%s: %w", snapshotMetaFile, ErrCorrupt)
	}
	return meta, nil
}

// listAll returns the metadata of all complete snapshots, newest first, and the errors of those
// whose metadata is unreadable, by ID.
func (s *Snapshots) listAll() (metas []*raft.SnapshotMeta, unreadable map[string]error, err error) {
	entries, err := os.ReadDir(filepath.Join(s.dir, snapshotDir))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, nil, fmt.Errorf("listing snapshots: %w", err)
	}
	unreadable = make(map[string]error)
	for _, e := range entries {
		if !e.IsDir() || strings.HasSuffix(e.Name(), tmpSuffix) {
			continue
		}
		if meta, err := s.readMeta(e.Name()); err != nil {
			unreadable[e.Name()] = err
		} else {
			metas = append(metas, meta)
		}
	}
	slices.SortFunc(metas, func(a, b *raft.SnapshotMeta) int {
		return cmp.Or(cmp.Compare(b.Term, a.Term), cmp.Compare(b.Index, a.Index), cmp.Compare(b.ID, a.ID))
	})
	return metas, unreadable, nil
}
