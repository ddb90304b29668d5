package cluster

import (
	"github.com/hashicorp/raft"
)

// A leader whose disk hangs cannot hand over through the library, because the library's
// goroutine waits for the disk. So the leader stops its heartbeats (see transport). The others
// would notice that only after the heartbeat timeout. To save that time, the leader also tells
// the voter with most of its log to stand for election now (Raft dissertation, section 3.10).
// This is safe: a voter that lacks a committed entry is not elected. If the message is lost,
// the silence has the same effect.
//
// A process that was suspended for a while believes that its disk hung. By then another node
// may lead. So the node that gets the message stands for election only if nobody else leads.

// abdicate does that once for each time that the disk hangs. Writes that wait here for
// the disk are told that their outcome is unknown: the next leader may have them.
// detector.mu is held.
func (d *failureDetector) stepDownIfStalled() {
	n := d.node
	if !n.isDiskStalled() {
		d.steppedDown = false
		return
	}
	if d.steppedDown || n.raft().State() != raft.Leader {
		return
	}
	d.steppedDown = true
	n.batcher.failPending()
	target, ok := n.transport.transferTarget(n.raft().CurrentTerm(), n.config.ID, n.Members.list())
	n.logger.Error("the disk hangs: this node leads no more", "for", n.tuning.diskStallTimeout, "to", target.ID)
	if !ok {
		return
	}
	n.wg.Go(func() {
		req := raft.TimeoutNowRequest{RPCHeader: raft.RPCHeader{
			ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(n.config.ID),
			Addr: n.transport.EncodePeer(raft.ServerID(n.config.ID), n.transport.LocalAddr()),
		}}
		err := n.transport.TimeoutNow(raft.ServerID(target.ID), raft.ServerAddress(target.Address), &req, new(raft.TimeoutNowResponse))
		if err != nil {
			n.logger.Warn("handing over with a hanging disk", "to", target.ID, "error", err)
		}
	})
}

// transferTarget is the voter that is known to have most of the log of this term's leader. There
// is none where too few follow: a candidate that nobody can elect would only raise the
// term.
func (t *transport) transferTarget(term uint64, self string, members []Member) (target Member, ok bool) {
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
