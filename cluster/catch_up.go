package cluster

import (
	"context"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// CatchUp waits until this node has applied every entry that was committed before the call.
func (n *Node) CatchUp(ctx context.Context) (err error) {
	if err := n.fence.err(); err != nil {
		return err
	}
	start := time.Now()
	var index uint64
	if n.isLeader() {
		index, err = n.readIndex(ctx)
	} else {
		err = n.Members.call(ctx, n.Leader(), rpcReadIndex, struct{}{}, &index)
	}
	if err != nil {
		return err
	}
	if err := n.WaitApplied(ctx, index); err != nil {
		return err
	}
	n.freshness.record(start)
	return nil
}

// readIndex verifies that this node is still the leader, and returns the index of the last command
// in its log. No committed command has a higher index.
func (n *Node) readIndex(ctx context.Context) (uint64, error) {
	r := n.raft()
	if r == nil || !n.isLeader() {
		return 0, classifiedError{ErrNoLeader, nil}
	}
	if err := n.waitFuture(ctx, r.VerifyLeader()); err != nil {
		return 0, classifiedError{ErrNoLeader, err}
	}
	return n.lastCommandIndex(r), nil
}

// lastCommandIndex returns the index of the last command in the log of r, this node's Raft instance.
func (n *Node) lastCommandIndex(r *raft.Raft) uint64 {
	var entry raft.Log
	for i := r.LastIndex(); i > 0; i-- {
		if err := n.disk.Log.GetLog(i, &entry); err != nil {
			return n.State().Index() // a snapshot covers the earlier entries
		}
		if entry.Type == raft.LogCommand {
			// Raft's own entries never reach the FSM.
			return i
		}
	}
	return 0
}

// tryCatchUpTimeout is the longest that [Node.TryCatchUp] waits.
const tryCatchUpTimeout = 2 * time.Second

// TryCatchUp is like [Node.CatchUp], for callers that go on with this node's data if it fails. It
// waits for at most two seconds. It does not wait at all if there is no leader, or if this node has
// already been trying for that long. Any number of callers cause one call to the leader at a time.
// It reports whether this node has applied every entry that was committed before the call.
func (n *Node) TryCatchUp(ctx context.Context) bool {
	start := time.Now()
	if n.Leader() == "" {
		return false
	}
	return n.catchUps.wait(ctx, n.catchUpRound) && !n.freshness.last().Before(start)
}

// catchUpRound calls [Node.CatchUp], which waits until this node has applied all committed entries.
// If the call times out, or the leader changes meanwhile, catchUpRound repeats it. It returns after
// a success, or after a quick failure without a change of leader.
func (n *Node) catchUpRound() {
	for {
		start, leader := time.Now(), n.Leader()
		ctx, cancel := context.WithTimeout(n.ctx, tryCatchUpTimeout)
		ctx, stop := n.leaderObserver.cancelOnChange(ctx, leader)
		err := n.CatchUp(ctx)
		stop()
		cancel()
		// The leader has the same deadline, and may give up first, with an error of its own. So any
		// slow failure counts as a timeout.
		isTimeout := time.Since(start) > tryCatchUpTimeout/2
		if err == nil || (!isTimeout && n.Leader() == leader) {
			return
		}
	}
}

// A catchUpQueue lets many callers share one attempt to catch up with the leader, called a round.
// Only one round runs at a time. A round that began before a caller arrived may miss a write that
// was committed in between, so each caller waits for the next round to start and finish.
type catchUpQueue struct {
	mu           sync.Mutex    // guards the fields below
	runningSince time.Time     // when the current round began; zero if none is running
	nextDone     chan struct{} // closed when the next round ends; nil if no caller has asked for one
}

// wait requests a new call of round, which it shares with other waiting callers, and reports
// whether that call has returned. A disk or socket can block a round beyond its deadline, so wait
// itself gives up after tryCatchUpTimeout, or when ctx is done. It does not wait at all if the
// current round has already run for that long.
func (q *catchUpQueue) wait(ctx context.Context, round func()) bool {
	q.mu.Lock()
	if q.runningSince.IsZero() {
		q.runningSince = time.Now()
		go q.run(round)
	}
	if q.nextDone == nil {
		q.nextDone = make(chan struct{})
	}
	done, isOverdue := q.nextDone, time.Since(q.runningSince) >= tryCatchUpTimeout
	q.mu.Unlock()
	if isOverdue {
		return false
	}
	select {
	case <-done:
		return true
	case <-time.After(tryCatchUpTimeout):
	case <-ctx.Done():
	}
	return false
}

// run calls round until no caller has asked for another.
func (q *catchUpQueue) run(round func()) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for q.nextDone != nil {
		done := q.nextDone
		q.nextDone = nil
		q.runningSince = time.Now()
		q.mu.Unlock()
		round()
		close(done)
		q.mu.Lock()
	}
	q.runningSince = time.Time{}
}
