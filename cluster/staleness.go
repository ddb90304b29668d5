package cluster

import (
	"context"
	"sync"
	"time"
)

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
	at, done := n.freshness.refreshInBackground(func() bool {
		ctx, cancel := context.WithTimeout(n.ctx, statusRPCTimeout)
		defer cancel()
		return n.CatchUp(ctx) == nil
	})
	if time.Since(at) > maxFreshnessAge {
		// A more recent result is returned without waiting.
		select {
		case <-done:
		case <-ctx.Done():
		}
		at, _ = n.freshness.refreshInBackground(nil)
	}
	return at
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

// refreshInBackground returns the last known result. If that is older than freshnessCheckInterval,
// no check is running and check is not nil, it also runs check in the background. check reports
// whether the node has caught up. The returned channel is closed when the latest check ends.
func (t *freshnessTracker) refreshInBackground(check func() bool) (at time.Time, checkDone <-chan struct{}) {
	t.mu.Lock()
	defer t.mu.Unlock()
	idle := t.checkDone == nil
	select {
	case <-t.checkDone: // a nil channel is never ready
		idle = true
	default:
	}
	if check != nil && idle && time.Since(t.caughtUpAt) > freshnessCheckInterval {
		done, start := make(chan struct{}), time.Now()
		t.checkDone = done
		go func() {
			defer close(done)
			if check() {
				t.mu.Lock()
				defer t.mu.Unlock()
				t.caughtUpAt = start
			}
		}()
	}
	return t.caughtUpAt, t.checkDone
}
