package cluster

import (
	"cmp"
	"context"
	"sync"
	"time"

	"authd/state"
)

const (
	// peerCheckInterval is how often the leader compares its clock and its history with those of
	// the other members. While no majority of the clocks matches cluster time, it retries after
	// minPeerCheckBackoff, doubling up to maxPeerCheckBackoff.
	peerCheckInterval   = time.Minute
	minPeerCheckBackoff = time.Second
	maxPeerCheckBackoff = 10 * time.Second
)

// A peerCheckRequest asks a member for its clocks and its position in the log.
type peerCheckRequest struct {
	// LeaderTime is the cluster time in Unix milliseconds if the caller is the leader and has
	// passed its startup checks. Otherwise it is 0.
	LeaderTime   int64  `cbor:"1,keyasint,omitempty"`
	Term         uint64 `cbor:"2,keyasint,omitempty"` // the caller's Raft term
	ClockSettled bool   `cbor:"3,keyasint,omitempty"`

	Signers []SignerContact `cbor:"4,keyasint,omitempty"` // see [SignerContact]
}

type peerCheckResponse struct {
	// Both times are in Unix milliseconds. MeasuredTime is 0 if the node has no state.
	WallClock    int64 `cbor:"1,keyasint"`
	MeasuredTime int64 `cbor:"2,keyasint"`
	// Position is the last entry that the node has applied. Term is its Raft term after that.
	Position     state.LogPosition `cbor:"3,keyasint"`
	Term         uint64            `cbor:"4,keyasint"`
	Fenced       bool              `cbor:"5,keyasint,omitempty"`
	ClockSettled bool              `cbor:"6,keyasint,omitempty"`
	Signers      []SignerContact   `cbor:"7,keyasint,omitempty"`
}

// A peerChecker compares the leader's clock and history with those of the other members.
//
// A node that becomes the leader directly after it has started knows neither how long it was down
// nor whether its disk is current. It accepts writes only after it has asked the other members.
type peerChecker struct {
	node *Node

	requested chan struct{} // wakes run
	// mayReplicate is closed once this process, as the leader, has found no conflicting history, and
	// acceptsWrites once it has also corrected cluster time. Hearing from another leader that has
	// passed the checks closes both.
	mayReplicate, acceptsWrites         chan struct{}
	mayReplicateOnce, acceptsWritesOnce sync.Once
}

func newPeerChecker(n *Node) *peerChecker {
	return &peerChecker{
		node:          n,
		requested:     make(chan struct{}, 1),
		mayReplicate:  make(chan struct{}),
		acceptsWrites: make(chan struct{}),
	}
}

// request asks for the next comparison of the members' clocks and logs to run soon.
func (p *peerChecker) request() {
	select {
	case p.requested <- struct{}{}:
	default:
	}
}

func (p *peerChecker) allowReplication() { p.mayReplicateOnce.Do(func() { close(p.mayReplicate) }) }

func (p *peerChecker) markPassed() {
	p.allowReplication()
	p.acceptsWritesOnce.Do(func() { close(p.acceptsWrites) })
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// waitAsLeader waits until done is closed, and reports whether it is. It gives up when ctx is done
// or this node is no longer the leader.
func (p *peerChecker) waitAsLeader(ctx context.Context, done <-chan struct{}) bool {
	n := p.node
	for !isClosed(done) {
		if ctx.Err() != nil || n.ctx.Err() != nil || !n.isLeader() {
			return false
		}
		select {
		case <-done:
		case <-time.After(proposeRetryDelay):
		}
	}
	return true
}

// handle serves the leader's periodic check of this node. It replies with this node's clocks, the
// last log entry that it has applied, and the mail servers that it has heard from. If the request
// comes from the current leader, this node also adopts the cluster time in it.
func (p *peerChecker) handle(peerID string, req peerCheckRequest) peerCheckResponse {
	n := p.node
	isFromLeader := n.raft() == nil || (req.Term >= n.raft().CurrentTerm() && cmp.Or(n.Leader(), peerID) == peerID)
	if req.LeaderTime != 0 && isFromLeader {
		n.clock.adoptLeaderTime(time.UnixMilli(req.LeaderTime), req.ClockSettled)
		p.markPassed()
	}
	n.signers.record(req.Signers...)
	wall, measured := n.clock.readings()
	r := peerCheckResponse{
		Signers:   n.pollingSigners(),
		WallClock: wall.UnixMilli(),
		Position:  n.State().History().Position(),
		Fenced:    n.raft() == nil || n.fence.err() != nil,
	}
	if !r.Fenced {
		r.Term = n.raft().CurrentTerm()
	}
	if n.State().Time() > 0 {
		r.MeasuredTime = measured.UnixMilli()
		r.ClockSettled = n.clock.isSettled()
	}
	return r
}

func (p *peerChecker) newRequest() (req peerCheckRequest) {
	n := p.node
	if n.isLeader() && isClosed(p.acceptsWrites) {
		_, measured := n.clock.readings()
		req.LeaderTime = measured.UnixMilli()
		req.ClockSettled = n.clock.isSettled()
		req.Term = n.raft().CurrentTerm()
		req.Signers = n.pollingSigners()
	}
	return req
}

// A peerCheck is the leader's result of asking all members for their clocks and their positions in
// the log.
type peerCheck struct {
	replies   map[string]peerCheckResponse // by ID, without this node and those that did not respond
	clocks    []clockSample                // of this node and those that responded
	numVoters int
}

// poll asks the other members for their clocks and positions, and waits at most statusRPCTimeout.
func (p *peerChecker) poll(ctx context.Context) peerCheck {
	n := p.node
	_, start := n.clock.readings()
	check := peerCheck{
		replies: pollMembers[peerCheckResponse](ctx, n.Members, n.Members.listOthers(), rpcPeerCheck, p.newRequest()),
	}
	wall, end := n.clock.readings()
	for _, m := range n.Members.list() {
		if m.Voter {
			check.numVoters++
		}
		sample := clockSample{id: m.ID, voter: m.Voter}
		if r, ok := check.replies[m.ID]; ok {
			sample.offset = offsetOutside(time.UnixMilli(r.WallClock), start, end)
			sample.settled = r.ClockSettled
			sample.measuredOffset = offsetOutside(time.UnixMilli(r.MeasuredTime), start, end)
		} else if m.ID == n.config.ID {
			sample.offset = wall.Sub(end)
		} else {
			continue
		}
		check.clocks = append(check.clocks, sample)
	}
	return check
}

// run checks the other members periodically, and on request, while this node is the leader.
func (p *peerChecker) run() {
	n := p.node
	backoff := minPeerCheckBackoff
	for n.ctx.Err() == nil {
		delay := n.tuning.peerCheckInterval
		if n.isLeader() && !p.checkAsLeader() {
			delay = backoff
			backoff = min(2*backoff, maxPeerCheckBackoff)
		} else {
			backoff = minPeerCheckBackoff
		}
		select {
		case <-time.After(delay):
		case <-p.requested:
		case <-n.ctx.Done():
		}
	}
}

// checkAsLeader checks the other members and acts on the result. It reports whether the next check
// can wait for the usual interval.
func (p *peerChecker) checkAsLeader() bool {
	n := p.node
	term := n.raft().CurrentTerm()
	if !n.isLeader() || n.raft().CurrentTerm() != term {
		return false
	}
	check := p.poll(n.ctx)
	for id, r := range check.replies {
		if p.verifyHistory(id, r, term) != nil {
			return false
		}
		n.signers.record(r.Signers...)
	}
	p.allowReplication()
	jumpTo, agreed := n.clock.correct(n.State(), check.clocks, check.numVoters)
	if !jumpTo.IsZero() {
		ctx, cancel := context.WithTimeout(n.ctx, internalWriteTimeout)
		defer cancel()
		if _, _, err := n.Propose(ctx, Actor{ID: "clock"}, state.AdvanceTime{To: jumpTo.Unix()}); err != nil {
			n.logger.Warn("advancing cluster time", "error", err)
			return false
		}
	}
	if !isClosed(p.acceptsWrites) || !jumpTo.IsZero() {
		p.markPassed()
		p.request() // sends the time to the other members
	}
	return agreed
}
