package cluster

import (
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// An unreachablePeers lets replication to a peer resume as soon as the peer is reachable again.
//
// hashicorp/raft backs off after each failed attempt, for up to ten seconds. A restarted node would
// wait that long before it could open its DNS listeners. The transport therefore blocks Raft's next
// attempt while a peer is unreachable, and releases it when a heartbeat succeeds or the peer
// requests this node's status.
//
// Snapshots are not blocked, because a blocked snapshot would stay open and keep its disk space.
type unreachablePeers struct {
	// mu guards wakeByPeer, which has a channel for each unreachable peer. The channel is closed
	// when the peer becomes reachable.
	mu         sync.Mutex
	wakeByPeer map[raft.ServerID]chan struct{}
}

var errPeerUnreachable = errors.New("replication ended while the peer was unreachable")

// recordResult marks a peer as reachable or unreachable according to the error of an RPC.
func (c *unreachablePeers) recordResult(id raft.ServerID, err error) {
	if err == nil {
		c.markReachable(id)
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.wakeByPeer[id] == nil {
		c.wakeByPeer[id] = make(chan struct{})
	}
}

// markReachable releases the RPCs that wait for the peer.
func (c *unreachablePeers) markReachable(id raft.ServerID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if ch := c.wakeByPeer[id]; ch != nil {
		close(ch)
		delete(c.wakeByPeer, id)
	}
}

// waitUntilReachable blocks while a peer is unreachable. It returns an error if this node stops
// replicating to the peer, or is fenced or closed.
func (t *raftTransport) waitUntilReachable(id raft.ServerID, target raft.ServerAddress) error {
	t.unreachablePeers.mu.Lock()
	reachable := t.unreachablePeers.wakeByPeer[id]
	t.unreachablePeers.mu.Unlock()
	if reachable == nil {
		return nil
	}
	tick := time.NewTicker(t.node.tuning.leaderLeaseTimeout)
	defer tick.Stop()
	for {
		select {
		case <-reachable:
			return nil
		case <-tick.C:
			isTarget := func(m Member) bool { return m.ID == string(id) && toRaftServer(m).Address == target }
			if !t.node.isLeader() || !slices.ContainsFunc(t.node.Members.list(), isTarget) {
				return errPeerUnreachable
			}
		case <-t.node.fence.tripped:
			return errPeerUnreachable
		case <-t.node.ctx.Done():
			return errPeerUnreachable
		}
	}
}
