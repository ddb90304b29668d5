package cluster

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"authd/cluster/peer"
	"authd/cluster/state"
	"authd/cluster/state/nodes"
)

// changeTime bounds a change of membership or leadership.
const membershipChangeTimeout = 30 * time.Second

const (
	locateTimeout     = 15 * time.Second // how long a leader may take to be elected after a member was found
	maxLocateAttempts = 3
)

// changeOp is a change of membership or leadership. Values are spoken between
// releases: never renumber.
type membershipOp uint8

const (
	opAddMember          membershipOp = 1
	opRemoveMember       membershipOp = 2
	opTransferLeadership membershipOp = 3
)

type membershipRequest struct {
	Op     membershipOp `cbor:"1,keyasint"`
	Member Member       `cbor:"2,keyasint"`
}

// Add adds a node as a voter or non-voter, or changes a member's address or vote.
func (ms *Members) Add(ctx context.Context, m Member) error {
	if m.ID == "" || m.Address == "" {
		return fmt.Errorf("adding node %q at %q: both are needed", m.ID, m.Address)
	}
	if containsMember(ms.list(), m.ID) && m.ID != ms.self {
		if err := ms.locateMember(ctx, m); err != nil {
			return err
		}
	}
	return ms.requestChange(ctx, membershipRequest{Op: opAddMember, Member: m})
}

// find connects to a member at an address that may be new. If all nodes have moved, they elect a leader once a majority has found each other,
// and find waits for that.
func (ms *Members) locateMember(ctx context.Context, m Member) error {
	ctx, cancel := context.WithTimeout(ctx, locateTimeout)
	defer cancel()
	ms.peers.SetPeerAddress(m.ID, m.Address)
	tick := time.NewTicker(statusTimeout)
	defer tick.Stop()
	for failures := 0; ms.node.Leader() == ""; {
		if len(ms.pollStatus(ctx, []Member{m})) == 0 { // otherwise both now know where the other is
			failures++
		}
		if failures == maxLocateAttempts {
			return fmt.Errorf("node %s was not reached at %s", m.ID, m.Address)
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return fmt.Errorf("node %s was reached at %s, but a majority of the voters is still missing: name the new address of another node too", m.ID, m.Address)
		}
	}
	return nil
}

// Remove removes a node. Nothing waits for it any more, so it must be off, or out of
// every address list, first.
func (ms *Members) Remove(ctx context.Context, id string) error {
	if !containsMember(ms.list(), id) {
		return fmt.Errorf("removing node %q: not a member", id)
	}
	return ms.requestChange(ctx, membershipRequest{Op: opRemoveMember, Member: Member{ID: id}})
}

// TransferLeader hands leadership to another voter; empty: the best one.
func (ms *Members) TransferLeadership(ctx context.Context, id string) error {
	return ms.requestChange(ctx, membershipRequest{Op: opTransferLeadership, Member: Member{ID: id}})
}

// changeAnywhere makes the change here or at the leader.
func (ms *Members) requestChange(ctx context.Context, req membershipRequest) error {
	ctx, cancel := context.WithTimeout(ctx, membershipChangeTimeout)
	defer cancel()
	if ms.node.isLeader() {
		return ms.changeAsLeader(ctx, req)
	}
	leader := ms.node.Leader()
	if leader == "" || leader == ms.self {
		return classifiedError{ErrNoLeader, nil}
	}
	err := ms.call(ctx, leader, rpcChangeMembership, req, nil)
	if errors.Is(err, peer.ErrNotSent) {
		return classifiedError{ErrNoLeader, err}
	}
	return err
}

// change makes a change on the leader.
func (ms *Members) changeAsLeader(ctx context.Context, req membershipRequest) error {
	if !ms.node.isLeader() {
		return classifiedError{ErrNoLeader, fmt.Errorf("node %s does not lead", ms.self)}
	}
	s := toRaftServer(req.Member)
	if req.Op == opAddMember && !containsMember(ms.list(), req.Member.ID) {
		ms.heartbeats.markAdded(req.Member.ID)
	}
	var f raft.Future
	switch {
	case req.Op == opAddMember && req.Member.Voter:
		f = ms.node.raft().AddVoter(s.ID, s.Address, 0, enqueueTimeout)
	case req.Op == opAddMember && ms.isVoter(req.Member.ID):
		f = ms.node.raft().DemoteVoter(s.ID, 0, enqueueTimeout)
	case req.Op == opAddMember:
		f = ms.node.raft().AddNonvoter(s.ID, s.Address, 0, enqueueTimeout)
	case req.Op == opRemoveMember:
		f = ms.node.raft().RemoveServer(s.ID, 0, enqueueTimeout)
	case req.Op == opTransferLeadership:
		return ms.transferAsLeader(ctx, req.Member.ID)
	default:
		return fmt.Errorf("change %d is not known here; upgrade node %s", req.Op, ms.self)
	}
	if err := ms.node.waitFuture(ctx, f); err != nil {
		return classifyRaftError(err)
	}
	if req.Op == opRemoveMember {
		ms.peers.Disconnect(req.Member.ID)
		if req.Member.ID == ms.self {
			go ms.clearNodeRecords(req.Member.ID) // the next leader does it, once there is one
		} else {
			ms.clearNodeRecords(req.Member.ID) // before anybody hears of the removal, and invites a new node with this name
		}
		ms.rebalanceAfterRemoval(ctx)
		return ms.knownPeers.setKnown(req.Member.ID, false)
	}
	return nil
}

// afterRemoval makes the number of votes odd at once. keepVotes would do it too, but by then another node may have failed.
func (ms *Members) rebalanceAfterRemoval(ctx context.Context) {
	if !ms.node.isLeader() {
		return // it removed itself: the next leader does it
	}
	if err := ms.ensureOddVoters(ctx); err != nil {
		ms.logger.Warn("changing which nodes vote after a removal", "error", err)
	}
}

// forget removes from the machine what it says about a removed node: its invitation, that it is off, that it never votes. An operator may
// give the same name to another node later.
func (ms *Members) clearNodeRecords(id string) {
	commands := []state.Command{nodes.CloseInvitation{ID: id, Removed: true}}
	if _, ok := ms.replica.State().Nodes().MarkedDown(id); ok {
		commands = append(commands, nodes.MarkDown{Node: id})
	}
	ctx, cancel := context.WithTimeout(ms.nodeCtx, membershipChangeTimeout)
	defer cancel()
	if _, _, err := ms.replica.Propose(ctx, Actor{ID: "members"}, commands...); err != nil {
		ms.logger.Warn("forgetting a node that was removed", "peer", id, "error", err)
	}
}

// transfer hands leadership to a voter. If none is named, it picks the one with most of the log
// among those that answer. The library alone could pick a node that is down.
func (ms *Members) transferAsLeader(ctx context.Context, to string) error {
	if to == ms.self {
		return nil
	}
	var target Member
	var highestIndex uint64
	replies := ms.pollStatus(ctx, ms.listOthers())
	for _, m := range ms.listOthers() {
		r, responded := replies[m.ID]
		switch {
		case m.ID == to && !m.Voter:
			return fmt.Errorf("transferring leadership to %s: not a voter", to)
		case m.ID == to:
			target = m
		case to == "" && m.Voter && responded && !r.Fenced && !r.DiskLow && (target.ID == "" || r.AppliedIndex > highestIndex):
			target, highestIndex = m, r.AppliedIndex
		}
	}
	if target.ID == "" && to == "" {
		return errors.New("transferring leadership: no other voter answers")
	}
	if target.ID == "" {
		return fmt.Errorf("transferring leadership to %q: not a member", to)
	}
	if err := ms.node.waitFuture(ctx, ms.node.raft().LeadershipTransferToServer(raft.ServerID(target.ID), raft.ServerAddress(target.Address))); err != nil {
		return fmt.Errorf("transferring leadership to %s: %w", target.ID, err)
	}
	return nil
}
