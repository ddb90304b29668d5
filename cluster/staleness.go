package cluster

import (
	"context"
	"sync"
	"time"
)

const (
	// staleAfter is for how long a node trusts its data after it last caught up with a leader. It
	// exceeds the time that an election takes.
	staleAfter = 10 * time.Second
	// catchUpInterval is how long after it has caught up a node does so again.
	catchUpInterval = time.Second
	// catchUpRetryInterval is how soon it tries again after a failure, as during an election.
	catchUpRetryInterval = 200 * time.Millisecond
)

// LastCaughtUp returns the last time at which this node is known to have applied all committed
// changes, such as token revocations. It returns the zero time if there is no such time or the node
// is fenced. It does not wait or call the leader.
func (n *Node) LastCaughtUp() time.Time {
	if n.fence.err() != nil {
		return time.Time{}
	}
	return n.freshness.last()
}

// WatchStaleness makes this node catch up once a second, and tells its zone index when it will be
// stale, until it is closed. Call it once, before the node answers DNS queries. It does not block.
//
// Recent contact with the leader would not be enough: the node may have minutes of entries to apply,
// and a heartbeat that waited in a socket while the process was suspended looks new.
func (n *Node) WatchStaleness() {
	if start := time.Now(); n.hasAllChangesAlone() {
		n.freshness.record(start) // or the node would be stale until it has elected itself
	}
	publish := func() { n.ZoneIndex().SetStaleAt(n.LastCaughtUp().Add(staleAfter)) }
	publish()
	n.wg.Go(func() {
		for range ticks(n.ctx, catchUpRetryInterval) {
			if time.Since(n.LastCaughtUp()) > catchUpInterval {
				// A successful attempt shows only that the node was current when the attempt began. So two
				// attempts in a row must fit into staleAfter.
				ctx, cancel := context.WithTimeout(n.ctx, staleAfter/2)
				ctx, stop := n.leaderObserver.cancelOnChange(ctx, n.Leader())
				n.CatchUp(ctx) // records its success
				stop()
				cancel()
			}
			publish()
		}
	})
}

// hasAllChangesAlone reports whether this node is the cluster's only member, and has applied its
// whole log. No other node can have committed a change, so it needs no leader to know that it lacks
// none. A node whose log is incomplete does not count, because the first entries may name only itself.
func (n *Node) hasAllChangesAlone() bool {
	r, members := n.raft(), n.Members.list()
	isAlone := len(members) == 1 && containsMember(members, n.config.ID)
	if r == nil || !isAlone || n.mustAbstainFromElections() || n.checkHasServingData() != nil {
		return false
	}
	return n.State().Index() >= n.lastCommandIndex(r)
}

// A freshnessTracker records when a node was last known to have applied all committed entries.
type freshnessTracker struct {
	mu         sync.Mutex // guards caughtUpAt
	caughtUpAt time.Time
}

// last returns the latest time that was recorded, or the zero time.
func (t *freshnessTracker) last() time.Time {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.caughtUpAt
}

// record notes that the node has applied every entry that was committed before at.
func (t *freshnessTracker) record(at time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if at.After(t.caughtUpAt) {
		t.caughtUpAt = at
	}
}
