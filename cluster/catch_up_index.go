package cluster

import (
	"context"
	"math"
	"time"

	"authd/cluster/disk"
)

// NeverReachedIndex is a log index that no node ever reaches. A node answers DNS queries only once
// it has applied the index from [Node.QueryCatchUpIndex], so that method returns this value for a
// node that must not answer at all.
const NeverReachedIndex = math.MaxUint64

// QueryCatchUpIndex polls the other members for at most a second, and returns the index that this
// node must apply before it opens its DNS listeners. A joining node first waits until it learns its
// membership. The result is 0 if no member responded and the disk has everything that this node
// ever served. It is [NeverReachedIndex] if this node was removed from the cluster or has not been
// added yet. The node must have been started.
func (n *Node) QueryCatchUpIndex(ctx context.Context) uint64 {
	required := n.boot.minServingIndex
	if n.isJoining() && !n.waitForMembership(ctx) {
		return NeverReachedIndex
	}
	applied := n.State().Index()
	replies := n.Members.pollStatus(ctx, n.Members.listOthers())
	for n.awaitsCatchUpIndex() && len(replies) == 0 {
		// A new node must wait for a reply. Otherwise it would mistake its first few entries for the
		// whole log, and answer DNS queries from them.
		select {
		case <-time.After(statusRPCTimeout):
		case <-ctx.Done():
			return NeverReachedIndex
		case <-n.fence.tripped:
			return NeverReachedIndex
		}
		replies = n.Members.pollStatus(ctx, n.Members.listOthers())
	}
	for id, r := range replies {
		if r.CallerNotMember && r.AppliedIndex >= applied && n.Leader() == "" {
			// A node that hears from a leader is a member.
			n.logger.Error("this node is no longer a cluster member and must not serve DNS", "peer", id)
			return NeverReachedIndex
		}
		if !r.Diverged {
			required = max(required, r.AppliedIndex)
		}
	}
	if err := n.removal.peerReport.err(); err != nil && n.Leader() == "" {
		n.logger.Error("this node is no longer a cluster member and must not serve DNS", "reason", err)
		return NeverReachedIndex
	}
	if n.awaitsCatchUpIndex() {
		if err := n.disk.Applied.Update(func(v *disk.Position) { v.CatchUpIndex = required }); err != nil {
			n.fence.trip(err)
			return NeverReachedIndex
		}
		n.knowsCatchUpIndex.Store(true)
	}
	return required
}

// waitForMembership waits until the Raft configuration includes this node and the leader, and
// reports whether it does.
func (n *Node) waitForMembership(ctx context.Context) bool {
	tick := time.NewTicker(100 * time.Millisecond)
	defer tick.Stop()
	for !containsMember(n.Members.list(), n.config.ID) || !containsMember(n.Members.list(), n.Leader()) {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return false
		case <-n.fence.tripped:
			return false
		case <-n.ctx.Done():
			return false
		}
	}
	return true
}
