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
const changeTime = 30 * time.Second

const (
	findTime  = 15 * time.Second // how long a leader may take to be elected after a member was found
	findTries = 3
)

// changeOp is a change of membership or leadership. Values are spoken between
// releases: never renumber.
type changeOp uint8

const (
	changeAdd      changeOp = 1
	changeRemove   changeOp = 2
	changeTransfer changeOp = 3
)

type changeAsk struct {
	Op     changeOp `cbor:"1,keyasint"`
	Member Member   `cbor:"2,keyasint"`
}

// Add adds a node as a voter or non-voter, or changes a member's address or vote.
func (ms *Members) Add(ctx context.Context, m Member) error {
	if m.ID == "" || m.Address == "" {
		return fmt.Errorf("adding node %q at %q: both are needed", m.ID, m.Address)
	}
	if contains(ms.all(), m.ID) && m.ID != ms.self {
		if err := ms.find(ctx, m); err != nil {
			return err
		}
	}
	return ms.changeAnywhere(ctx, changeAsk{Op: changeAdd, Member: m})
}

// find connects to a member at an address that may be new. If all nodes have moved, they elect a leader once a majority has found each other,
// and find waits for that.
func (ms *Members) find(ctx context.Context, m Member) error {
	ctx, cancel := context.WithTimeout(ctx, findTime)
	defer cancel()
	ms.link.SetPeerAddress(m.ID, m.Address)
	tick := time.NewTicker(askTime)
	defer tick.Stop()
	for missed := 0; ms.leadership.Leader() == ""; {
		if len(ms.ask(ctx, []Member{m})) == 0 { // otherwise both now know where the other is
			missed++
		}
		if missed == findTries {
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
	if !contains(ms.all(), id) {
		return fmt.Errorf("removing node %q: not a member", id)
	}
	return ms.changeAnywhere(ctx, changeAsk{Op: changeRemove, Member: Member{ID: id}})
}

// TransferLeader hands leadership to another voter; empty: the best one.
func (ms *Members) TransferLeadership(ctx context.Context, id string) error {
	return ms.changeAnywhere(ctx, changeAsk{Op: changeTransfer, Member: Member{ID: id}})
}

// changeAnywhere makes the change here or at the leader.
func (ms *Members) changeAnywhere(ctx context.Context, a changeAsk) error {
	ctx, cancel := context.WithTimeout(ctx, changeTime)
	defer cancel()
	if ms.leadership.leads() {
		return ms.change(ctx, a)
	}
	leader := ms.leadership.Leader()
	if leader == "" || leader == ms.self {
		return kindError{ErrNoLeader, nil}
	}
	err := ms.call(ctx, leader, callChange, a, nil)
	if errors.Is(err, peer.ErrNotSent) {
		return kindError{ErrNoLeader, err}
	}
	return err
}

// change makes a change on the leader.
func (ms *Members) change(ctx context.Context, a changeAsk) error {
	if !ms.leadership.leads() {
		return kindError{ErrNoLeader, fmt.Errorf("node %s does not lead", ms.self)}
	}
	s := server(a.Member)
	if a.Op == changeAdd && !contains(ms.all(), a.Member.ID) {
		ms.silent.add(a.Member.ID)
	}
	var f raft.Future
	switch {
	case a.Op == changeAdd && a.Member.Voter:
		f = ms.leadership.raft().AddVoter(s.ID, s.Address, 0, enqueueTime)
	case a.Op == changeAdd && ms.votes(a.Member.ID):
		f = ms.leadership.raft().DemoteVoter(s.ID, 0, enqueueTime)
	case a.Op == changeAdd:
		f = ms.leadership.raft().AddNonvoter(s.ID, s.Address, 0, enqueueTime)
	case a.Op == changeRemove:
		f = ms.leadership.raft().RemoveServer(s.ID, 0, enqueueTime)
	case a.Op == changeTransfer:
		return ms.transfer(ctx, a.Member.ID)
	default:
		return fmt.Errorf("change %d is not known here; upgrade node %s", a.Op, ms.self)
	}
	if err := ms.leadership.await(ctx, f); err != nil {
		return writeError(err)
	}
	if a.Op == changeRemove {
		ms.link.Disconnect(a.Member.ID)
		if a.Member.ID == ms.self {
			go ms.forget(a.Member.ID) // the next leader does it, once there is one
		} else {
			ms.forget(a.Member.ID) // before anybody hears of the removal, and invites a new node with this name
		}
		ms.afterRemoval(ctx)
		return ms.met.set(a.Member.ID, false)
	}
	return nil
}

// afterRemoval makes the number of votes odd at once. keepVotes would do it too, but by then another node may have failed.
func (ms *Members) afterRemoval(ctx context.Context) {
	if !ms.leadership.leads() {
		return // it removed itself: the next leader does it
	}
	if err := ms.makeVotesOdd(ctx); err != nil {
		ms.logger.Warn("changing which nodes vote after a removal", "error", err)
	}
}

// forget removes from the machine what it says about a removed node: its invitation, that it is off, that it never votes. An operator may
// give the same name to another node later.
func (ms *Members) forget(id string) {
	commands := []state.Command{nodes.CloseInvitation{ID: id, Removed: true}}
	if _, ok := ms.data.State().Nodes().MarkedDown(id); ok {
		commands = append(commands, nodes.MarkDown{Node: id})
	}
	ctx, cancel := context.WithTimeout(ms.life, changeTime)
	defer cancel()
	if _, _, err := ms.data.Propose(ctx, Actor{ID: "members"}, commands...); err != nil {
		ms.logger.Warn("forgetting a node that was removed", "peer", id, "error", err)
	}
}

// transfer hands leadership to a voter. If none is named, it picks the one with most of the log
// among those that answer. The library alone could pick a node that is down.
func (ms *Members) transfer(ctx context.Context, to string) error {
	if to == ms.self {
		return nil
	}
	var target Member
	var furthest uint64
	replies := ms.ask(ctx, ms.others())
	for _, m := range ms.others() {
		r, healthy := replies[m.ID]
		switch {
		case m.ID == to && !m.Voter:
			return fmt.Errorf("transferring leadership to %s: not a voter", to)
		case m.ID == to:
			target = m
		case to == "" && m.Voter && healthy && !r.Fenced && !r.DiskLow && (target.ID == "" || r.AppliedIndex > furthest):
			target, furthest = m, r.AppliedIndex
		}
	}
	if target.ID == "" && to == "" {
		return errors.New("transferring leadership: no other voter answers")
	}
	if target.ID == "" {
		return fmt.Errorf("transferring leadership to %q: not a member", to)
	}
	if err := ms.leadership.await(ctx, ms.leadership.raft().LeadershipTransferToServer(raft.ServerID(target.ID), raft.ServerAddress(target.Address))); err != nil {
		return fmt.Errorf("transferring leadership to %s: %w", target.ID, err)
	}
	return nil
}
