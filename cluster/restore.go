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
	node        raftAccess
	replica     replica
	members     *Members
	keyring     *keyring.Keyring
	clock       *leaderClock
	diskMonitor *diskMonitor
	log         *disk.Log
	fence       *fence
	dir         string // where there is room for a snapshot
	chunkSize   int    // how much of a snapshot one log entry holds
	nodeCtx     context.Context
	logger      *slog.Logger
	restoring   atomic.Bool // this node is running an operator's restore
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
const maxChunksInFlight = 8

// restoreTime is how long a restore may take from its first entry to its last. What waits
// for caches since the old state was answered last counts from then at the latest.
const restoreTimeout = 10 * time.Minute

// pieceEnqueue is how long Raft may take to accept one. Nobody waits for it.
const chunkEnqueueTimeout = 10 * time.Second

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
func (b *Backups) Restore(ctx context.Context, actor Actor, r io.Reader, opts RestoreOptions) (index uint64, err error) {
	if !b.node.isLeader() {
		return 0, classifiedError{ErrNoLeader, fmt.Errorf("restoring snapshot: ask the leader, which is %q", b.node.Leader())}
	}
	if !b.restoring.CompareAndSwap(false, true) {
		return 0, classifiedError{ErrNotCommitted, errors.New("restoring snapshot: another restore is under way: wait for its end")}
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(b.nodeCtx, cancel)()
	snapshot, err := b.stageSnapshot(ctx, r, opts)
	if err == nil {
		defer snapshot.file.Close()
		err = b.checkRestoreSpace(ctx, snapshot.size)
	}
	if err != nil {
		b.restoring.Store(false)
		return 0, classifiedError{ErrNotCommitted, fmt.Errorf("restoring snapshot: %w", err)}
	}
	if index, err = b.runRestore(ctx, actor, snapshot); err != nil {
		return 0, fmt.Errorf("restoring snapshot: %w", err)
	}
	b.logger.Info("state restored from a snapshot", "snapshot", snapshot.index, "index", index)
	return index, nil
}

// logSnapshot is a snapshot on its way into the log.
type stagedSnapshot struct {
	file  *os.File
	size  int64
	sum   [sha256.Size]byte
	index uint64 // its own
}

// readSnapshot reads a snapshot whole, before anything is done with it, and writes it to a
// file as this release has it: every answer made anew, so that others need not. The file
// is nobody's once this process ends.
func (b *Backups) stageSnapshot(ctx context.Context, src io.Reader, opts RestoreOptions) (*stagedSnapshot, error) {
	r := NewSealReader(src)
	st, err := state.ReadSnapshotSharing(r, b.replica.State())
	if err != nil {
		return nil, err
	}
	if current, required := b.replica.State().StorageVersion(), st.StorageVersion(); required.Number > current.Number {
		return nil, fmt.Errorf("the backup has storage version %d, and the cluster has storage version %d: upgrade all nodes, and raise the storage version with authd node storage-version --raise", required.Number, current.Number)
	}
	if st.Settings().VerificationDisabled && !b.replica.State().Settings().VerificationDisabled {
		return nil, errors.New("the backup comes from authd dev, which does not verify domains: restore it into authd dev, or add its domains to this cluster with authd domain import")
	}
	if reason := b.keyring.DecryptionProblem(st); reason != "" {
		if !opts.AllowMissingKeys {
			return nil, errors.New(reason)
		}
		st = st.WithoutSecrets()
	} else if !opts.AllowUnsealed {
		if err := b.verifySeal(st, r); err != nil {
			return nil, err
		}
	}
	if !opts.AllowMissingKeys {
		for id, other := range b.members.pollStatus(ctx, b.members.listOthers()) {
			if reason := keyring.MissingKEKProblem(st, other.KEKVersions, "node "+id); reason != "" {
				return nil, errors.New(reason)
			}
		}
	}
	if reason := b.diskMonitor.spaceProblemFor(0); reason != "" {
		return nil, errors.New(reason)
	}
	file, err := os.CreateTemp(b.dir, "restore-*")
	if err != nil {
		return nil, err
	}
	staged := &stagedSnapshot{file: file, index: st.Index()}
	sum := sha256.New()
	err = errors.Join(os.Remove(file.Name()), st.WriteSnapshot(io.MultiWriter(file, sum)))
	if err == nil {
		staged.size, err = file.Seek(0, io.SeekCurrent)
	}
	if err == nil {
		_, err = file.Seek(0, io.SeekStart)
	}
	if err != nil {
		return nil, errors.Join(err, file.Close())
	}
	sum.Sum(staged.sum[:0])
	return staged, nil
}

// roomToRestore says why a snapshot is not to be put into the log: a node whose disk or
// store it fills is fenced off.
func (b *Backups) checkRestoreSpace(ctx context.Context, size int64) error {
	need := 2 * size // the log, and the snapshot that follows
	if reason := b.diskMonitor.spaceProblemFor(need); reason != "" {
		return errors.New(reason)
	}
	used, err := b.log.UsedBytes()
	if err != nil {
		return err
	}
	if used+size > disk.MaxLogSize-disk.MaxLogSize/8 {
		return fmt.Errorf("the log holds %s, at most %s, and the snapshot has %s: try again when a snapshot has been made",
			formatBytes(uint64(used)), formatBytes(disk.MaxLogSize), formatBytes(uint64(size)))
	}
	for id, r := range b.members.pollStatus(ctx, b.members.listOthers()) {
		if r.DiskLow || r.DiskAvailable > 0 && r.DiskAvailable < uint64(need) {
			return fmt.Errorf("node %s has %s on its disk beside its reserve, and a restore takes %s: free space there",
				id, formatBytes(r.DiskAvailable), formatBytes(uint64(need)))
		}
	}
	return nil
}

// restore replaces the state by a snapshot. If anything goes wrong before the last entry is sent,
// the restore is dropped, and nothing has changed.
func (b *Backups) runRestore(ctx context.Context, actor Actor, staged *stagedSnapshot) (index uint64, err error) {
	term := b.node.raft().CurrentTerm()
	index, endSent, err := b.sendSnapshot(ctx, actor, staged)
	if err = classifyRestoreError(err, endSent); err == nil || errors.Is(err, ErrOutcomeUnknown) {
		b.restoring.Store(false)
		return index, err
	}
	go func() {
		defer b.restoring.Store(false)
		b.proposeAbort(term)
	}()
	return 0, err
}

// unproposed says what an error means for the restore as a whole.
func classifyRestoreError(err error, endSent bool) error {
	var rejected stepRejectedError
	switch {
	case err == nil:
		return nil
	case errors.As(err, &rejected):
		return classifiedError{ErrNotCommitted, err}
	}
	classified := classifyRaftError(err)
	if !endSent && errors.Is(classified, ErrOutcomeUnknown) {
		return classifiedError{ErrNotCommitted, err}
	}
	return classified
}

// sendSnapshot sends all of a snapshot, each step once the one before it is taken or, of pieces,
// some of them. sent: the end may be in the log.
func (b *Backups) sendSnapshot(ctx context.Context, actor Actor, staged *stagedSnapshot) (index uint64, endSent bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, restoreTimeout)
	defer cancel()
	deadline := b.clock.proposalTime() + int64(restoreTimeout/time.Second)
	first, err := b.waitForStep(ctx, b.node.raft().Apply(encodeBeginStep(staged.size, deadline, staged.sum), enqueueTimeout))
	if err != nil {
		return 0, false, err
	}
	if err := b.sendChunks(ctx, first.index, staged); err != nil {
		return 0, false, err
	}
	commands, err := state.EncodeBatch([]state.Entry{{
		At: b.clock.proposalTime(), Actor: actor.ID, Source: actor.Source, Reason: actor.Reason,
		Command: state.RecordClusterEvent{Event: "cluster.restored"},
	}})
	if err != nil {
		return 0, false, err
	}
	last, err := b.waitForStep(ctx, b.node.raft().Apply(encodeEndStep(first.index, commands), enqueueTimeout))
	return last.index, true, err
}

// sendPieces sends the snapshot, and waits until this node has read it. The other nodes read it at the
// same time, so the last entry will take little time. If the file was damaged in the meantime, the
// nodes notice: they compare the pieces with the checksum in the first entry.
func (b *Backups) sendChunks(ctx context.Context, id uint64, staged *stagedSnapshot) error {
	var inFlight []raft.ApplyFuture
	var lastResult restoreStepResult // to the last
	drainTo := func(limit int) (err error) {
		for ; len(inFlight) > limit && err == nil; inFlight = inFlight[1:] {
			lastResult, err = b.waitForStep(ctx, inFlight[0])
		}
		return err
	}
	for offset := int64(0); offset < staged.size; {
		data := encodeChunkHeader(id, offset, b.chunkSize)
		chunk := data[len(data) : len(data)+int(min(int64(b.chunkSize), staged.size-offset))]
		if _, err := io.ReadFull(staged.file, chunk); err != nil {
			return fmt.Errorf("reading the snapshot again: %w", err)
		}
		offset += int64(len(chunk))
		if err := drainTo(maxChunksInFlight - 1); err != nil {
			return err
		}
		inFlight = append(inFlight, b.node.raft().Apply(data[:len(data)+len(chunk)], chunkEnqueueTimeout))
	}
	if err := drainTo(0); err != nil {
		return err
	}
	select {
	case <-lastResult.pending.loaded:
		return lastResult.pending.err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// notTaken is a step that every node refused.
type stepRejectedError string

func (e stepRejectedError) Error() string { return "not taken: " + string(e) }

// awaitStep waits for one entry of a restore.
func (b *Backups) waitForStep(ctx context.Context, f raft.ApplyFuture) (s restoreStepResult, err error) {
	if err := b.node.waitFuture(ctx, f); err != nil {
		return s, err
	}
	s, ok := f.Response().(restoreStepResult)
	switch {
	case !ok:
		return s, fmt.Errorf("entry %d came back as %T", f.Index(), f.Response())
	case s.rejection != "":
		return s, stepRejectedError(s.rejection)
	}
	return s, nil
}

// giveUp drops a restore that this leader began, so that nodes make snapshots again. If this
// node no longer leads, the next leader's first entry does the same.
func (b *Backups) proposeAbort(term uint64) {
	for b.node.raft().State() == raft.Leader && b.node.raft().CurrentTerm() == term && b.fence.err() == nil {
		if b.node.waitFuture(b.nodeCtx, b.node.raft().Apply(encodeAbortStep(), enqueueTimeout)) == nil {
			return
		}
		select {
		case <-time.After(proposeRetryDelay):
		case <-b.nodeCtx.Done():
			return
		}
	}
}
