package cluster

import (
	"github.com/hashicorp/raft"
)

// A leader whose disk has stalled cannot use Raft's leadership transfer, because Raft's main
// goroutine is blocked on the disk. It stops sending heartbeats instead (see [raftTransport]). The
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
		err := n.raftTransport.TimeoutNow(raft.ServerID(target.ID), toRaftServer(target).Address, &req, new(raft.TimeoutNowResponse))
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
