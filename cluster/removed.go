package cluster

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// A removed node receives no more changes, so its DNS answers would stay stale forever. It must
// stop answering when it learns of its removal, but it must not stop merely because an outdated
// peer claims so. It accepts two kinds of evidence:
//
//   - The removal is committed in its own log.
//   - The removal is committed on a peer that has applied at least as much (see [compareEpochs]). A
//     partitioned leader whose removal entry was never committed makes no such claim.
//
// A node that has just joined may meet a peer that does not know that yet, but it then hears from
// the leader. A node therefore stops only after removalGracePeriod without a leader.

const (
	// removalGracePeriod is how long a node must appear to be removed, without hearing from a
	// leader, before it stops serving.
	removalGracePeriod = 30 * time.Second
	// removalPollInterval is how often a node without a leader asks the other members whether it
	// was removed. Raft may not contact them at all: a node whose log ends in its own removal
	// starts no election, even if it does not know whether that entry is committed.
	removalPollInterval = 5 * time.Second
)

// A removalTracker records since when this node appears to have been removed from the cluster.
type removalTracker struct {
	mu                sync.Mutex
	seemsRemovedSince time.Time // zero if it appears to be a member
	lastPollAt        time.Time
}

// pollForRemoval asks the other members whether this node was removed, at most once per
// removalPollInterval.
func (n *Node) pollForRemoval() {
	n.removalTracker.mu.Lock()
	due := time.Since(n.removalTracker.lastPollAt) >= removalPollInterval
	if due {
		n.removalTracker.lastPollAt = time.Now()
	}
	n.removalTracker.mu.Unlock()
	if !due {
		return
	}
	applied := n.State().Index()
	for id, r := range n.Members.pollStatus(n.ctx, n.Members.listOthers()) {
		if r.CallerNotMember && r.AppliedIndex >= applied {
			n.recordRemovalClaim(notMemberError(id))
		}
	}
}

// CheckMembership returns an error if this node is known to have been removed from the cluster, and
// must therefore stop answering DNS queries. The caller should call it about once a second, because
// the grace period is measured across calls.
func (n *Node) CheckMembership() error {
	if n.Leader() == "" {
		n.pollForRemoval()
	}
	err := n.removalClaim.err()
	if err == nil && n.logShowsOwnRemoval() {
		err = errRemovedInLog
	}
	n.removalTracker.mu.Lock()
	defer n.removalTracker.mu.Unlock()
	switch {
	case err == nil || n.Leader() != "":
		n.removalTracker.seemsRemovedSince = time.Time{}
	case n.removalTracker.seemsRemovedSince.IsZero():
		n.removalTracker.seemsRemovedSince = time.Now()
	case time.Since(n.removalTracker.seemsRemovedSince) >= n.tuning.removalGracePeriod:
		return err
	}
	return nil
}

var errRemovedInLog = errors.New("this node's log shows that it was deleted from the cluster")

// notMemberError returns the error for an up-to-date peer's claim that this node is not a member.
func notMemberError(peerID string) error {
	return fmt.Errorf("node %q, whose log is at least as recent, reports that this node is not a member of the cluster",
		peerID)
}

// awaitsOwnAdmission reports whether this node is new, and has received only a part of the log from
// before it joined. That configuration may lack the leader, so the node accepts every peer with a
// valid certificate.
func (n *Node) awaitsOwnAdmission() bool {
	id := n.config.ID
	return !n.State().WasEverMember(id) && !containsMember(n.Members.list(), id) && n.fence.err() == nil
}

// checkNotDeleted is like [Node.CheckMembership], but neither polls nor allows a grace period.
func (n *Node) checkNotDeleted() error {
	switch {
	case n.State().WasEverMember(n.config.ID) && n.logShowsOwnRemoval():
		return errRemovedInLog
	case n.Leader() != "":
		return nil // it is a member, whatever other peers claim
	}
	return n.removalClaim.err()
}

// logShowsOwnRemoval reports whether this node's own log shows that it is no longer a member.
func (n *Node) logShowsOwnRemoval() bool { return n.isKnownNonMember(n.config.ID) }

// isKnownNonMember reports whether id is in neither the last committed configuration nor the latest
// one. It returns false if no committed configuration is known, or if this node has diverged or is
// joining.
func (n *Node) isKnownNonMember(id string) bool {
	committed := n.fsm.committedConfig.Load()
	if n.divergence() != nil || n.awaitsOwnAdmission() || committed == nil || len(committed.Servers) == 0 {
		return false
	}
	inCommitted := slices.ContainsFunc(committed.Servers, func(s raft.Server) bool { return string(s.ID) == id })
	return !inCommitted && !containsMember(n.Members.list(), id)
}

// disconnectRemovedMembers closes the connections from the nodes in previous that are no longer
// members, because a connection is authorized only when it is opened. Outbound connections stay
// open: a leader that has removed itself may still have to reply.
func (n *Node) disconnectRemovedMembers(previous *raft.Configuration) {
	for _, s := range previous.Servers {
		if id := string(s.ID); n.isKnownNonMember(id) {
			n.Members.reportedByPeers.forget(id)
			go n.peerTransport.DisconnectInbound(id) // closing a TLS connection can block
		}
	}
}
