package cluster

import (
	"cmp"
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"
	"sync"

	"github.com/hashicorp/raft"

	"authd/cluster/peer"
	"authd/state"
)

// This file implements the rule that a node proves that its history is the cluster's.
//
// Raft is safe only if no disk forgets what it has acknowledged. A disk that was restored from a
// snapshot does, and its node can be elected although it lacks committed entries. A leader
// therefore asks each member for the last entry that it has applied, before it replicates to that
// member and then periodically. If its own log lacks or contradicts that entry, it fences itself.
// The followers' stores also refuse to delete applied entries; see [disk.ErrApplied].

// logEntryID returns a number that distinguishes l from other entries with the same index and term,
// which can exist after a disk was rolled back or cloned. It combines the time in nanoseconds at
// which the leader appended the entry with a checksum of a command's data. It ignores the data of a
// configuration entry, because in tests each member encodes the first configuration itself.
func logEntryID(l *raft.Log) uint64 {
	id := uint64(l.AppendedAt.UnixNano())
	if l.Type == raft.LogCommand {
		id ^= uint64(crc32.ChecksumIEEE(l.Data)) << 32
	}
	return id
}

// describeHistoryConflict compares this node's log with pos, the last entry that another member has
// applied. It returns a verb for an error message: "contradicts" if this node has a different entry
// there, or "lacks" if its log does not reach that far. It returns "" if it finds no conflict.
func (p *peerChecker) describeHistoryConflict(pos state.LogPosition) string {
	n := p.node
	st := n.State()
	if st.History().Contradicts(pos) {
		return "contradicts"
	}
	if pos.Index == 0 || pos == st.History().Position() {
		return ""
	}
	var l raft.Log
	switch err := n.disk.Log.GetLog(pos.Index, &l); {
	case err == nil && l.Type != raft.LogNoop && l.Type != raft.LogBarrier:
		if l.Term != pos.Term || logEntryID(&l) != pos.EntryID {
			return "contradicts"
		}
	case pos.Index > n.State().Index():
		return "lacks" // the log has no such entry, and no snapshot can have replaced it
	}
	return ""
}

var errNewerTerm = errors.New("the peer is in a later term")

// verifyHistory checks that this node's log contains the entries that the member id has applied,
// according to its reply r. This node requested the reply as the leader of term. A leader must have
// every applied entry. So if its log lacks or contradicts one, a disk was rolled back or cloned,
// and this node leaves Raft and returns an error.
func (p *peerChecker) verifyHistory(id string, r peerCheckResponse, term uint64) error {
	n := p.node
	if r.Fenced {
		return nil // it receives no entries, and may be the one that has diverged
	}
	if r.Term > term {
		return errNewerTerm // a later leader may have committed anything
	}
	verb := p.describeHistoryConflict(r.Position)
	if verb == "" {
		return nil
	}
	if n.raft().CurrentTerm() != term {
		return errNewerTerm
	}
	cause := &divergedError{reason: fmt.Sprintf(
		"%s has applied changes up to index %d that this node's log %s. "+
			"The disk of one of the two was probably restored from a snapshot or copied", id, r.Position.Index, verb)}
	n.fence.tripAsDiverged(cause)
	return cause
}

// verifyFollower checks that this node, the leader of term, has all entries that the member id has
// applied. It runs before the leader sends that member entries or a snapshot, which could otherwise
// overwrite committed changes.
func (p *peerChecker) verifyFollower(id string, term uint64) error {
	n := p.node
	ctx, cancel := context.WithTimeout(n.ctx, raftRPCTimeout)
	defer cancel()
	var r peerCheckResponse
	if err := n.Members.call(ctx, id, rpcPeerCheck, p.newRequest(), &r); err != nil {
		return err
	}
	if r.Fenced {
		return fmt.Errorf("%s is fenced", id)
	}
	if err := p.verifyHistory(id, r, term); errors.Is(err, errNewerTerm) && r.Term > term {
		return nil // the member rejects the entries, which is how Raft learns of the later term
	} else if err != nil {
		return err
	}
	// Wait for the other members' replies, or a lagging follower could apply this node's entries
	// before a conflict is found.
	if !p.waitAsLeader(n.ctx, p.mayReplicate) {
		return ErrNoLeader
	}
	return nil
}

// isForgotten reports whether this node seems to have lost its record of the peer id: it does not
// know the peer as a member, and the peer has applied entries that this node lacks. That happens if
// this node's disk was restored to a time before the peer joined. For a peer that was merely
// deleted from the cluster, the result is false, because this node has all of that peer's entries.
func (ms *Members) isForgotten(id string, remote peer.Hello) bool {
	n := ms.node
	st := n.State()
	if remote.Diverged || remote.Epoch != st.RecoveryEpoch() {
		return false
	}
	if n.fence.divergence() != nil {
		return joinedInUnknownHistory(st, id, remote) // keeps the peer's issue raised
	}
	if !ms.isKnownNonMember(id) {
		return false
	}
	p := state.LogPosition(remote.Position)
	return st.History().Contradicts(p) || (n.isLeader() && p.Index > n.raft().LastIndex()) // a follower may lag
}

// originEntryTag is the first byte of the log entry that carries the [state.Origin], a random
// secret that tells this cluster from one that was rebuilt from its backup.
const originEntryTag = 'O'

// newOriginEntry returns the data of a log entry with a new [state.Origin], a random secret with
// which a node later proves that it has received this cluster's log. The ID of an existing entry
// could not serve as that secret: nodes reveal such IDs to every peer that connects, and an ID
// derives from a time that an attacker can guess.
func newOriginEntry() []byte {
	var origin state.Origin
	rand.Read(origin[:])
	return append([]byte{originEntryTag}, origin[:]...)
}

func isOriginEntry(l *raft.Log) bool {
	return l.Type == raft.LogCommand && len(l.Data) == 1+len(state.Origin{}) && l.Data[0] == originEntryTag
}

// originProof returns the value with which node id proves that it has received this cluster's log:
// an HMAC of id, keyed with a secret from that log, the [state.Origin]. Nodes also send their proof
// to nonmembers that connect. The proof depends on id so that those cannot send it back as their
// own.
func originProof(st state.State, id string) uint64 {
	origin := st.History().Origin()
	mac := hmac.New(sha256.New, origin[:])
	mac.Write([]byte(id))
	return binary.BigEndian.Uint64(mac.Sum(nil))
}

// joinedInUnknownHistory reports whether the peer id proves that it has received this cluster's log
// since the last recovery, although st has no record that it ever was a member. This node must then
// have lost the entries that added the peer.
//
// Such a proof makes a leader leave Raft, so other nonmembers must not be able to give it. The
// result is false for a deleted node, whatever it reports, for a node from before a recovery, and
// for a node of a lost cluster that had the same CA.
func joinedInUnknownHistory(st state.State, id string, remote peer.Hello) bool {
	hasSameOrigin := !st.History().Origin().IsZero() && remote.OriginProof == originProof(st, id)
	return remote.Epoch == st.RecoveryEpoch() && hasSameOrigin && !st.History().WasEverMember(id)
}

// handleForgotten checks whether a peer that this node does not know as a member can prove that it
// has joined the cluster. If so, this node has lost committed entries, probably because its disk
// was restored. A leader then leaves Raft, and a follower raises an issue.
func (ms *Members) handleForgotten(id string, remote peer.Hello) {
	n := ms.node
	if !joinedInUnknownHistory(n.State(), id, remote) {
		return
	}
	reason := id + " has joined the cluster, but this node's log has no record of that. " +
		"This node's disk was probably restored from a snapshot"
	if !n.isLeader() {
		n.divergenceReports.record("", "", "%s", reason)
		return
	}
	// The peer may have joined under a later leader, of which this node has yet to learn. In that
	// case, the barrier cannot be committed.
	ctx, cancel := context.WithTimeout(n.ctx, raftRPCTimeout)
	defer cancel()
	if n.waitFuture(ctx, n.raft().Barrier(raftEnqueueTimeout)) != nil || n.State().History().WasEverMember(id) {
		return
	}
	n.fence.tripAsDiverged(&divergedError{reason: reason})
}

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

// observe records that process p has connected as the node peerID. Two processes can use one ID, as
// when a machine is cloned. If p is already known to be such a duplicate, observe returns true and
// the legitimate process. If p is new, it returns false and the process that had the ID before. The
// caller must then dial that process, to tell a restart from a clone, and pass the result to
// finishProbe.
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

// checkHello uses the process IDs that a member sends when it connects to detect two processes that
// run as the same node, as on a cloned machine. It returns an error if either side of the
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

// probe dials the process that previously used the node ID peerID, to find out whether it still
// runs beside the next one. If so, two machines run as one node, and probe chooses the one to
// accept. All nodes should choose alike, so it prefers a process whose data is not known to differ
// from the cluster's, then the one at the member's address in the Raft configuration, and then the
// one that was seen first.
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
		// The previous process may still run, at another address than it advertises. If so, the
		// disconnect makes it send a new hello, and this node then probes the other process.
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
