package cluster

import (
	"context"
	"fmt"
	"slices"
	"time"

	"authd/cluster/state"
	"authd/cluster/state/nodes"
)

// Two voters are worse than one: both must run before anything can change. Likewise, four voters are no better than three. So the
// leader keeps the number of votes odd. A second node gets no vote until there is a third. Then both get one. If a voter is removed,
// another one loses its vote until there is a new pair. A single new node takes over the vote of one that does not answer: most often it
// replaces that machine. Nodes without a vote answer DNS like all others.

// promoteLag is how close behind the leader a node must be before it gets a vote. It must have been so for tuning.promoteAfter.
const promoteLag = 250

// joins says whether a member has used its join token and was not yet seen to have caught
// up: most often nobody has started it yet.
func joins(m state.State, member Member) bool {
	i, ok := m.Nodes().InvitationFor(member.ID)
	return ok && i.AdmittedAt != 0 && !member.Voter
}

// catchUpTime is how long a new node may take to catch up before somebody is told.
const catchUpTime = time.Hour

// lateNodes says, on the leader, which new nodes have not caught up for long. Only an operator ends that wait.
func (ms *Members) lateNodes() (list []Issue) {
	if !ms.leadership.leads() {
		return nil
	}
	m := ms.data.State()
	for _, o := range ms.others() {
		i, _ := m.Nodes().InvitationFor(o.ID)
		if _, off := m.Nodes().MarkedDown(o.ID); !off && joins(m, o) && ms.now().Sub(time.Unix(i.AdmittedAt, 0)) >= catchUpTime {
			message := fmt.Sprintf("the cluster waits for the new node %s to catch up and to answer DNS. To give it up: authd node remove %s", o.ID, o.ID)
			list = append(list, Issue{Code: "waits", Subject: o.ID, Since: i.AdmittedAt, Message: message})
		}
	}
	return list
}

// keepVotes gives and takes votes on the leader, and ends the invitations of nodes that have caught up.
func (n *Node) keepVotes() {
	tick := time.NewTicker(n.tuning.promoteEvery)
	defer tick.Stop()
	since, silentSince := map[string]time.Time{}, map[string]time.Time{}
	for {
		select {
		case <-tick.C:
		case <-n.ctx.Done():
			return
		}
		if !n.leads() {
			clear(since)
			clear(silentSince)
			continue
		}
		near := n.Members.caughtUp(n.ctx)
		if err := n.Members.settle(n.ctx, near); err != nil {
			n.logger.Warn("ending the invitation of a node that has caught up", "error", err)
		}
		ready := n.steady(near, since)
		silent := n.steady(n.Members.replaceable(n.ctx, near), silentSince)
		if err := n.Members.balance(n.ctx, ready, silent); err != nil {
			n.logger.Warn("changing which nodes vote", "error", err)
		}
	}
}

// steady leaves those nodes of a list that have been in it for tuning.promoteAfter. since has when each one got in.
func (n *Node) steady(near []Member, since map[string]time.Time) (steady []Member) {
	for id := range since {
		if !contains(near, id) {
			delete(since, id)
		}
	}
	for _, m := range near {
		if since[m.ID].IsZero() {
			since[m.ID] = time.Now()
		}
		if time.Since(since[m.ID]) >= n.tuning.promoteAfter {
			steady = append(steady, m)
		}
	}
	return steady
}

// caughtUp lists the members without a vote that answer DNS, and have nearly all that this leader has.
func (ms *Members) caughtUp(ctx context.Context) []Member {
	near := slices.DeleteFunc(slices.Clone(ms.all()), func(m Member) bool { return m.Voter })
	replies := ms.ask(ctx, near)
	return slices.DeleteFunc(near, func(m Member) bool {
		r, ok := replies[m.ID]
		return !ok || !r.Serving || r.Fenced || r.AppliedIndex+promoteLag < ms.data.State().Index()
	})
}

// settle ends the invitations of nodes that have caught up.
func (ms *Members) settle(ctx context.Context, near []Member) error {
	var ended []state.Command
	for _, i := range ms.data.State().Nodes().Invitations() {
		if i.AdmittedAt != 0 && (contains(near, i.ID) || ms.votes(i.ID)) {
			ended = append(ended, nodes.CloseInvitation{ID: i.ID})
		}
	}
	if len(ended) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, changeTime)
	defer cancel()
	_, _, err := ms.data.Propose(ctx, Actor{ID: "members"}, ended...)
	return err
}

// replaceable lists the voters that do not answer, if a single node has caught up and wants a vote.
func (ms *Members) replaceable(ctx context.Context, near []Member) []Member {
	if len(ms.wantVotes(near)) != 1 {
		return nil
	}
	voters := slices.DeleteFunc(slices.Clone(ms.all()), func(m Member) bool { return !m.Voter || m.ID == ms.self })
	replies := ms.ask(ctx, voters)
	return slices.DeleteFunc(voters, func(m Member) bool { _, answers := replies[m.ID]; return answers })
}

// balance makes the number of votes odd. If it is odd, two nodes that are ready get votes, or a single one gets that of a silent node.
func (ms *Members) balance(ctx context.Context, ready, silent []Member) error {
	if err := ms.makeVotesOdd(ctx); err != nil {
		return err
	}
	pair := ms.wantVotes(ready)
	if len(pair) == 1 && len(silent) > 0 {
		if err := ms.setVote(ctx, silent[0], false); err != nil {
			return err
		}
		return ms.setVote(ctx, pair[0], true)
	}
	if len(pair) < 2 {
		return nil
	}
	for _, m := range pair[:2] {
		if err := ms.setVote(ctx, m, true); err != nil {
			return err
		}
	}
	return nil
}

// makeVotesOdd gives one more node a vote. If none is ready, it takes one away.
func (ms *Members) makeVotesOdd(ctx context.Context) error {
	voters := slices.DeleteFunc(slices.Clone(ms.all()), func(m Member) bool { return !m.Voter })
	if len(voters)%2 == 1 {
		return nil
	}
	if near := ms.wantVotes(ms.caughtUp(ctx)); len(near) > 0 {
		return ms.setVote(ctx, near[0], true)
	}
	return ms.setVote(ctx, ms.leastUseful(ctx, voters), false)
}

// wantVotes leaves out nodes that have a vote by now, and those that an operator added without one.
func (ms *Members) wantVotes(ready []Member) []Member {
	return slices.DeleteFunc(slices.Clone(ready), func(m Member) bool { return ms.votes(m.ID) || ms.data.State().Nodes().IsPermanentNonvoter(m.ID) })
}

// leastUseful is the voter that the cluster misses least: one that does not answer, or else the one with the oldest data.
func (ms *Members) leastUseful(ctx context.Context, voters []Member) (least Member) {
	voters = slices.DeleteFunc(voters, func(m Member) bool { return m.ID == ms.self })
	replies := ms.ask(ctx, voters)
	for _, m := range voters {
		if least.ID == "" || replies[m.ID].AppliedIndex < replies[least.ID].AppliedIndex {
			least = m
		}
	}
	return least
}

func (ms *Members) setVote(ctx context.Context, m Member, votes bool) error {
	ctx, cancel := context.WithTimeout(ctx, changeTime)
	defer cancel()
	m.Voter = votes
	if err := ms.change(ctx, changeAsk{Op: changeAdd, Member: m}); err != nil {
		return err
	}
	ms.logger.Info("the number of votes must be odd: a node's vote changed", "peer", m.ID, "votes", votes)
	return nil
}
