package cluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"authd/cluster/disk"
)

// divergedMarkerFile is the name of a marker file in the data directory. It means that this node's
// state differs from that of the others. The next process discards the data and receives the state
// from the leader.
const divergedMarkerFile = "diverged"

// fenceSelfAsDiverged takes this node out of the cluster because its state has diverged. It marks
// the data directory, transfers leadership to a voter in the majority, and fences the node.
func (c *consistencyChecker) fenceSelfAsDiverged(r ConsistencyReport) {
	n := c.node
	cause := fmt.Errorf("consistency check at index %d: this node's state differs from the majority's (%s)", r.Index, r)
	if err := markDiverged(n.config.DataDir, cause.Error()); err != nil {
		n.logger.Error("marking this node's state as diverged", "error", err)
	}
	if n.isLeader() {
		for _, m := range n.Members.list() {
			if !m.Voter || !r.nodeResult(m.ID).MatchesMajority {
				continue
			}
			ctx, cancel := context.WithTimeout(n.ctx, leadershipTransferTimeout)
			err := n.Members.transferOwnLeadership(ctx, m.ID)
			cancel()
			if err == nil {
				break
			}
			n.logger.Warn("transferring leadership to a node with the majority's state", "peer", m.ID, "error", err)
		}
	}
	n.fence.trip(cause)
}

// markDiverged writes reason to the divergedMarkerFile in dir.
func markDiverged(dir, reason string) error {
	f, err := os.OpenFile(filepath.Join(dir, divergedMarkerFile), os.O_CREATE|os.O_WRONLY|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	_, err = f.WriteString(reason + "\n")
	return errors.Join(err, f.Sync(), f.Close())
}

// discardIfDiverged sets the snapshots aside and deletes the log if the data directory is marked as
// diverged. The node then abstains from elections and answers no DNS queries until it has caught
// up. The marker is removed last, so a crash only repeats the work.
func (b *bootStateBuilder) discardIfDiverged() error {
	path := filepath.Join(b.dir, divergedMarkerFile)
	reason, err := os.ReadFile(path)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("reading %s: %w", path, err)
	}
	b.logger.Error("local state has diverged; discarding it and fetching it from the other nodes", "reason", strings.TrimSpace(string(reason)))
	if err := b.disk.Applied.Update(func(v *disk.Position) {
		v.CatchUpIndex, v.InstalledSnapshotIndex = max(v.CatchUpIndex, v.AppliedIndex, b.lastIndex), 0
	}); err != nil {
		return err
	}
	if err := b.disk.Snapshots.QuarantineAll(); err != nil {
		return err
	}
	if b.lastIndex > 0 {
		if err := b.disk.Log.DeleteRange(b.firstIndex, b.lastIndex); err != nil {
			return err
		}
	}
	if err := b.readLogBounds(); err != nil {
		return err
	}
	return os.Remove(path)
}
