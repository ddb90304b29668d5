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
const maxPromotionLag = 250

// joins says whether a member has used its join token and was not yet seen to have caught
// up: most often nobody has started it yet.
func isJoiningMember(st state.State, member Member) bool {
	i, ok := st.Nodes().InvitationFor(member.ID)
	return ok && i.AdmittedAt != 0 && !member.Voter
}

// catchUpTime is how long a new node may take to catch up before somebody is told.
const catchUpWarningDelay = time.Hour

// lateNodes says, on the leader, which new nodes have not caught up for long. Only an operator ends that wait.
func (ms *Members) slowJoinIssues() (list []Issue) {
	if !ms.node.isLeader() {
		return nil
	}
	st := ms.replica.State()
	for _, m := range ms.listOthers() {
		i, _ := st.Nodes().InvitationFor(m.ID)
		if _, down := st.Nodes().MarkedDown(m.ID); !down && isJoiningMember(st, m) && ms.now().Sub(time.Unix(i.AdmittedAt, 0)) >= catchUpWarningDelay {
			message := fmt.Sprintf("the cluster waits for the new node %s to catch up and to answer DNS. To give it up: authd node remove %s", m.ID, m.ID)
			list = append(list, Issue{Code: "waits", Subject: m.ID, Since: i.AdmittedAt, Message: message})
		}
	}
	return list
}

// keepVotes gives and takes votes on the leader, and ends the invitations of nodes that have caught up.
func (n *Node) runVoterPromotion() {
	tick := time.NewTicker(n.tuning.promotionInterval)
	defer tick.Stop()
	caughtUpSince, unresponsiveSince := map[string]time.Time{}, map[string]time.Time{}
	for {
		select {
		case <-tick.C:
		case <-n.ctx.Done():
			return
		}
		if !n.isLeader() {
			clear(caughtUpSince)
			clear(unresponsiveSince)
			continue
		}
		caughtUp := n.Members.caughtUpNonvoters(n.ctx)
		if err := n.Members.completeInvitations(n.ctx, caughtUp); err != nil {
			n.logger.Warn("ending the invitation of a node that has caught up", "error", err)
		}
		ready := n.stableMembers(caughtUp, caughtUpSince)
		unresponsive := n.stableMembers(n.Members.replaceableVoters(n.ctx, caughtUp), unresponsiveSince)
		if err := n.Members.balanceVoters(n.ctx, ready, unresponsive); err != nil {
			n.logger.Warn("changing which nodes vote", "error", err)
		}
	}
}

// steady leaves those nodes of a list that have been in it for tuning.promoteAfter. since has when each one got in.
func (n *Node) stableMembers(members []Member, since map[string]time.Time) (stableMembers []Member) {
	for id := range since {
		if !containsMember(members, id) {
			delete(since, id)
		}
	}
	for _, m := range members {
		if since[m.ID].IsZero() {
			since[m.ID] = time.Now()
		}
		if time.Since(since[m.ID]) >= n.tuning.promotionDelay {
			stableMembers = append(stableMembers, m)
		}
	}
	return stableMembers
}

// caughtUp lists the members without a vote that answer DNS, and have nearly all that this leader has.
func (ms *Members) caughtUpNonvoters(ctx context.Context) []Member {
	nonvoters := slices.DeleteFunc(slices.Clone(ms.list()), func(m Member) bool { return m.Voter })
	replies := ms.pollStatus(ctx, nonvoters)
	return slices.DeleteFunc(nonvoters, func(m Member) bool {
		r, ok := replies[m.ID]
		return !ok || !r.Serving || r.Fenced || r.AppliedIndex+maxPromotionLag < ms.replica.State().Index()
	})
}

// settle ends the invitations of nodes that have caught up.
func (ms *Members) completeInvitations(ctx context.Context, caughtUp []Member) error {
	var commands []state.Command
	for _, i := range ms.replica.State().Nodes().Invitations() {
		if i.AdmittedAt != 0 && (containsMember(caughtUp, i.ID) || ms.isVoter(i.ID)) {
			commands = append(commands, nodes.CloseInvitation{ID: i.ID})
		}
	}
	if len(commands) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, membershipChangeTimeout)
	defer cancel()
	_, _, err := ms.replica.Propose(ctx, Actor{ID: "members"}, commands...)
	return err
}

// replaceable lists the voters that do not answer, if a single node has caught up and wants a vote.
func (ms *Members) replaceableVoters(ctx context.Context, caughtUp []Member) []Member {
	if len(ms.filterPromotable(caughtUp)) != 1 {
		return nil
	}
	voters := slices.DeleteFunc(slices.Clone(ms.list()), func(m Member) bool { return !m.Voter || m.ID == ms.self })
	replies := ms.pollStatus(ctx, voters)
	return slices.DeleteFunc(voters, func(m Member) bool { _, responded := replies[m.ID]; return responded })
}

// balance makes the number of votes odd. If it is odd, two nodes that are ready get votes, or a single one gets that of a silent node.
func (ms *Members) balanceVoters(ctx context.Context, ready, unresponsive []Member) error {
	if err := ms.ensureOddVoters(ctx); err != nil {
		return err
	}
	candidates := ms.filterPromotable(ready)
	if len(candidates) == 1 && len(unresponsive) > 0 {
		if err := ms.setSuffrage(ctx, unresponsive[0], false); err != nil {
			return err
		}
		return ms.setSuffrage(ctx, candidates[0], true)
	}
	if len(candidates) < 2 {
		return nil
	}
	for _, m := range candidates[:2] {
		if err := ms.setSuffrage(ctx, m, true); err != nil {
			return err
		}
	}
	return nil
}

// makeVotesOdd gives one more node a vote. If none is ready, it takes one away.
func (ms *Members) ensureOddVoters(ctx context.Context) error {
	voters := slices.DeleteFunc(slices.Clone(ms.list()), func(m Member) bool { return !m.Voter })
	if len(voters)%2 == 1 {
		return nil
	}
	if candidates := ms.filterPromotable(ms.caughtUpNonvoters(ctx)); len(candidates) > 0 {
		return ms.setSuffrage(ctx, candidates[0], true)
	}
	return ms.setSuffrage(ctx, ms.pickVoterToDemote(ctx, voters), false)
}

// wantVotes leaves out nodes that have a vote by now, and those that an operator added without one.
func (ms *Members) filterPromotable(ready []Member) []Member {
	return slices.DeleteFunc(slices.Clone(ready), func(m Member) bool { return ms.isVoter(m.ID) || ms.replica.State().Nodes().IsPermanentNonvoter(m.ID) })
}

// leastUseful is the voter that the cluster misses least: one that does not answer, or else the one with the oldest data.
func (ms *Members) pickVoterToDemote(ctx context.Context, voters []Member) (pick Member) {
	voters = slices.DeleteFunc(voters, func(m Member) bool { return m.ID == ms.self })
	replies := ms.pollStatus(ctx, voters)
	for _, m := range voters {
		if pick.ID == "" || replies[m.ID].AppliedIndex < replies[pick.ID].AppliedIndex {
			pick = m
		}
	}
	return pick
}

func (ms *Members) setSuffrage(ctx context.Context, m Member, voter bool) error {
	ctx, cancel := context.WithTimeout(ctx, membershipChangeTimeout)
	defer cancel()
	m.Voter = voter
	if err := ms.changeAsLeader(ctx, membershipRequest{Op: opAddMember, Member: m}); err != nil {
		return err
	}
	ms.logger.Info("the number of votes must be odd: a node's vote changed", "peer", m.ID, "votes", voter)
	return nil
}
