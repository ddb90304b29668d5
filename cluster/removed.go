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
	node  *Node
	claim peerConflict // the last peer's claim that this node is not a member

	mu                sync.Mutex // guards the fields below
	seemsRemovedSince time.Time  // zero if it appears to be a member
	lastPollAt        time.Time
}

// A peerConflict records the most recent disagreement with a peer about this node's membership.
type peerConflict struct {
	mu         sync.Mutex // guards the fields below
	cause      error
	recordedAt time.Time
}

func (c *peerConflict) record(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.cause, c.recordedAt = err, time.Now()
}

// err returns the conflict, or nil if none was recorded within peerConflictTTL.
func (c *peerConflict) err() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if time.Since(c.recordedAt) > peerConflictTTL {
		return nil
	}
	return c.cause
}

// recordClaim records that a peer with at least as much of the log does not know this node as a
// member. The claim is ignored while this node is joining or catching up, because it then proves
// nothing.
func (t *removalTracker) recordClaim(reason error) {
	if !t.node.awaitsCatchUpIndex() && t.node.State().Index() >= t.node.MinServingIndex() {
		t.claim.record(reason)
	}
}

// poll asks the other members whether this node was removed, at most once per removalPollInterval.
func (t *removalTracker) poll() {
	n := t.node
	t.mu.Lock()
	due := time.Since(t.lastPollAt) >= removalPollInterval
	if due {
		t.lastPollAt = time.Now()
	}
	t.mu.Unlock()
	if !due {
		return
	}
	applied := n.State().Index()
	for id, r := range n.Members.pollStatus(n.ctx, n.Members.listOthers()) {
		if r.CallerNotMember && r.AppliedIndex >= applied {
			t.recordClaim(notMemberError(id))
		}
	}
}

// CheckMembership returns an error if this node is known to have been removed from the cluster, and
// must therefore stop answering DNS queries. The caller should call it about once a second, because
// the grace period is measured across calls.
func (n *Node) CheckMembership() error {
	t := &n.removal
	if n.Leader() == "" {
		t.poll()
	}
	err := t.claim.err()
	if err == nil && n.Members.isKnownNonMember(n.config.ID) {
		err = errRemovedInLog
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case err == nil || n.Leader() != "":
		t.seemsRemovedSince = time.Time{}
	case t.seemsRemovedSince.IsZero():
		t.seemsRemovedSince = time.Now()
	case time.Since(t.seemsRemovedSince) >= n.tuning.removalGracePeriod:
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
func (ms *Members) awaitsOwnAdmission() bool {
	n := ms.node
	id := n.config.ID
	return !n.State().History().WasEverMember(id) && !containsMember(ms.list(), id) && n.fence.err() == nil
}

// checkNotDeleted is like [Node.CheckMembership], but neither polls nor allows a grace period.
func (t *removalTracker) checkNotDeleted() error {
	n := t.node
	switch {
	case n.State().History().WasEverMember(n.config.ID) && n.Members.isKnownNonMember(n.config.ID):
		return errRemovedInLog
	case n.Leader() != "":
		return nil // it is a member, whatever other peers claim
	}
	return t.claim.err()
}

// isKnownNonMember reports whether id is in neither the last committed configuration nor the latest
// one. It returns false if no committed configuration is known, or if this node has diverged or is
// joining.
func (ms *Members) isKnownNonMember(id string) bool {
	n := ms.node
	committed := n.fsm.committedConfig.Load()
	if n.fence.divergence() != nil || ms.awaitsOwnAdmission() || committed == nil || len(committed.Servers) == 0 {
		return false
	}
	inCommitted := slices.ContainsFunc(committed.Servers, func(s raft.Server) bool { return string(s.ID) == id })
	return !inCommitted && !containsMember(ms.list(), id)
}

// disconnectRemoved closes the connections from the nodes in previous that are no longer members,
// because a connection is authorized only when it is opened. Outbound connections stay open: a
// leader that has removed itself may still have to reply.
func (ms *Members) disconnectRemoved(previous *raft.Configuration) {
	for _, s := range previous.Servers {
		if id := string(s.ID); ms.isKnownNonMember(id) {
			ms.reportedByPeers.forget(id)
			go ms.node.peerTransport.DisconnectInbound(id) // closing a TLS connection can block
		}
	}
}
