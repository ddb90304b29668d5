package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"authd/cluster/peer"
	"authd/state"
)

// During a rolling upgrade, two releases run side by side, and either may be the leader. Commands
// that the older one cannot read must not reach the log, so the state has a storage version (see
// [state.StorageVersion]). The leader raises it once all members have supported the next version
// for a day. Until then, every node can be downgraded.

const (
	// storageVersionPollInterval is how often the leader polls the members for the storage versions
	// that they support.
	storageVersionPollInterval = time.Minute
	// storageVersionRaiseDelay is how long all members must have supported a storage version before
	// the leader raises it.
	storageVersionRaiseDelay = 24 * time.Hour
)

// StorageVersionStatus describes the cluster's storage version and any pending raise of it.
type StorageVersionStatus struct {
	StorageVersion state.StorageVersion
	Pinned         bool // an operator has disabled automatic raises
	Nodes          []NodeStorageVersion
	// HighestCommon is the highest storage version that all members support. RaiseAt is when the
	// leader will raise the storage version to it, or zero if that is unknown or not scheduled.
	HighestCommon state.StorageVersion
	RaiseAt       time.Time
	// BlockedReason explains why the storage version cannot be raised. It is empty if nothing
	// blocks a raise or there is no higher version.
	BlockedReason string
}

// A NodeStorageVersion describes the storage versions that one member supports.
type NodeStorageVersion struct {
	ID           string
	MaxSupported uint16 // 0 if the member did not respond
	Release      string // version of the member's program
}

// A storageVersionTracker records which storage versions the members support, while this node is
// the leader.
type storageVersionTracker struct {
	node *Node

	mu                   sync.Mutex                    // guards the fields below
	byNode               map[string]NodeStorageVersion // each member's last response, by ID
	highestCommonVersion uint16                        // the highest version that all members support
	// Since when they have supported highestCommonVersion; zero if no raise is scheduled.
	allSupportSince time.Time
}

// StorageVersion polls all members for the storage versions that they support, and returns the
// resulting status.
func (n *Node) StorageVersion(ctx context.Context) StorageVersionStatus {
	st := n.State()
	s := StorageVersionStatus{StorageVersion: st.StorageVersion(), Pinned: st.Settings().StorageVersionPinned}
	replies := n.Members.pollStatus(ctx, n.Members.listOthers())
	replies[n.config.ID] = n.localStatus(n.config.ID)
	for _, member := range n.Members.list() {
		r := replies[member.ID]
		s.Nodes = append(s.Nodes, NodeStorageVersion{member.ID, r.MaxStorageVersion, r.Release})
		if r.StorageVersionRaiseAt != 0 && member.ID == n.Leader() {
			s.RaiseAt = time.Unix(r.StorageVersionRaiseAt, 0).UTC()
		}
	}
	s.evaluate(state.MaxStorageVersion, st)
	s.HighestCommon.Release = n.config.Release
	return s
}

// evaluate sets s.HighestCommon.Number and s.BlockedReason from s.Nodes. localMax is the highest
// storage version that this program supports.
func (s *StorageVersionStatus) evaluate(localMax uint16, st state.State) {
	highest := s.StorageVersion.Number
	s.HighestCommon.Number = localMax
	var unresponsive, outdated []string
	for _, node := range s.Nodes {
		highest = max(highest, node.MaxSupported)
		s.HighestCommon.Number = min(s.HighestCommon.Number, node.MaxSupported)
	}
	for _, node := range s.Nodes {
		switch {
		case node.MaxSupported == 0:
			unresponsive = append(unresponsive, node.ID)
		case node.MaxSupported < highest:
			outdated = append(outdated, node.ID)
		}
	}
	s.HighestCommon.Number = max(s.HighestCommon.Number, s.StorageVersion.Number)
	switch {
	case len(unresponsive) > 0:
		s.BlockedReason = "cannot determine the supported storage version of " + strings.Join(unresponsive, ", ") +
			"; start or delete each unreachable node"
	case len(outdated) > 0 && s.HighestCommon.Number == s.StorageVersion.Number:
		s.BlockedReason = "an older release is running on " + strings.Join(outdated, ", ") + "; upgrade all nodes"
	case highest == s.StorageVersion.Number:
	case len(st.Nodes().Joins()) > 0:
		s.BlockedReason = "a new node has not caught up yet"
	case s.Pinned:
		s.BlockedReason = "it is pinned; to unpin it, run: authd settings set --no-storage-version-pinned"
	}
}

// run raises the cluster's storage version, the version of its data format, once all members have
// supported a higher one for storageVersionRaiseDelay. The delay leaves time for a downgrade, and
// does not apply to a cluster without domains. Only the leader acts.
func (t *storageVersionTracker) run() {
	n := t.node
	for range ticks(n.ctx, n.tuning.storageVersionPollInterval) {
		if !n.isLeader() {
			t.reset()
			continue
		}
		st := n.State()
		delay := n.tuning.storageVersionRaiseDelay
		if st.DomainCount() == 0 {
			delay = 0 // a new cluster has no reason to downgrade
		}
		next, due := t.recordStatus(state.MaxStorageVersion, n.StorageVersion(n.ctx), st, n.Now(), delay)
		if !due {
			continue
		}
		ctx, cancel := context.WithTimeout(n.ctx, internalWriteTimeout)
		results, _, err := n.Propose(ctx, Actor{ID: "storage-version"}, state.SetStorageVersion{StorageVersion: next})
		cancel()
		switch {
		case err != nil:
			n.logger.Warn("raising the storage version, trying again", "storage_version", next.Number, "error", err)
		case results[0].Rejection != nil:
			n.logger.Warn("raising the storage version was rejected",
				"storage_version", next.Number, "reason", results[0].Rejection.Message)
		default:
			n.logger.Info("the storage version was raised: older programs can no longer read the data",
				"storage_version", next.Number)
		}
	}
}

// reset clears the tracker on a node that is not the leader. If it becomes the leader again, the
// delay before it raises the storage version starts anew.
func (t *storageVersionTracker) reset() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.byNode, t.allSupportSince = nil, time.Time{}
}

// recordStatus records the members' responses in s. For a member that did not respond, its previous
// response counts. It returns the next storage version and reports whether all members have
// supported it for delay. localMax is as for [StorageVersionStatus.evaluate].
func (t *storageVersionTracker) recordStatus(
	localMax uint16, s StorageVersionStatus, st state.State, now time.Time, delay time.Duration,
) (next state.StorageVersion, due bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	byNode := make(map[string]NodeStorageVersion, len(s.Nodes))
	for i, node := range s.Nodes {
		if node.MaxSupported == 0 {
			node = t.byNode[node.ID]
			node.ID = s.Nodes[i].ID
		}
		s.Nodes[i], byNode[node.ID] = node, node
	}
	t.byNode = byNode
	s.BlockedReason = ""
	s.evaluate(localMax, st)
	if s.BlockedReason != "" || s.HighestCommon.Number <= s.StorageVersion.Number {
		t.allSupportSince = time.Time{}
		return s.HighestCommon, false
	}
	if t.allSupportSince.IsZero() || t.highestCommonVersion != s.HighestCommon.Number {
		t.highestCommonVersion, t.allSupportSince = s.HighestCommon.Number, now
	}
	return s.HighestCommon, now.Sub(t.allSupportSince) >= delay
}

// raiseTime returns when the storage version will be raised, in Unix seconds, or 0 if no raise is
// scheduled.
func (t *storageVersionTracker) raiseTime(delay time.Duration) int64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.allSupportSince.IsZero() {
		return 0
	}
	return t.allSupportSince.Add(delay).Unix()
}

// outdatedNodes returns the sorted IDs of the members that this leader has not seen to support
// version.
func (t *storageVersionTracker) outdatedNodes(version uint16) (ids []string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for id, node := range t.byNode {
		if node.MaxSupported < version {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids
}

// checkEntries returns an error if entries need a higher storage version than the current one. The
// leader has applied the current version, and every new entry follows it in the log, so no node
// receives an entry that it cannot read.
func (t *storageVersionTracker) checkEntries(entries []state.Entry) error {
	required := state.RequiredStorageVersion(entries)
	current := t.node.State().StorageVersion().Number
	if required <= current {
		return nil
	}
	remedy := "to see when it will be raised, run: authd settings show"
	if ids := t.outdatedNodes(required); len(ids) > 0 {
		remedy = "upgrade " + strings.Join(ids, ", ")
	}
	return fmt.Errorf("this change requires storage version %d, but the cluster has version %d; %s",
		required, current, remedy)
}

// compareStorageVersions returns an error if either this node or a peer cannot read the other's
// data. The error wraps [state.ErrIncompatibleRelease] if this node's release is the one that is
// too old.
func compareStorageVersions(peerID string, local, remote peer.Hello) error {
	if remote.StorageVersion > local.MaxStorageVersion {
		return fmt.Errorf("connecting to node %q: %w", peerID, state.StorageVersion{
			Number:  remote.StorageVersion,
			Release: remote.Release,
		}.Check())
	}
	if local.StorageVersion > remote.MaxStorageVersion {
		return fmt.Errorf(
			"node %q supports storage versions up to %d, but the cluster uses version %d; upgrade that node",
			peerID, remote.MaxStorageVersion, local.StorageVersion)
	}
	return nil
}

// CheckReleaseCompatible returns an error if this node has found that its release is too old for
// the cluster's storage version. The error names a release that can read it. Such a node must not
// answer DNS queries, because the others continue without it. A log entry that merely cannot be
// decoded causes no error here: it may affect all nodes, and none would then answer DNS.
func (n *Node) CheckReleaseCompatible() error {
	if err := n.fence.err(); errors.Is(err, state.ErrReleaseTooOld) {
		return err
	}
	return nil
}
