package cluster

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"slices"
	"sync"

	"authd/cluster/peer"
)

// A cloned machine runs a second process with a node's identity. Each of the two could vote, so a
// partition could produce two leaders. Every process therefore has a random ID, which it sends in
// its hello. When a node sees a new ID for a peer, it dials the peer's previous address. If the
// previous process still answers, the new one is a duplicate. The node then rejects it and says so
// in its next hello, which makes the duplicate fence itself.

func newProcessID() uint64 {
	var b [8]byte
	rand.Read(b[:])
	return binary.BigEndian.Uint64(b[:]) | 1
}

// A peerProcess is one process that has used a peer's identity.
type peerProcess struct {
	id      uint64
	address string // advertised
}

// maxDuplicatesPerPeer limits the duplicate processes that are remembered for one peer.
const maxDuplicatesPerPeer = 8

// peerProcesses tracks the processes that have used one peer's identity.
type peerProcesses struct {
	current    peerProcess
	probed     uint64        // ID of the previous process while it is being dialed, or 0
	duplicates []peerProcess // the most recently seen is last
}

// A duplicateDetector finds processes that share a peer's identity. It is safe for concurrent use.
type duplicateDetector struct {
	node *Node

	mu     sync.Mutex
	byPeer map[string]*peerProcesses
}

// observe records a hello from process p of the given peer. It reports whether p is a known
// duplicate, and if so returns the legitimate process. If p replaces another process, it returns
// that one, and the caller must pass the result of dialing it to finishProbe.
func (d *duplicateDetector) observe(peerID string, p peerProcess) (isDuplicate bool, previous peerProcess) {
	d.mu.Lock()
	defer d.mu.Unlock()
	known := d.byPeer[peerID]
	switch {
	case known == nil:
		if d.byPeer == nil {
			d.byPeer = make(map[string]*peerProcesses)
		}
		d.byPeer[peerID] = &peerProcesses{current: p}
	case slices.Contains(known.duplicates, p):
		known.addDuplicate(p)
		return true, known.current
	case p.id != known.current.id && p.id != known.probed:
		previous, known.current = known.current, p
		known.probed = previous.id
	}
	return false, previous
}

// finishProbe records that of two processes of the given peer, winner is the legitimate one and
// duplicate is not. Both are zero if only one of them is running.
func (d *duplicateDetector) finishProbe(peerID string, winner, duplicate peerProcess) {
	d.mu.Lock()
	defer d.mu.Unlock()
	known := d.byPeer[peerID]
	known.probed = 0
	if duplicate.id != 0 {
		known.current = winner
		known.addDuplicate(duplicate)
	}
}

func (ps *peerProcesses) addDuplicate(p peerProcess) {
	ps.duplicates = append(slices.DeleteFunc(ps.duplicates, func(other peerProcess) bool { return other == p }), p)
	ps.duplicates = ps.duplicates[max(0, len(ps.duplicates)-maxDuplicatesPerPeer):]
}

// lastDuplicate returns the ID of the duplicate of the given peer that was seen last, or 0.
func (d *duplicateDetector) lastDuplicate(peerID string) uint64 {
	d.mu.Lock()
	defer d.mu.Unlock()
	if known := d.byPeer[peerID]; known != nil && len(known.duplicates) > 0 {
		return known.duplicates[len(known.duplicates)-1].id
	}
	return 0
}

// checkHello handles the process IDs in a member's hello. It returns an error if either side of the
// connection is a duplicate.
func (d *duplicateDetector) checkHello(peerID string, remote peer.Hello) error {
	if remote.DuplicateProcessID == d.node.processID {
		cause := &divergedError{
			reason: fmt.Sprintf("%s reports that another machine already runs as %s. This machine is probably a "+
				"clone or an old copy. If so, stop it for good, and replace no node", peerID, d.node.config.ID),
		}
		d.node.fence.tripAsDiverged(cause)
		return cause
	}
	p := peerProcess{remote.ProcessID, remote.Address}
	isDuplicate, previous := d.observe(peerID, p)
	if isDuplicate {
		d.report(peerID, previous, p)
		return fmt.Errorf("another machine already runs as %s", peerID)
	}
	if previous.id != 0 {
		go d.probe(peerID, previous, p, remote.Diverged)
	}
	return nil
}

// probe finds out whether the previous process of a peer is still running beside the next one. If
// so, all nodes should choose the same winner: one that has not diverged, else the one at the
// member's address in the Raft configuration, else the one that was seen first.
func (d *duplicateDetector) probe(peerID string, previous, next peerProcess, nextHasDiverged bool) {
	n := d.node
	ctx, cancel := context.WithTimeout(n.ctx, raftRPCTimeout)
	defer cancel()
	var configured string
	for _, m := range n.Members.list() {
		if m.ID == peerID {
			configured = m.Address
		}
	}
	// A hello has no address if it was sent before the node listened.
	previous.address = cmp.Or(previous.address, configured)
	hello, err := n.peerTransport.FetchHello(ctx, peerID, previous.address)
	if err != nil || hello.ProcessID != previous.id {
		d.finishProbe(peerID, peerProcess{}, peerProcess{})
		// The process may be running elsewhere than it advertises. It then has to send a new hello,
		// which repeats the comparison the other way around.
		n.peerTransport.DisconnectProcess(peerID, previous.id)
		return
	}
	winner, duplicate := previous, next
	nextIsConfigured := next.address != previous.address && next.address == configured
	if !nextHasDiverged && (hello.Diverged || nextIsConfigured) {
		winner, duplicate = next, previous
	}
	d.finishProbe(peerID, winner, duplicate)
	d.report(peerID, winner, duplicate)
	n.logger.Error("two machines run as the same node",
		"peer", peerID, "address", winner.address, "duplicate", duplicate.address)
	n.peerTransport.SetPeerAddress(peerID, winner.address)
	n.peerTransport.Disconnect(peerID)
}

func (d *duplicateDetector) report(peerID string, winner, duplicate peerProcess) {
	d.node.divergenceReports.record("the duplicate of "+peerID, CauseClone,
		"two machines run as %s. The cluster uses the one at %s. "+
			"The duplicate advertises %s, receives no updates, and may still serve revoked keys",
		peerID, winner.address, duplicate.address)
}
