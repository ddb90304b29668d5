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
	at, asked := n.currency.ask(func() bool {
		ctx, cancel := context.WithTimeout(n.ctx, askTime)
		defer cancel()
		return n.catchUp(ctx) == nil
	})
	if time.Since(at) > currentWait { // otherwise nobody has to wait for the answer
		select {
		case <-asked:
		case <-ctx.Done():
		}
		at, _ = n.currency.ask(nil)
	}
	return at
}

const (
	// currentFor is how long a node does not ask the leader again, and currentWait how long it goes by the last answer while it asks.
	currentFor, currentWait = time.Second, 5 * time.Second
)

// currency is when a node was current.
type currency struct {
	mu    sync.Mutex // guards what follows
	at    time.Time
	asked chan struct{} // closed when the last question was answered; nil: there was none
}

// ask gives the last answer, and asks again if it is time: again says whether the node is current now. asked is closed when that is known.
func (c *currency) ask(again func() bool) (at time.Time, asked <-chan struct{}) {
	c.mu.Lock()
	defer c.mu.Unlock()
	answered := c.asked == nil
	select {
	case <-c.asked: // a nil channel is never ready
		answered = true
	default:
	}
	if again != nil && answered && time.Since(c.at) > currentFor {
		done, began := make(chan struct{}), time.Now()
		c.asked = done
		go func() {
			defer close(done)
			if again() {
				c.mu.Lock()
				defer c.mu.Unlock()
				c.at = began
			}
		}()
	}
	return c.at, c.asked
}

// catchUp waits until this node has applied all that was confirmed when it was called.
func (n *Node) catchUp(ctx context.Context) (err error) {
	var last uint64
	if n.leads() {
		last, err = n.confirmed(ctx)
	} else {
		err = n.Members.call(ctx, n.Leader(), callConfirmed, struct{}{}, &last)
	}
	if err != nil {
		return err
	}
	return n.WaitApplied(ctx, last)
}

// confirmed is the index of the last change in this leader's log. All confirmed changes are up to there, if a majority still follows this leader.
func (n *Node) confirmed(ctx context.Context) (uint64, error) {
	r := n.raft()
	if r == nil || !n.leads() {
		return 0, kindError{ErrNoLeader, nil}
	}
	if err := n.await(ctx, r.VerifyLeader()); err != nil {
		return 0, kindError{ErrNoLeader, err}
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
