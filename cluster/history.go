package cluster

import (
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"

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

// logEntryID returns a number that distinguishes l from other entries with the same index and term.
// The leader sets AppendedAt, in nanoseconds. The data of a configuration is left out, because in
// tests each member encodes the first one itself.
func logEntryID(l *raft.Log) uint64 {
	id := uint64(l.AppendedAt.UnixNano())
	if l.Type == raft.LogCommand {
		id ^= uint64(crc32.ChecksumIEEE(l.Data)) << 32
	}
	return id
}

// describeHistoryConflict explains how this node's log differs from the history up to pos, or
// returns "" if it contains that history.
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

// verifyHistory checks the reply of the member with the given ID, which was requested while this
// node was the leader of term. If the member has applied other entries, this node fences itself.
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

// verifyFollower checks the history of a member before this node, the leader of term, sends it
// entries or a snapshot.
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

// isForgotten reports whether a peer that this node does not know as a member has applied
// entries that are not in this node's history, as it has if this node's disk was restored to a time
// before the peer joined. The history of a deleted node, in contrast, is part of the cluster's.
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
	return st.History().Contradicts(p) || n.isLeader() && p.Index > n.raft().LastIndex() // a follower may lag
}

// originEntryTag is the first byte of the log entry that carries the [state.Origin].
const originEntryTag = 'O'

// newOriginEntry returns the data of a log entry with a new origin. An entry's ID cannot serve as
// the origin, because hellos reveal it, and because it is a time that an attacker can guess.
func newOriginEntry() []byte {
	var origin state.Origin
	rand.Read(origin[:])
	return append([]byte{originEntryTag}, origin[:]...)
}

func isOriginEntry(l *raft.Log) bool {
	return l.Type == raft.LogCommand && len(l.Data) == 1+len(state.Origin{}) && l.Data[0] == originEntryTag
}

// originProof returns the [peer.Hello.OriginProof] of the node with the given ID. Nonmembers also
// receive hellos, so it depends on the ID, which keeps them from echoing it.
func originProof(st state.State, id string) uint64 {
	origin := st.History().Origin()
	mac := hmac.New(sha256.New, origin[:])
	mac.Write([]byte(id))
	return binary.BigEndian.Uint64(mac.Sum(nil))
}

// joinedInUnknownHistory reports whether a peer has received this cluster's log in the current
// epoch, although it never was a member according to st. That excludes the nonmembers that must not
// be able to stop the cluster: a deleted node, whatever it claims, a node from before a recovery,
// and a node of a lost cluster that had the same CA.
func joinedInUnknownHistory(st state.State, id string, remote peer.Hello) bool {
	hasSameOrigin := !st.History().Origin().IsZero() && remote.OriginProof == originProof(st, id)
	return remote.Epoch == st.RecoveryEpoch() && hasSameOrigin && !st.History().WasEverMember(id)
}

// handleForgotten acts on a nonmember's proof, if it has one, that this node has lost committed
// entries. A leader fences itself, and a follower raises an issue.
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
