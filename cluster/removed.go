package cluster

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// A removed node gets no more changes. If it still answered DNS, its records would be old for
// ever. So it must stop when it learns that it was removed. But it must not stop by mistake,
// because an old or confused peer says so. It believes:
//
//   - its own log, where the removal is committed;
//   - a peer that has all that this node has, and the removal committed (epoch.go).
//     A leader that was cut off with a removal that nobody else has says nothing.
//
// A node may have been added again, and meet a peer that does not know that yet. But then it
// hears the leader. So the node stops only after removedTime without a leader.

const (
	// removedTime is for how long.
	removalGracePeriod = 30 * time.Second
	// removedAsk is how often a node that hears no leader asks the others. The library does
	// not always: one that has its own removal in its log and does not know whether that is
	// committed stands for no election.
	removalPollInterval = 5 * time.Second
)

// removal is since when this node seems to be removed.
type removalTracker struct {
	mu         sync.Mutex
	since      time.Time // zero: it does not
	lastPollAt time.Time
}

// askWhetherRemoved asks the others, now and then.
func (n *Node) pollForRemoval() {
	n.removal.mu.Lock()
	due := time.Since(n.removal.lastPollAt) >= removalPollInterval
	if due {
		n.removal.lastPollAt = time.Now()
	}
	n.removal.mu.Unlock()
	if !due {
		return
	}
	applied := n.fsm.current().Index()
	for id, r := range n.Members.pollStatus(n.ctx, n.Members.listOthers()) {
		if r.CallerNotMember && r.AppliedIndex >= applied {
			n.recordRemovalClaim(notMemberError(id))
		}
	}
}

// Removed says why this node must not answer DNS any more: it was removed from the cluster.
// Empty: it was not, as far as it knows. Ask every second or so: it counts for how long that
// has been so.
func (n *Node) RemovalReason() string {
	if n.Leader() == "" {
		n.pollForRemoval()
	}
	reason := n.removalClaim.problem()
	if reason == "" && n.isRemovedInLog() {
		reason = errRemovedInLog.Error()
	}
	n.removal.mu.Lock()
	defer n.removal.mu.Unlock()
	switch {
	case reason == "" || n.Leader() != "":
		n.removal.since = time.Time{}
	case n.removal.since.IsZero():
		n.removal.since = time.Now()
	case time.Since(n.removal.since) >= n.tuning.removalGracePeriod:
		return reason
	}
	return ""
}

var errRemovedInLog = errors.New("this node's own log says that it was removed from the cluster: add it again, or stop it for good")

// errStranger is what a peer says that has all that this node has.
func notMemberError(peerID string) error {
	return fmt.Errorf("node %q, which is at least as up to date, says that this node is not a member of the cluster: add it again, or stop it for good", peerID)
}

// isLeftOut says whether the members are known for sure and this node is none of them.
func (n *Node) isRemovedInLog() bool { return n.isKnownNonMember(n.config.ID) }

// isStranger says whether a node is surely no member: neither by the last configuration
// that is committed, as far as this node has the log, nor by a later one.
func (n *Node) isKnownNonMember(id string) bool {
	committed := n.fsm.committedConfig.Load()
	if committed == nil || len(committed.Servers) == 0 {
		return false
	}
	inCommitted := slices.ContainsFunc(committed.Servers, func(s raft.Server) bool { return string(s.ID) == id })
	return !inCommitted && !containsMember(n.Members.list(), id)
}
