package cluster

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"authd/cluster/disk"
)

// This file implements the rule that a node never destroys data by itself.
//
// A node that finds that its data is not the cluster's may hold the only good copy. It fences
// itself, also across restarts, and keeps answering DNS queries. An operator then decides. If the
// node is to rejoin, its next process moves the old data aside and starts like a new member.

const (
	// divergedMarkerFile exists in the data directory of a diverged node. It holds the ID of the
	// conflicting peer, which may be empty, and the reason, on one line each.
	divergedMarkerFile = "diverged"
	// rejoinMarkerFile makes the next process set the data aside. It holds the name of the
	// directory to use, so that an interrupted move continues there.
	rejoinMarkerFile = "rejoin"
	// rejoiningMarkerFile exists from then until the node has caught up. The node is a new member
	// for that long, even if it restarts with part of the log.
	rejoiningMarkerFile = "rejoining"
)

// A divergedError is the reason why a node's data cannot be trusted to be the cluster's.
type divergedError struct {
	reason string
	// conflictingPeer is the node whose history contradicts this node's, if that is the reason.
	conflictingPeer string
}

func (e *divergedError) Error() string { return e.reason }

// divergence returns why this node is fenced as diverged, or nil if it is not.
func (n *Node) divergence() *divergedError {
	cause, _ := errors.AsType[*divergedError](n.fence.err())
	return cause
}

// markDiverged makes later processes of this node start fenced.
func (n *Node) markDiverged(cause *divergedError) {
	if n.fence.err() != nil {
		return // the first cause counts, and the node may no longer own the directory
	}
	if err := disk.WriteCheckedFile(filepath.Join(n.config.DataDir, divergedMarkerFile), cause.conflictingPeer+"\n"+cause.reason+"\n"); err != nil {
		n.logger.Error("marking this node's data as diverged", "error", err)
	}
}

// fenceAsDiverged takes this node out of the cluster until an operator decides about its data.
func (n *Node) fenceAsDiverged(cause *divergedError) {
	n.markDiverged(cause)
	n.fence.trip(cause)
}

// handleDiskFailure fences the node after its stores have reported cause.
func (n *Node) handleDiskFailure(cause error) {
	if errors.Is(cause, disk.ErrApplied) {
		n.fenceAsDiverged(&divergedError{reason: "the leader's log contradicts entries that this node has applied"})
		return
	}
	n.fence.trip(cause)
}

// readDivergedMarker returns the cause that an earlier process recorded in dir, or nil.
func readDivergedMarker(dir string) *divergedError {
	text, err := disk.ReadCheckedFile(filepath.Join(dir, divergedMarkerFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return &divergedError{reason: fmt.Sprintf("its data is marked as diverged, but the reason is unreadable (%v)", err)}
	}
	peerID, reason, _ := strings.Cut(text, "\n")
	return &divergedError{reason: strings.TrimSpace(reason), conflictingPeer: peerID}
}

// waitAppliedUnlessDiverged is like [Node.WaitApplied], but fails on a diverged node, whose indexes
// do not refer to the cluster's entries. Other nodes then report it as one that may still serve or
// deliver a revoked key.
func (n *Node) waitAppliedUnlessDiverged(ctx context.Context, index uint64) error {
	if n.divergence() != nil {
		return errors.New("its data has diverged")
	}
	return n.WaitApplied(ctx, index)
}

// fenceSelfAsDiverged takes this node out of the cluster because its checksum differs. A leader
// first transfers leadership to a voter in the majority.
func (c *consistencyChecker) fenceSelfAsDiverged(r ConsistencyReport) {
	n := c.node
	cause := &divergedError{reason: fmt.Sprintf("consistency check at index %d: this node's state differs from the majority's (%s)", r.Index, r)}
	n.markDiverged(cause)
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

// RequestRejoin makes the next process of the node with the data directory dir move its data aside
// and fetch the cluster's. It returns the directory that will hold the old data. The node may be
// running.
func RequestRejoin(dir string, now time.Time) (setAsidePath string, err error) {
	if path, ok := pendingRejoinPath(dir, now); ok {
		return path, nil
	}
	path := disk.NewSetAsidePath(dir, now)
	if err := disk.WriteCheckedFile(filepath.Join(dir, rejoinMarkerFile), filepath.Base(path)+"\n"); err != nil {
		return "", fmt.Errorf("requesting a rejoin: %w", err)
	}
	return path, nil
}

// pendingRejoinPath returns where the data in dir is to be moved, and reports whether a rejoin has
// been requested.
func pendingRejoinPath(dir string, now time.Time) (string, bool) {
	name, err := disk.ReadCheckedFile(filepath.Join(dir, rejoinMarkerFile))
	if errors.Is(err, disk.ErrCorrupt) {
		return disk.NewSetAsidePath(dir, now), true
	}
	return filepath.Join(dir, disk.SetAsideDir, strings.TrimSpace(name)), err == nil
}

// setDataAside moves everything that determines this node's view of the cluster from dir to path.
func setDataAside(dir, path string) error {
	if err := disk.MoveStore(dir, path, divergedMarkerFile, supersededMarkerFile, knownPeersFile); err != nil {
		return fmt.Errorf("moving the data to %s: %w", path, err)
	}
	return nil
}

// isRejoinRequested reports whether the data in dir has yet to be set aside after [RequestRejoin].
func isRejoinRequested(dir string) bool {
	_, ok := pendingRejoinPath(dir, time.Time{})
	return ok
}

// CancelRejoin withdraws a request to rejoin, and lets a node that is waiting for the cluster's data
// start without it.
func CancelRejoin(dir string) error {
	return errors.Join(removeIfExists(filepath.Join(dir, rejoinMarkerFile)), removeIfExists(filepath.Join(dir, rejoiningMarkerFile)))
}

func removeIfExists(path string) error {
	if err := os.Remove(path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// awaitsCurrentMembership reports whether this node is rejoining, and may so far have received only
// an old configuration that lacks the leader. Like a node without any configuration, it then accepts
// every peer with a valid certificate.
func (n *Node) awaitsCurrentMembership() bool {
	return n.isRejoining && !n.knowsCatchUpIndex.Load() && n.fence.err() == nil
}

// finishRejoin removes the rejoiningMarkerFile once this node has applied index.
func (n *Node) finishRejoin(index uint64) {
	if n.WaitApplied(n.ctx, index) != nil {
		return
	}
	if err := errors.Join(n.disk.Applied.Sync(index), removeIfExists(filepath.Join(n.config.DataDir, rejoiningMarkerFile))); err != nil {
		n.logger.Warn("recording that this node has rejoined", "error", err)
	}
}

// carryOutRejoin sets this node's data aside if that has been requested, and sets n.isRejoining.
func (n *Node) carryOutRejoin() error {
	dir := n.config.DataDir
	rejoining := filepath.Join(dir, rejoiningMarkerFile)
	if path, ok := pendingRejoinPath(dir, n.config.Now()); ok {
		n.logger.Warn("moving this node's data aside, and fetching the cluster's", "to", path)
		if err := setDataAside(dir, path); err != nil {
			return err
		}
		if err := os.Rename(filepath.Join(dir, rejoinMarkerFile), rejoining); err != nil {
			return err
		}
	}
	if _, err := os.Stat(rejoining); err == nil {
		n.isRejoining = true
		n.config.BootstrapMembers = nil
	}
	return nil
}
