package cluster

import (
	"bytes"
	"cmp"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// A failureDetector lets followers notice quickly that their leader is gone, and agree on which of
// them starts the election.
//
// hashicorp/raft is slow on its own. It may need three heartbeat timeouts to notice an unresponsive
// leader. The first follower to notice is then denied its pre-vote, because the others still have a
// leader, and waits one or two more election timeouts.
//
// The detector monitors the time of the last contact continuously. If the leader's connections have
// closed, its process has probably exited, and a shorter timeout applies. A node that receives a
// pre-vote request while its own leader is unresponsive gives up on the leader too, and lets the
// candidate go first.
//
// This changes only when an election starts, which Raft leaves to chance. The votes still decide
// the winner.
//
// Without the detector, the first write after a leader's crash took 4.7 s (median) and 8.8 s (99th
// percentile). With it, the write takes about one second.
type failureDetector struct {
	node *Node
	// isConnected reports whether the given node has an open Raft connection to this one.
	isConnected func(id string) bool

	// mu guards the fields below.
	mu                      sync.Mutex
	followerSince           time.Time // when this node last became a follower
	heartbeatTimeoutLowered bool      // Raft's heartbeat timeout is shortened
	lastElectionTriggerAt   time.Time // when triggerElectionTimeout last took effect
	// Added to the timeout, so that followers do not all campaign at once.
	jitter              time.Duration
	deferCandidacyUntil time.Time                  // until then, another candidate goes first
	lastPreVote         raft.RequestPreVoteRequest // this node's most recent request
	lastPreVoteAt       time.Time
	// steppedDownForStall is set once this node has given up leadership during the current disk
	// stall.
	steppedDownForStall bool
}

func newFailureDetector(n *Node) *failureDetector {
	d := &failureDetector{node: n, isConnected: n.peerTransport.HasRaftConnFrom, followerSince: time.Now()}
	d.drawJitter()
	return d
}

// drawJitter chooses the jitter for the next election. The caller must hold d.mu if d is in use.
func (d *failureDetector) drawJitter() {
	d.jitter = rand.N(d.node.tuning.heartbeatTimeout / detectorJitterDivisor)
}

// The failure detector derives its durations by dividing the heartbeat timeout by these values.
const (
	detectorTickDivisor            = 40 // interval between checks
	detectorJitterDivisor          = 8
	maxTriggersPerHeartbeatTimeout = 4  // shortest interval between triggered timeouts
	detectorDeferDivisor           = 20 // how long to defer to a candidate, and how long a pre-vote counts as in flight
)

func (d *failureDetector) run() {
	st := d.node.State()
	if st.Bootstrapped() && st.History().Position().Index == 0 && d.node.raft().LastIndex() == st.Index() {
		// A cluster that was just created has no leader to wait for.
		d.mu.Lock()
		d.triggerElectionTimeout()
		d.mu.Unlock()
	}
	for range ticks(d.node.ctx, d.node.tuning.heartbeatTimeout/detectorTickDivisor) {
		if d.node.fence.err() != nil {
			return
		}
		d.checkLeader()
		d.node.leaderJobRunner.sync()
	}
}

// checkLeader triggers an election if the leader has been unresponsive for too long. If this node
// is the leader and its disk has stalled, it steps down.
func (d *failureDetector) checkLeader() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.stepDownIfStalled()
	t := &d.node.tuning
	elapsed, leader := d.timeSinceContact()
	if elapsed < t.leaderLeaseTimeout {
		d.restoreHeartbeatTimeout()
		return
	}
	limit := t.heartbeatTimeout
	if leader != "" && !d.isConnected(leader) {
		limit = t.leaderLeaseTimeout
	}
	if elapsed >= limit+d.jitter {
		d.triggerElectionTimeout()
	}
}

// timeSinceContact returns the time since this follower last heard from its leader, and the
// leader's ID. It returns 0 if this node is not a follower. The caller must hold d.mu.
func (d *failureDetector) timeSinceContact() (time.Duration, string) {
	r := d.node.raft()
	if r.State() != raft.Follower {
		d.followerSince = time.Now()
		return 0, ""
	}
	lastContact := r.LastContact()
	if lastContact.Before(d.followerSince) {
		lastContact = d.followerSince
	}
	_, id := r.LeaderWithID()
	return time.Since(lastContact), string(id)
}

// triggerElectionTimeout makes Raft check at once whether the leader has been silent for too long,
// and start an election if so. Raft has no method for that, but makes the check whenever its
// heartbeat timeout is shortened. So the function lowers that timeout to the leader lease timeout,
// the least that Raft allows. The caller must hold d.mu.
func (d *failureDetector) triggerElectionTimeout() {
	t := &d.node.tuning
	if time.Since(d.lastElectionTriggerAt) < t.heartbeatTimeout/maxTriggersPerHeartbeatTimeout {
		return
	}
	d.lastElectionTriggerAt = time.Now()
	d.heartbeatTimeoutLowered = true
	d.drawJitter()
	d.setHeartbeatTimeout(t.heartbeatTimeout)
	d.setHeartbeatTimeout(t.leaderLeaseTimeout)
}

// restoreHeartbeatTimeout restores the heartbeat timeout that triggerElectionTimeout shortened. The
// caller must hold d.mu.
func (d *failureDetector) restoreHeartbeatTimeout() {
	if d.heartbeatTimeoutLowered {
		d.heartbeatTimeoutLowered = false
		d.lastElectionTriggerAt = time.Time{}
		d.setHeartbeatTimeout(d.node.tuning.heartbeatTimeout)
	}
}

func (d *failureDetector) setHeartbeatTimeout(timeout time.Duration) {
	c := d.node.raft().ReloadableConfig()
	c.HeartbeatTimeout = timeout
	if err := d.node.raft().ReloadConfig(c); err != nil {
		d.node.logger.Error("changing the heartbeat timeout", "error", err)
	}
}

// suspectsLeader reports whether the leader has been unresponsive for at least half of Raft's
// leader lease timeout. While it has, incoming pre-vote requests are delayed.
func (d *failureDetector) suspectsLeader() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	elapsed, leader := d.timeSinceContact()
	return leader != "" && elapsed >= d.node.tuning.leaderLeaseTimeout/2
}

// waitWhileLeaderSuspected delays a candidate's pre-vote request, which Raft would deny while this
// node still has a leader. It waits until this node has either heard from its silent leader again
// or given up on it, for at most Raft's leader lease timeout. If this node gives up, and the
// candidate's log is at least as long as its own, it postpones its own candidacy, so that the two
// do not split the vote.
func (d *failureDetector) waitWhileLeaderSuspected(req *raft.RequestPreVoteRequest, stop <-chan struct{}) {
	t := &d.node.tuning
	tick := time.NewTicker(t.leaderLeaseTimeout / 100)
	defer tick.Stop()
	for deadline := time.Now().Add(t.leaderLeaseTimeout); d.suspectsLeader() && time.Now().Before(deadline); {
		d.mu.Lock()
		if elapsed, _ := d.timeSinceContact(); elapsed >= t.leaderLeaseTimeout {
			if req.LastLogIndex >= d.node.raft().LastIndex() {
				d.deferCandidacyUntil = time.Now().Add(t.heartbeatTimeout / detectorDeferDivisor)
			}
			d.triggerElectionTimeout()
		}
		d.mu.Unlock()
		select {
		case <-tick.C:
		case <-stop:
			return
		}
	}
}

// allowPreVote reports whether this node may send the pre-vote request req, and records it if so.
// It may not while it has postponed its candidacy to let another candidate win, or while a majority
// cannot connect to it.
func (d *failureDetector) allowPreVote(req *raft.RequestPreVoteRequest) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	if time.Now().Before(d.deferCandidacyUntil) || d.node.reachability.isAvoidingCandidacy() {
		return false
	}
	d.lastPreVote, d.lastPreVoteAt = *req, time.Now()
	return true
}

// outranksCandidate reports whether this node has a pre-vote of its own in flight that takes
// priority over req. Without this order, two candidates could each vote for themselves, and neither
// would win.
func (d *failureDetector) outranksCandidate(req *raft.RequestPreVoteRequest) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	if time.Since(d.lastPreVoteAt) > d.node.tuning.heartbeatTimeout/detectorDeferDivisor {
		return false
	}
	return cmp.Or(
		cmp.Compare(d.lastPreVote.LastLogTerm, req.LastLogTerm),
		cmp.Compare(d.lastPreVote.LastLogIndex, req.LastLogIndex),
		bytes.Compare(d.lastPreVote.ID, req.ID),
	) > 0
}

// A leader whose disk has stalled cannot use Raft's leadership transfer, because Raft's main
// goroutine is blocked on the disk. [raftTransport.AppendEntries] stops its heartbeats instead. The
// followers would notice that only after the heartbeat timeout, so the leader also sends TimeoutNow
// to the voter with the longest log (Raft dissertation, section 3.10). This is safe, because a
// voter that lacks a committed entry cannot be elected. If the RPC is lost, the missing heartbeats
// have the same effect.
//
// A process that was suspended for a while also concludes that its disk stalled, and by then
// another node may be the leader. The receiver of TimeoutNow therefore starts an election only if
// it knows no other leader.

// stepDownIfStalled gives up leadership if this node's disk has stalled, once per stall. Pending
// writes fail with an unknown outcome, because the next leader may have them. The caller must hold
// d.mu.
func (d *failureDetector) stepDownIfStalled() {
	n := d.node
	if !n.isDiskStalled() {
		d.steppedDownForStall = false
		return
	}
	if d.steppedDownForStall || n.raft().State() != raft.Leader {
		return
	}
	d.steppedDownForStall = true
	n.proposalBatcher.failPending()
	target, ok := n.raftTransport.leadershipTransferTarget(n.raft().CurrentTerm(), n.config.ID, n.Members.list())
	n.logger.Error("disk stalled; stepping down as leader", "timeout", n.tuning.diskStallTimeout, "to", target.ID)
	if !ok {
		return
	}
	n.wg.Go(func() {
		req := raft.TimeoutNowRequest{RPCHeader: raft.RPCHeader{
			ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(n.config.ID),
			Addr: n.raftTransport.EncodePeer(raft.ServerID(n.config.ID), n.raftTransport.LocalAddr()),
		}}
		err := n.raftTransport.TimeoutNow(raft.ServerID(target.ID), toRaftServer(target).Address, &req,
			new(raft.TimeoutNowResponse))
		if err != nil {
			n.logger.Warn("leadership transfer after disk stall failed", "to", target.ID, "error", err)
		}
	})
}

// leadershipTransferTarget returns the voter that is known to have replicated the most of this
// leader's log in term. It returns false if the voters that follow this leader are not a majority,
// because a candidate that cannot win would only raise the term.
func (t *raftTransport) leadershipTransferTarget(term uint64, self string, members []Member) (target Member, ok bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	voters, numFollowing := 0, 0
	var highestIndex uint64
	for _, m := range members {
		if !m.Voter {
			continue
		}
		voters++
		f := t.followers[raft.ServerID(m.ID)]
		if m.ID == self || f == nil || f.term != term {
			continue
		}
		numFollowing++
		if f.matchIndex >= highestIndex {
			target, highestIndex = m, f.matchIndex
		}
	}
	if numFollowing <= voters/2 {
		return Member{}, false
	}
	return target, true
}
