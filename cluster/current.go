package cluster

import (
	"context"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// CurrentAt is when this node last knew all changes, such as which tokens were revoked. It asks the leader at most once a second, and waits until it
// has applied as much as the leader. Merely to hear from a leader is not enough: a node may have changes of minutes to apply, and a message that waited in its
// socket while the machine stood still looks new.
func (n *Node) LastCaughtUp(ctx context.Context) time.Time {
	if n.raft() == nil || n.fence.err() != nil {
		return time.Time{}
	}
	at, done := n.freshness.refresh(func() bool {
		ctx, cancel := context.WithTimeout(n.ctx, statusTimeout)
		defer cancel()
		return n.catchUp(ctx) == nil
	})
	if time.Since(at) > maxFreshnessAge { // otherwise nobody has to wait for the answer
		select {
		case <-done:
		case <-ctx.Done():
		}
		at, _ = n.freshness.refresh(nil)
	}
	return at
}

const (
	// currentFor is how long a node does not ask the leader again, and currentWait how long it goes by the last answer while it asks.
	freshnessCheckInterval, maxFreshnessAge = time.Second, 5 * time.Second
)

// currency is when a node was current.
type freshnessTracker struct {
	mu         sync.Mutex // guards what follows
	caughtUpAt time.Time
	checkDone  chan struct{} // closed when the last question was answered; nil: there was none
}

// ask gives the last answer, and asks again if it is time: again says whether the node is current now. asked is closed when that is known.
func (c *freshnessTracker) refresh(check func() bool) (at time.Time, checkDone <-chan struct{}) {
	c.mu.Lock()
	defer c.mu.Unlock()
	idle := c.checkDone == nil
	select {
	case <-c.checkDone: // a nil channel is never ready
		idle = true
	default:
	}
	if check != nil && idle && time.Since(c.caughtUpAt) > freshnessCheckInterval {
		done, start := make(chan struct{}), time.Now()
		c.checkDone = done
		go func() {
			defer close(done)
			if check() {
				c.mu.Lock()
				defer c.mu.Unlock()
				c.caughtUpAt = start
			}
		}()
	}
	return c.caughtUpAt, c.checkDone
}

// catchUp waits until this node has applied all that was confirmed when it was called.
func (n *Node) catchUp(ctx context.Context) (err error) {
	var index uint64
	if n.isLeader() {
		index, err = n.readIndex(ctx)
	} else {
		err = n.Members.call(ctx, n.Leader(), rpcReadIndex, struct{}{}, &index)
	}
	if err != nil {
		return err
	}
	return n.WaitApplied(ctx, index)
}

// confirmed is the index of the last change in this leader's log. All confirmed changes are up to there, if a majority still follows this leader.
func (n *Node) readIndex(ctx context.Context) (uint64, error) {
	r := n.raft()
	if r == nil || !n.isLeader() {
		return 0, classifiedError{ErrNoLeader, nil}
	}
	if err := n.waitFuture(ctx, r.VerifyLeader()); err != nil {
		return 0, classifiedError{ErrNoLeader, err}
	}
	var entry raft.Log
	for i := r.LastIndex(); i > 0; i-- {
		if err := n.disk.Log.GetLog(i, &entry); err != nil {
			return n.State().Index(), nil // a snapshot has the entries before
		}
		if entry.Type == raft.LogCommand { // the library's own entries never reach the machine
			return i, nil
		}
	}
	return 0, nil
}
