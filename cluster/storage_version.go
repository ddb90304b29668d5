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
	storageVersionEvery = time.Minute
	// storageVersionAfter is for how long all members must have known a storage version before the leader raises it.
	storageVersionAfter = 24 * time.Hour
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
type storageVersions struct {
	mu       sync.Mutex                    // guards what follows
	versions map[string]NodeStorageVersion // by ID: what each member said last
	next     uint16                        // all members know it
	since    time.Time                     // and have since then; zero: the storage version doesn't rise
}

// StorageVersion asks all members which storage version they know.
func (n *Node) StorageVersion(ctx context.Context) StorageVersionStatus {
	m := n.State()
	s := StorageVersionStatus{StorageVersion: m.StorageVersion(), Pinned: m.StorageVersionPinned()}
	replies := n.Members.ask(ctx, n.Members.others())
	replies[n.c.ID] = n.status(n.c.ID)
	for _, member := range n.Members.all() {
		r := replies[member.ID]
		s.Nodes = append(s.Nodes, NodeStorageVersion{member.ID, r.MaxStorageVersion, r.Release})
		if r.StorageVersionRaiseAt != 0 && member.ID == n.Leader() {
			s.RaiseAt = time.Unix(r.StorageVersionRaiseAt, 0).UTC()
		}
	}
	s.judge(state.MaxStorageVersion, m, n.c.Now())
	s.Next.Release = n.c.Release
	return s
}

// judge finds out what the next storage version is, and what it waits for. known is the highest storage version of this
// program.
func (s *StorageVersionStatus) judge(known uint16, m state.State, now time.Time) {
	highest := s.StorageVersion.Number
	s.Next.Number = known
	var silent, old []string
	for _, node := range s.Nodes {
		highest = max(highest, node.MaxSupported)
		s.Next.Number = min(s.Next.Number, node.MaxSupported)
	}
	for _, node := range s.Nodes {
		switch {
		case node.MaxSupported == 0:
			silent = append(silent, node.ID)
		case node.MaxSupported < highest:
			old = append(old, node.ID)
		}
	}
	joins := slices.ContainsFunc(m.Nodes().Invitations(), func(i nodes.Invitation) bool {
		return i.AdmittedAt != 0 || i.ExpiresAt > now.Unix()
	})
	s.Next.Number = max(s.Next.Number, s.StorageVersion.Number)
	switch {
	case len(silent) > 0:
		s.BlockedReason = strings.Join(silent, ", ") + " did not say which storage version its program knows: start it, or remove it from the cluster"
	case len(old) > 0 && s.Next.Number == s.StorageVersion.Number:
		s.BlockedReason = strings.Join(old, ", ") + " has an older program: upgrade it"
	case highest == s.StorageVersion.Number:
	case joins:
		s.BlockedReason = "a node was invited and has not caught up yet"
	case s.Pinned:
		s.BlockedReason = "an operator pinned it: authd node storage-version --unpin"
	}
}

// keepStorageVersion raises the storage version, on the leader.
func (n *Node) keepStorageVersion() {
	tick := time.NewTicker(n.tuning.storageVersionEvery)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
		case <-n.ctx.Done():
			return
		}
		if !n.leads() {
			n.storageVersions.forget()
			continue
		}
		m, after := n.State(), n.tuning.storageVersionAfter
		if m.DomainCount() == 0 {
			after = 0 // a new cluster, with which nobody wants to go back
		}
		next, due := n.storageVersions.learn(state.MaxStorageVersion, n.StorageVersion(n.ctx), m, n.c.Now(), after)
		if !due {
			continue
		}
		ctx, cancel := context.WithTimeout(n.ctx, ownWriteTime)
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
func (l *storageVersions) forget() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.versions, l.since = nil, time.Time{}
}

// learn takes what members said. A member that is off counts with what it said last. It returns the
// next storage version, and whether the time for it has come. known is as for judge.
func (l *storageVersions) learn(known uint16, s StorageVersionStatus, m state.State, now time.Time, after time.Duration) (next state.StorageVersion, due bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	versions := make(map[string]NodeStorageVersion, len(s.Nodes))
	for i, node := range s.Nodes {
		if node.MaxSupported == 0 {
			node = l.versions[node.ID]
			node.ID = s.Nodes[i].ID
		}
		s.Nodes[i], versions[node.ID] = node, node
	}
	l.versions = versions
	s.BlockedReason = ""
	s.judge(known, m, now)
	if s.BlockedReason != "" || s.Next.Number <= s.StorageVersion.Number {
		l.since = time.Time{}
		return s.Next, false
	}
	if l.since.IsZero() || l.next != s.Next.Number {
		l.next, l.since = s.Next.Number, now
	}
	return s.Next, now.Sub(l.since) >= after
}

// rises is when the storage version will rise, in seconds since 1970; 0: it doesn't.
func (l *storageVersions) rises(after time.Duration) int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.since.IsZero() {
		return 0
	}
	return l.since.Add(after).Unix()
}

// behind lists the members that don't know a storage version, as far as this leader has heard.
func (l *storageVersions) behind(version uint16) (ids []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for id, node := range l.versions {
		if node.MaxSupported < version {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids
}

// aboveStorageVersion says why entries must not be written to the log yet; nil: they may. The leader has
// applied the present storage version, and every new entry comes after it, so no node gets what it can't read.
func (n *Node) aboveStorageVersion(entries []state.Entry) error {
	needs, has := state.RequiredStorageVersion(entries), n.State().StorageVersion().Number
	if needs <= has {
		return nil
	}
	remedy := "authd node storage-version says when they rise"
	if ids := n.storageVersions.behind(needs); len(ids) > 0 {
		remedy = "upgrade " + strings.Join(ids, ", ")
	}
	return fmt.Errorf("this needs data of storage version %d, and they have storage version %d: %s", needs, has, remedy)
}

// compareStorageVersions says why this node and a peer can't talk; nil: they can. An ErrOtherRelease means
// that this node's program is too old, else the peer's is.
func compareStorageVersions(peer string, own, theirs peer.Hello) error {
	if theirs.StorageVersion > own.MaxStorageVersion {
		return fmt.Errorf("node %q says: %w", peer, state.StorageVersion{Number: theirs.StorageVersion, Release: theirs.Release}.Check())
	}
	if own.StorageVersion > theirs.MaxStorageVersion {
		return fmt.Errorf("node %q has a program that knows storage versions up to %d, and the data have storage version %d: upgrade that node", peer, theirs.MaxStorageVersion, own.StorageVersion)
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
