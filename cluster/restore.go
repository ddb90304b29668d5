package cluster

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"authd/cluster/disk"
	"authd/cluster/keyring"
	"authd/cluster/state"
)

// Backups saves the cluster's whole state and restores it from a backup. It is safe for concurrent
// use.
type Backups struct {
	node      *Node
	restoring atomic.Bool // set while this node runs a restore
}

// A contextWriter is a writer that fails once its context is done.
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

// maxRestoreChunksInFlight limits the snapshot chunks that are in flight during a restore. Other
// writes wait behind them, so they may add up to about as many bytes as ordinary entries in flight.
const maxRestoreChunksInFlight = 8

// restoreTimeout limits the time from the first log entry of a restore to its last. Waits for
// cached answers of the old state to expire are counted from that deadline at the latest.
const restoreTimeout = 10 * time.Minute

// chunkEnqueueTimeout is how long Raft may take to accept a snapshot chunk. It is generous because
// no interactive write waits for the chunk.
const chunkEnqueueTimeout = 10 * time.Second

// RestoreOptions relaxes the checks that [Backups.Restore] applies to a backup.
type RestoreOptions struct {
	// AllowMissingKeys accepts a backup whose private keys some node cannot decrypt. If the leader
	// cannot, the keys count as lost, and are replaced. Otherwise the other nodes sign again once
	// it has re-encrypted all keys.
	AllowMissingKeys bool
	// AllowUnsealed skips the check of the backup's seal, and so accepts a backup that an attacker
	// without the KEK may have written.
	AllowUnsealed bool
}

// Restore replaces the cluster's state with the backup read from r, and returns the log index of
// the change. All changes since the backup are lost, but SOA serials never decrease. Only the
// leader can restore. On another node, the error names the leader.
//
// Even if the outcome is unknown, either all nodes will have the restored state or none will.
func (b *Backups) Restore(
	ctx context.Context, actor Actor, r io.Reader, opts RestoreOptions,
) (index uint64, err error) {
	if !b.node.isLeader() {
		return 0, classifiedError{ErrNoLeader, fmt.Errorf(
			"restoring snapshot: this node is not the leader; send the request to %q", b.node.Leader())}
	}
	if !b.restoring.CompareAndSwap(false, true) {
		return 0, classifiedError{ErrNotCommitted, errors.New(
			"restoring snapshot: another restore is in progress: wait for it to finish")}
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(b.node.ctx, cancel)()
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
	b.node.logger.Info("state restored from a snapshot", "snapshot", snapshot.index, "index", index)
	return index, nil
}

// A stagedSnapshot is a validated backup in a temporary file, ready to be sent through the log.
type stagedSnapshot struct {
	file  *os.File
	size  int64
	sum   [sha256.Size]byte
	index uint64 // the index recorded in the backup
}

// stageSnapshot reads and validates a whole backup, and writes it to a temporary file in this
// release's format. All DNS answers are rebuilt here, so that the other nodes need not rebuild
// them. The file is unlinked, so it disappears when the process exits.
func (b *Backups) stageSnapshot(ctx context.Context, src io.Reader, opts RestoreOptions) (*stagedSnapshot, error) {
	r := NewSealStrippingReader(src)
	st, err := state.ReadSnapshotSharingMemory(r, b.node.State())
	if err != nil {
		return nil, err
	}
	current := b.node.State().StorageVersion()
	required := st.StorageVersion()
	if required.Number > current.Number {
		return nil, fmt.Errorf("the backup has storage version %d, but the cluster has version %d; "+
			"upgrade all nodes, and wait a day for the version to rise, or restore it into a new cluster",
			required.Number, current.Number)
	}
	if st.Settings().VerificationDisabled && !b.node.State().Settings().VerificationDisabled {
		return nil, errors.New("the backup comes from authd dev, which does not verify domains: " +
			"restore it into authd dev, or add its domains to this cluster with authd domain import")
	}
	if wall, measured := b.node.clock.readings(); isFarAhead(st, wall) && isFarAhead(st, measured) {
		return nil, fmt.Errorf("the backup's time, %s, is more than a day ahead, and cluster time never moves back; "+
			"correct this machine's clock, or restore an earlier backup",
			time.Unix(st.Time(), 0).UTC().Format(time.RFC3339))
	}
	if err := b.node.Keyring.CheckCanDecrypt(st); err != nil {
		if !opts.AllowMissingKeys {
			return nil, err
		}
		st = st.WithoutSecrets().WithoutPrivateKeys()
	} else if !opts.AllowUnsealed {
		if err := r.VerifySeal(b.node.Keyring, st, b.node.State().Nodes().CA()); err != nil {
			return nil, err
		}
	}
	if !opts.AllowMissingKeys {
		for id, other := range b.node.Members.pollStatus(ctx, b.node.Members.listOthers()) {
			if err := keyring.CheckKEKVersions(st, other.KEKVersions, "node "+id); err != nil {
				return nil, err
			}
		}
	}
	if err := b.node.diskMonitor.checkSpace(0); err != nil {
		return nil, err
	}
	file, err := os.CreateTemp(b.node.config.DataDir, "restore-*")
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

// checkRestoreSpace returns an error if a snapshot of size bytes could fill the log store or any
// node's disk, which would fence that node.
func (b *Backups) checkRestoreSpace(ctx context.Context, size int64) error {
	need := 2 * size // once in the log, and once in the snapshot that follows
	if err := b.node.diskMonitor.checkSpace(need); err != nil {
		return err
	}
	used, err := b.node.disk.Log.UsedBytes()
	if err != nil {
		return err
	}
	if used+size > disk.MaxLogSize-disk.MaxLogSize/8 {
		return fmt.Errorf("the Raft log uses %s of at most %s, which leaves no space for a backup of %s; "+
			"try again after the next snapshot has compacted the log",
			formatBytes(uint64(used)), formatBytes(disk.MaxLogSize), formatBytes(uint64(size)))
	}
	for id, r := range b.node.Members.pollStatus(ctx, b.node.Members.listOthers()) {
		if r.DiskLow || r.DiskBytesAboveReserve > 0 && r.DiskBytesAboveReserve < uint64(need) {
			return fmt.Errorf("node %s has only %s of disk space above its minimum, but the restore needs %s; "+
				"free up space on that node",
				id, formatBytes(r.DiskBytesAboveReserve), formatBytes(uint64(need)))
		}
	}
	return nil
}

// runRestore sends staged through the log. If it fails before the last entry is sent, the restore
// is aborted and the state is unchanged.
func (b *Backups) runRestore(ctx context.Context, actor Actor, staged *stagedSnapshot) (index uint64, err error) {
	term := b.node.raft().CurrentTerm()
	index, endSent, err := b.sendSnapshot(ctx, actor, staged)
	if err = classifyRestoreError(err, endSent); err == nil || errors.Is(err, ErrOutcomeUnknown) {
		b.restoring.Store(false)
		return index, err
	}
	go func() {
		defer b.restoring.Store(false)
		b.proposeRestoreAbort(term)
	}()
	return 0, err
}

// classifyRestoreError converts the error of one step to the outcome of the whole restore. Unless
// the last entry was sent, the restore is certainly not committed.
func classifyRestoreError(err error, endSent bool) error {
	var rejected restoreStepRejectedError
	switch {
	case err == nil:
		return nil
	case errors.As(err, &rejected):
		return classifiedError{ErrNotCommitted, err}
	case !endSent && errors.Is(err, raft.ErrLeadershipLost):
		return classifiedError{ErrNoLeader, err}
	}
	classified := classifyRaftError(err)
	if !endSent && errors.Is(classified, ErrOutcomeUnknown) {
		return classifiedError{ErrNotCommitted, err}
	}
	return classified
}

// sendSnapshot proposes the entries of a restore: the first entry, the chunks, and the last entry.
// It waits for each phase to be applied before it starts the next. endSent reports whether the last
// entry may be in the log.
func (b *Backups) sendSnapshot(
	ctx context.Context, actor Actor, staged *stagedSnapshot,
) (index uint64, endSent bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, restoreTimeout)
	defer cancel()
	deadline := b.node.clock.proposalTime() + int64(restoreTimeout/time.Second)
	first, err := b.waitForRestoreStep(ctx,
		b.node.raft().Apply(encodeRestoreBegin(staged.size, deadline, staged.sum), raftEnqueueTimeout))
	if err != nil {
		return 0, false, err
	}
	if err := b.sendChunks(ctx, first.index, staged); err != nil {
		return 0, false, err
	}
	// A thief could otherwise draw out the upload, and roll back the cluster after the revocation.
	if _, ok := b.node.State().Accounts().Token(actor.ID); !ok && actor.Kind == state.ActorToken {
		return 0, false, restoreStepRejectedError("token " + actor.ID + " was revoked during the restore")
	}
	commands, err := state.EncodeBatch([]state.Entry{{
		At: b.node.clock.proposalTime(), Actor: actor.ID, Source: actor.ClientAddress, Reason: actor.Reason,
		Command: state.RecordClusterEvent{Action: state.ClusterRestored},
	}})
	if err != nil {
		return 0, false, err
	}
	last, err := b.waitForRestoreStep(ctx,
		b.node.raft().Apply(encodeRestoreEnd(first.index, commands), raftEnqueueTimeout))
	return last.index, true, err
}

// sendChunks proposes the snapshot in chunks, and waits until this node has loaded it. The other
// nodes load it at the same time, so the last entry applies quickly. If the file has been damaged
// since it was staged, the nodes notice when they compare the chunks with the checksum in the first
// entry.
func (b *Backups) sendChunks(ctx context.Context, id uint64, staged *stagedSnapshot) error {
	var inFlight []raft.ApplyFuture
	var lastResult restoreStepResult
	drainTo := func(limit int) (err error) {
		for ; len(inFlight) > limit && err == nil; inFlight = inFlight[1:] {
			lastResult, err = b.waitForRestoreStep(ctx, inFlight[0])
		}
		return err
	}
	for offset := int64(0); offset < staged.size; {
		data := encodeRestoreChunkHeader(id, offset, b.node.tuning.restoreChunkSize)
		chunk := data[len(data) : len(data)+int(min(int64(b.node.tuning.restoreChunkSize), staged.size-offset))]
		if _, err := io.ReadFull(staged.file, chunk); err != nil {
			return fmt.Errorf("reading the snapshot again: %w", err)
		}
		offset += int64(len(chunk))
		if err := drainTo(maxRestoreChunksInFlight - 1); err != nil {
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

// A restoreStepRejectedError is the reason why all nodes rejected an entry of a restore.
type restoreStepRejectedError string

func (e restoreStepRejectedError) Error() string { return "rejected: " + string(e) }

// waitForRestoreStep waits until one entry of a restore has been applied, and returns its result.
func (b *Backups) waitForRestoreStep(ctx context.Context, f raft.ApplyFuture) (s restoreStepResult, err error) {
	if err := b.node.waitFuture(ctx, f); err != nil {
		return s, err
	}
	s, ok := f.Response().(restoreStepResult)
	switch {
	case !ok:
		return s, fmt.Errorf("entry %d returned unexpected type %T", f.Index(), f.Response())
	case s.rejection != nil:
		return s, restoreStepRejectedError(s.rejection.Error())
	}
	return s, nil
}

// proposeRestoreAbort aborts the restore that this leader began in term, so that the nodes can take
// snapshots again. If this node is no longer the leader, the next leader's first entry has the same
// effect.
func (b *Backups) proposeRestoreAbort(term uint64) {
	for b.node.raft().State() == raft.Leader && b.node.raft().CurrentTerm() == term && b.node.fence.err() == nil {
		if b.node.waitFuture(b.node.ctx, b.node.raft().Apply(encodeRestoreAbort(), raftEnqueueTimeout)) == nil {
			return
		}
		select {
		case <-time.After(proposeRetryDelay):
		case <-b.node.ctx.Done():
			return
		}
	}
}
