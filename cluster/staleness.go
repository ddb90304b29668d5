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
	// stalenessCheckInterval is how often the zone index learns whether the node is stale.
	stalenessCheckInterval = 200 * time.Millisecond
)

// IsStale reports whether this node may lack a change that other nodes have long had, so that it
// must not deny that something exists. A node is stale from its start until it has caught up, while
// it is fenced, and when it has not caught up for ten seconds. Having a leader is not enough,
// because heartbeats arrive long before the missing entries.
//
// IsStale does not wait or call the leader. [Node.WatchStaleness] keeps its result current.
func (n *Node) IsStale() bool {
	return n.fence.err() != nil || time.Since(n.freshness.last()) > staleAfter
}

// WatchStaleness makes this node catch up once a second, and tells its zone index whether it is
// stale, until it is closed. Call it once, before the node answers DNS queries. It does not block.
func (n *Node) WatchStaleness() {
	n.ZoneIndex().SetStale(true)
	n.wg.Go(func() {
		for range ticks(n.ctx, stalenessCheckInterval) {
			n.refreshFreshness()
			n.ZoneIndex().SetStale(n.IsStale())
		}
	})
}

// LastCaughtUp returns the last time at which this node is known to have applied all committed
// changes, such as token revocations. It returns the zero time if there is no such time or the node
// is fenced.
//
// At most once a second, it fetches the leader's read index and waits until this node has applied
// it. Recent contact with the leader would not be enough: the node may have minutes of entries to
// apply, and a heartbeat that waited in a socket while the host was suspended looks new.
func (n *Node) LastCaughtUp(ctx context.Context) time.Time {
	if n.raft() == nil || n.fence.err() != nil {
		return time.Time{}
	}
	done := n.refreshFreshness()
	if time.Since(n.freshness.last()) > maxFreshnessAge {
		// A more recent result is returned without waiting.
		select {
		case <-done:
		case <-ctx.Done():
		}
	}
	return n.freshness.last()
}

// refreshFreshness starts to catch up, unless this node is already doing so or has just done it. The
// returned channel is closed when no such attempt is running.
func (n *Node) refreshFreshness() (done <-chan struct{}) {
	return n.freshness.refreshInBackground(func() {
		ctx, cancel := context.WithTimeout(n.ctx, statusRPCTimeout)
		defer cancel()
		n.CatchUp(ctx) // records its success
	})
}

const (
	// freshnessCheckInterval is the shortest interval between successful checks with the leader.
	// maxFreshnessAge is the age up to which the previous result is used while a check is running.
	freshnessCheckInterval, maxFreshnessAge = time.Second, 5 * time.Second
)

// A freshnessTracker records when a node was last known to have applied all committed entries.
type freshnessTracker struct {
	mu         sync.Mutex // guards the fields below
	caughtUpAt time.Time
	checkDone  chan struct{} // closed when the latest check ends; nil before the first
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

// refreshInBackground runs check in the background, unless the previous one is still running, or the
// recorded time is within freshnessCheckInterval. The returned channel is closed when the latest
// check ends.
func (t *freshnessTracker) refreshInBackground(check func()) (checkDone <-chan struct{}) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.checkDone != nil && (!isClosed(t.checkDone) || time.Since(t.caughtUpAt) <= freshnessCheckInterval) {
		return t.checkDone
	}
	done := make(chan struct{})
	t.checkDone = done
	go func() {
		defer close(done)
		check()
	}()
	return done
}
