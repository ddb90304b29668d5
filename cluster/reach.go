package cluster

import (
	"errors"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// reach sends a peer the missing log entries as soon as the peer is back.
//
// The library alone would wait longer after each failed try, up to ten seconds. A node that
// restarts would wait as long before it can open its DNS listeners. So while a peer is
// unreachable, reach delays the library's next try. It ends the delay with the first heartbeat
// that arrives, or when the peer asks this node something.
//
// Snapshots are not delayed, because a delayed snapshot stays open and keeps its disk space.
type peerCatchUp struct {
	// mu guards back. It has a channel for each unreachable peer, closed when the peer is back.
	mu          sync.Mutex
	unreachable map[raft.ServerID]chan struct{}
}

var errPeerUnreachable = errors.New("the peer was not reached again before this node's part ended")

// tried notes how an exchange with a peer went.
func (c *peerCatchUp) recordResult(id raft.ServerID, err error) {
	if err == nil {
		c.markReachable(id)
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.unreachable[id] == nil {
		c.unreachable[id] = make(chan struct{})
	}
}

// reached notes that a peer is reachable again.
func (c *peerCatchUp) markReachable(id raft.ServerID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if ch := c.unreachable[id]; ch != nil {
		close(ch)
		delete(c.unreachable, id)
	}
}

// hold waits while a peer is unreachable. It gives up when this node no longer leads, or no
// longer has the peer as a member.
func (t *transport) waitUntilReachable(id raft.ServerID, target raft.ServerAddress) error {
	t.catchUp.mu.Lock()
	reachable := t.catchUp.unreachable[id]
	t.catchUp.mu.Unlock()
	if reachable == nil {
		return nil
	}
	tick := time.NewTicker(t.pollInterval)
	defer tick.Stop()
	for {
		select {
		case <-reachable:
			return nil
		case <-tick.C:
			if !t.replicatesTo(id, target) {
				return errPeerUnreachable
			}
		case <-t.fence.tripped:
			return errPeerUnreachable
		case <-t.nodeDone:
			return errPeerUnreachable
		}
	}
}

// feeds says whether this node leads and has a member at an address.
func (n *Node) replicatesTo(id raft.ServerID, target raft.ServerAddress) bool {
	if !n.isLeader() {
		return false
	}
	for _, m := range n.Members.list() {
		if m.ID == string(id) {
			return m.Address == string(target)
		}
	}
	return false
}
