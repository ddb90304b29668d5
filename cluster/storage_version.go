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
	"authd/cluster/state"
	"authd/cluster/state/nodes"
)

// While nodes are upgraded, two releases run side by side, and any of them may lead. What the older
// one doesn't know must not reach the log, so the data have a storage version (state.StorageVersion). The leader raises
// it when all members have known the next storage version for a day. Until then, the way back to the old
// program is open on every node.

const (
	// storageVersionEvery is how often the leader asks nodes which storage version they know.
	storageVersionInterval = time.Minute
	// storageVersionAfter is for how long all members must have known a storage version before the leader raises it.
	storageVersionDelay = 24 * time.Hour
)

// StorageVersionStatus is the storage version, and what keeps it from rising.
type StorageVersionStatus struct {
	StorageVersion state.StorageVersion
	Pinned         bool // by an operator
	Nodes          []NodeStorageVersion
	// Next is the highest storage version that all members know. The leader raises the storage version to it at RisesAt;
	// zero: not known, or not yet.
	Next    state.StorageVersion
	RaiseAt time.Time
	// Waits says what keeps the storage version from rising; empty: nothing, or there is no higher one.
	BlockedReason string
}

// NodeStorageVersion is what a member's program knows.
type NodeStorageVersion struct {
	ID           string
	MaxSupported uint16 // the highest storage version; 0: the node did not say
	Release      string // its program
}

// storageVersions is what this node has learnt about the members' programs while it leads.
type storageVersionTracker struct {
	mu     sync.Mutex                    // guards what follows
	byNode map[string]NodeStorageVersion // by ID: what each member said last
	next   uint16                        // all members know it
	since  time.Time                     // and have since then; zero: the storage version doesn't rise
}

// StorageVersion asks all members which storage version they know.
func (n *Node) StorageVersion(ctx context.Context) StorageVersionStatus {
	st := n.State()
	s := StorageVersionStatus{StorageVersion: st.StorageVersion(), Pinned: st.StorageVersionPinned()}
	replies := n.Members.pollStatus(ctx, n.Members.listOthers())
	replies[n.config.ID] = n.localStatus(n.config.ID)
	for _, member := range n.Members.list() {
		r := replies[member.ID]
		s.Nodes = append(s.Nodes, NodeStorageVersion{member.ID, r.MaxStorageVersion, r.Release})
		if r.StorageVersionRaiseAt != 0 && member.ID == n.Leader() {
			s.RaiseAt = time.Unix(r.StorageVersionRaiseAt, 0).UTC()
		}
	}
	s.evaluate(state.MaxStorageVersion, st, n.config.Now())
	s.Next.Release = n.config.Release
	return s
}

// judge finds out what the next storage version is, and what it waits for. known is the highest storage version of this
// program.
func (s *StorageVersionStatus) evaluate(localMax uint16, st state.State, now time.Time) {
	highest := s.StorageVersion.Number
	s.Next.Number = localMax
	var unresponsive, outdated []string
	for _, node := range s.Nodes {
		highest = max(highest, node.MaxSupported)
		s.Next.Number = min(s.Next.Number, node.MaxSupported)
	}
	for _, node := range s.Nodes {
		switch {
		case node.MaxSupported == 0:
			unresponsive = append(unresponsive, node.ID)
		case node.MaxSupported < highest:
			outdated = append(outdated, node.ID)
		}
	}
	joinPending := slices.ContainsFunc(st.Nodes().Invitations(), func(i nodes.Invitation) bool {
		return i.AdmittedAt != 0 || i.ExpiresAt > now.Unix()
	})
	s.Next.Number = max(s.Next.Number, s.StorageVersion.Number)
	switch {
	case len(unresponsive) > 0:
		s.BlockedReason = strings.Join(unresponsive, ", ") + " did not say which storage version its program knows: start it, or remove it from the cluster"
	case len(outdated) > 0 && s.Next.Number == s.StorageVersion.Number:
		s.BlockedReason = strings.Join(outdated, ", ") + " has an older program: upgrade it"
	case highest == s.StorageVersion.Number:
	case joinPending:
		s.BlockedReason = "a node was invited and has not caught up yet"
	case s.Pinned:
		s.BlockedReason = "an operator pinned it: authd node storage-version --unpin"
	}
}

// keepStorageVersion raises the storage version, on the leader.
func (n *Node) runStorageVersionRaiser() {
	tick := time.NewTicker(n.tuning.storageVersionInterval)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
		case <-n.ctx.Done():
			return
		}
		if !n.isLeader() {
			n.storageVersions.reset()
			continue
		}
		st, delay := n.State(), n.tuning.storageVersionDelay
		if st.DomainCount() == 0 {
			delay = 0 // a new cluster, with which nobody wants to go back
		}
		next, due := n.storageVersions.recordStatus(state.MaxStorageVersion, n.StorageVersion(n.ctx), st, n.config.Now(), delay)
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
			n.logger.Warn("the storage version does not rise", "storage_version", next.Number, "reason", results[0].Rejection.Message)
		default:
			n.logger.Info("the storage version was raised: programs that don't know it can't read the data", "storage_version", next.Number)
		}
	}
}

// forget is called on a node that doesn't lead. A new leader counts anew.
func (t *storageVersionTracker) reset() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.byNode, t.since = nil, time.Time{}
}

// learn takes what members said. A member that is off counts with what it said last. It returns the
// next storage version, and whether the time for it has come. known is as for judge.
func (t *storageVersionTracker) recordStatus(localMax uint16, s StorageVersionStatus, st state.State, now time.Time, delay time.Duration) (next state.StorageVersion, due bool) {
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
	s.evaluate(localMax, st, now)
	if s.BlockedReason != "" || s.Next.Number <= s.StorageVersion.Number {
		t.since = time.Time{}
		return s.Next, false
	}
	if t.since.IsZero() || t.next != s.Next.Number {
		t.next, t.since = s.Next.Number, now
	}
	return s.Next, now.Sub(t.since) >= delay
}

// rises is when the storage version will rise, in seconds since 1970; 0: it doesn't.
func (t *storageVersionTracker) raiseTime(delay time.Duration) int64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.since.IsZero() {
		return 0
	}
	return t.since.Add(delay).Unix()
}

// behind lists the members that don't know a storage version, as far as this leader has heard.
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

// aboveStorageVersion says why entries must not be written to the log yet; nil: they may. The leader has
// applied the present storage version, and every new entry comes after it, so no node gets what it can't read.
func (n *Node) checkStorageVersion(entries []state.Entry) error {
	required, current := state.RequiredStorageVersion(entries), n.State().StorageVersion().Number
	if required <= current {
		return nil
	}
	remedy := "authd node storage-version says when they rise"
	if ids := n.storageVersions.outdatedNodes(required); len(ids) > 0 {
		remedy = "upgrade " + strings.Join(ids, ", ")
	}
	return fmt.Errorf("this needs data of storage version %d, and they have storage version %d: %s", required, current, remedy)
}

// compareStorageVersions says why this node and a peer can't talk; nil: they can. An ErrOtherRelease means
// that this node's program is too old, else the peer's is.
func compareStorageVersions(peerID string, local, remote peer.Hello) error {
	if remote.StorageVersion > local.MaxStorageVersion {
		return fmt.Errorf("node %q says: %w", peerID, state.StorageVersion{Number: remote.StorageVersion, Release: remote.Release}.Check())
	}
	if local.StorageVersion > remote.MaxStorageVersion {
		return fmt.Errorf("node %q has a program that knows storage versions up to %d, and the data have storage version %d: upgrade that node", peerID, remote.MaxStorageVersion, local.StorageVersion)
	}
	return nil
}

// TooOld says that this node's program can't read the cluster's data, and names the release that
// can. nil: it can, as far as the node knows. Such a node must not begin to answer DNS: its answers
// would grow old.
func (n *Node) CheckRelease() error {
	if err := n.fence.err(); errors.Is(err, state.ErrOtherRelease) {
		return err
	}
	return nil
}
