package cluster

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"authd/cluster/disk"
	"authd/cluster/keyring"
	"authd/cluster/state"
)

// Backups saves all data of the cluster, and replaces them by what was saved. Safe for concurrent use.
type Backups struct {
	leadership leadership
	data       replica
	members    *Members
	material   *keyring.Keyring
	clock      *timekeeper
	space      *space
	log        *disk.Log
	fence      *fence
	dir        string // where there is room for a snapshot
	piece      int    // how much of a snapshot one log entry holds
	life       context.Context
	logger     *slog.Logger
	restoring  atomic.Bool // this node is running an operator's restore
}

// contextWriter ends a long write when nobody wants it any more.
type contextWriter struct {
	ctx context.Context
	w   io.Writer
}

func (c contextWriter) Write(b []byte) (int, error) {
	if err := c.ctx.Err(); err != nil {
		return 0, err
	}
	return c.w.Write(b)
}

// pieceFlight is how many pieces of a snapshot are under way at once: as much as other
// writes have. Longer would be what those wait behind.
const pieceFlight = 8

// restoreTime is how long a restore may take from its first entry to its last. What waits
// for caches since the old state was answered last counts from then at the latest.
const restoreTime = 10 * time.Minute

// pieceEnqueue is how long Raft may take to accept one. Nobody waits for it.
const pieceEnqueue = 10 * time.Second

// Accept says which backups are restored.
type RestoreOptions struct {
	// WithoutKeys: also one whose private keys a node cannot open. Then DNS works, and signing does not. If only other nodes cannot,
	// they sign again once the leader has encrypted all keys anew.
	AllowMissingKeys bool
	// Unsealed: also one that somebody without the key-encryption key may have written.
	AllowUnsealed bool
}

// Restore replaces the cluster's state by a snapshot, and returns the log index of the
// change. All changes since the backup are lost. Serial numbers never decrease. Only the leader
// can restore; another node's error names the leader.
//
// If the outcome is unknown, either all nodes will have the restored state, or none.
func (b *Backups) Restore(ctx context.Context, who Actor, r io.Reader, accept RestoreOptions) (index uint64, err error) {
	if !b.leadership.leads() {
		return 0, kindError{ErrNoLeader, fmt.Errorf("restoring snapshot: ask the leader, which is %q", b.leadership.Leader())}
	}
	if !b.restoring.CompareAndSwap(false, true) {
		return 0, kindError{ErrNotCommitted, errors.New("restoring snapshot: another restore is under way: wait for its end")}
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(b.life, cancel)()
	snapshot, err := b.readSnapshot(ctx, r, accept)
	if err == nil {
		defer snapshot.file.Close()
		err = b.roomToRestore(ctx, snapshot.size)
	}
	if err != nil {
		b.restoring.Store(false)
		return 0, kindError{ErrNotCommitted, fmt.Errorf("restoring snapshot: %w", err)}
	}
	if index, err = b.restore(ctx, who, snapshot); err != nil {
		return 0, fmt.Errorf("restoring snapshot: %w", err)
	}
	b.logger.Info("state restored from a snapshot", "snapshot", snapshot.index, "index", index)
	return index, nil
}

// logSnapshot is a snapshot on its way into the log.
type logSnapshot struct {
	file  *os.File
	size  int64
	sum   [sha256.Size]byte
	index uint64 // its own
}

// readSnapshot reads a snapshot whole, before anything is done with it, and writes it to a
// file as this release has it: every answer made anew, so that others need not. The file
// is nobody's once this process ends.
func (b *Backups) readSnapshot(ctx context.Context, from io.Reader, accept RestoreOptions) (*logSnapshot, error) {
	r := NewSealReader(from)
	m, err := state.ReadSnapshotSharing(r, b.data.State())
	if err != nil {
		return nil, err
	}
	if has, needs := b.data.State().StorageVersion(), m.StorageVersion(); needs.Number > has.Number {
		return nil, fmt.Errorf("the backup has storage version %d, and the cluster has storage version %d: upgrade all nodes, and raise the storage version with authd node storage-version --raise", needs.Number, has.Number)
	}
	if m.Settings().VerificationDisabled && !b.data.State().Settings().VerificationDisabled {
		return nil, errors.New("the backup comes from authd dev, which does not verify domains: restore it into authd dev, or add its domains to this cluster with authd domain import")
	}
	if why := b.material.DecryptionProblem(m); why != "" {
		if !accept.AllowMissingKeys {
			return nil, errors.New(why)
		}
		m = m.WithoutSecrets()
	} else if !accept.AllowUnsealed {
		if err := b.checkSeal(m, r); err != nil {
			return nil, err
		}
	}
	if !accept.AllowMissingKeys {
		for id, other := range b.members.ask(ctx, b.members.others()) {
			if why := keyring.MissingKEKProblem(m, other.KEKVersions, "node "+id); why != "" {
				return nil, errors.New(why)
			}
		}
	}
	if why := b.space.roomFor(0); why != "" {
		return nil, errors.New(why)
	}
	file, err := os.CreateTemp(b.dir, "restore-*")
	if err != nil {
		return nil, err
	}
	i := &logSnapshot{file: file, index: m.Index()}
	sum := sha256.New()
	err = errors.Join(os.Remove(file.Name()), m.WriteSnapshot(io.MultiWriter(file, sum)))
	if err == nil {
		i.size, err = file.Seek(0, io.SeekCurrent)
	}
	if err == nil {
		_, err = file.Seek(0, io.SeekStart)
	}
	if err != nil {
		return nil, errors.Join(err, file.Close())
	}
	sum.Sum(i.sum[:0])
	return i, nil
}

// roomToRestore says why a snapshot is not to be put into the log: a node whose disk or
// store it fills is fenced off.
func (b *Backups) roomToRestore(ctx context.Context, size int64) error {
	need := 2 * size // the log, and the snapshot that follows
	if why := b.space.roomFor(need); why != "" {
		return errors.New(why)
	}
	used, err := b.log.UsedBytes()
	if err != nil {
		return err
	}
	if used+size > disk.MaxLogSize-disk.MaxLogSize/8 {
		return fmt.Errorf("the log holds %s, at most %s, and the snapshot has %s: try again when a snapshot has been made",
			byteSize(uint64(used)), byteSize(disk.MaxLogSize), byteSize(uint64(size)))
	}
	for id, r := range b.members.ask(ctx, b.members.others()) {
		if r.DiskLow || r.DiskAvailable > 0 && r.DiskAvailable < uint64(need) {
			return fmt.Errorf("node %s has %s on its disk beside its reserve, and a restore takes %s: free space there",
				id, byteSize(r.DiskAvailable), byteSize(uint64(need)))
		}
	}
	return nil
}

// restore replaces the state by a snapshot. If anything goes wrong before the last entry is sent,
// the restore is dropped, and nothing has changed.
func (b *Backups) restore(ctx context.Context, who Actor, i *logSnapshot) (index uint64, err error) {
	term := b.leadership.raft().CurrentTerm()
	index, sent, err := b.sendSnapshot(ctx, who, i)
	if err = unproposed(err, sent); err == nil || errors.Is(err, ErrOutcomeUnknown) {
		b.restoring.Store(false)
		return index, err
	}
	go func() {
		defer b.restoring.Store(false)
		b.giveUp(term)
	}()
	return 0, err
}

// unproposed says what an error means for the restore as a whole.
func unproposed(err error, sent bool) error {
	var no notTaken
	switch {
	case err == nil:
		return nil
	case errors.As(err, &no):
		return kindError{ErrNotCommitted, err}
	}
	kind := writeError(err)
	if !sent && errors.Is(kind, ErrOutcomeUnknown) {
		return kindError{ErrNotCommitted, err}
	}
	return kind
}

// sendSnapshot sends all of a snapshot, each step once the one before it is taken or, of pieces,
// some of them. sent: the end may be in the log.
func (b *Backups) sendSnapshot(ctx context.Context, who Actor, i *logSnapshot) (index uint64, sent bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, restoreTime)
	defer cancel()
	until := b.clock.stamp() + int64(restoreTime/time.Second)
	begun, err := b.awaitStep(ctx, b.leadership.raft().Apply(encodeBegin(i.size, until, i.sum), enqueueTime))
	if err != nil {
		return 0, false, err
	}
	if err := b.sendPieces(ctx, begun.index, i); err != nil {
		return 0, false, err
	}
	after, err := state.EncodeBatch([]state.Entry{{
		At: b.clock.stamp(), Actor: who.ID, Source: who.Source, Reason: who.Reason,
		Command: state.RecordClusterEvent{Event: "cluster.restored"},
	}})
	if err != nil {
		return 0, false, err
	}
	ended, err := b.awaitStep(ctx, b.leadership.raft().Apply(encodeEnd(begun.index, after), enqueueTime))
	return ended.index, true, err
}

// sendPieces sends the snapshot, and waits until this node has read it. The other nodes read it at the
// same time, so the last entry will take little time. If the file was damaged in the meantime, the
// nodes notice: they compare the pieces with the checksum in the first entry.
func (b *Backups) sendPieces(ctx context.Context, id uint64, i *logSnapshot) error {
	var under []raft.ApplyFuture
	var taken stepAnswer // to the last
	land := func(most int) (err error) {
		for ; len(under) > most && err == nil; under = under[1:] {
			taken, err = b.awaitStep(ctx, under[0])
		}
		return err
	}
	for offset := int64(0); offset < i.size; {
		data := encodePiece(id, offset, b.piece)
		piece := data[len(data) : len(data)+int(min(int64(b.piece), i.size-offset))]
		if _, err := io.ReadFull(i.file, piece); err != nil {
			return fmt.Errorf("reading the snapshot again: %w", err)
		}
		offset += int64(len(piece))
		if err := land(pieceFlight - 1); err != nil {
			return err
		}
		under = append(under, b.leadership.raft().Apply(data[:len(data)+len(piece)], pieceEnqueue))
	}
	if err := land(0); err != nil {
		return err
	}
	select {
	case <-taken.open.loaded:
		return taken.open.err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// notTaken is a step that every node refused.
type notTaken string

func (why notTaken) Error() string { return "not taken: " + string(why) }

// awaitStep waits for one entry of a restore.
func (b *Backups) awaitStep(ctx context.Context, f raft.ApplyFuture) (s stepAnswer, err error) {
	if err := b.leadership.await(ctx, f); err != nil {
		return s, err
	}
	s, ok := f.Response().(stepAnswer)
	switch {
	case !ok:
		return s, fmt.Errorf("entry %d came back as %T", f.Index(), f.Response())
	case s.refused != "":
		return s, notTaken(s.refused)
	}
	return s, nil
}

// giveUp drops a restore that this leader began, so that nodes make snapshots again. If this
// node no longer leads, the next leader's first entry does the same.
func (b *Backups) giveUp(term uint64) {
	for b.leadership.raft().State() == raft.Leader && b.leadership.raft().CurrentTerm() == term && b.fence.err() == nil {
		if b.leadership.await(b.life, b.leadership.raft().Apply(encodeGivenUp(), enqueueTime)) == nil {
			return
		}
		select {
		case <-time.After(retryPause):
		case <-b.life.Done():
			return
		}
	}
}
