package cluster

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"authd/api"
	"authd/state"
	"authd/state/nodes"
)

// Two voters are worse than one, because both must be running for any write. Likewise, four voters
// are no better than three. The leader therefore keeps the number of voters odd. A second node
// stays a nonvoter until there is a third, and then both are promoted. If a voter is removed,
// another one is demoted until there is a new pair. A single new node replaces an unresponsive
// voter, because it is most likely the replacement for that host. Nonvoters answer DNS queries like
// all other nodes.

// maxPromotionLag is how many entries a nonvoter may be behind the leader and still count as caught
// up. It must stay caught up for nodeTuning.voterPromotionDelay to be promoted.
const maxPromotionLag = 250

// isJoiningMember reports whether member has used its join token but has not caught up yet. Usually
// it has not been started.
func isJoiningMember(st state.State, member Member) bool {
	_, ok := st.Nodes().JoinFor(member.ID)
	return ok && !member.Voter
}

// slowJoinWarningDelay is how long a new node may take to catch up before the leader reports an
// issue.
const slowJoinWarningDelay = time.Hour

// slowJoinIssues returns an issue for each new node that has not caught up within
// slowJoinWarningDelay. The cluster waits for such a node until an operator removes it. It returns
// nil on a follower.
func (ms *Members) slowJoinIssues() (list []Issue) {
	if !ms.node.isLeader() {
		return nil
	}
	st := ms.node.State()
	for _, m := range ms.listOthers() {
		i, _ := st.Nodes().JoinFor(m.ID)
		if _, down := st.Nodes().MarkedDown(m.ID); !down && isJoiningMember(st, m) &&
			ms.node.Now().Sub(time.Unix(i.AdmittedAt, 0)) >= slowJoinWarningDelay {
			message := fmt.Sprintf("the new node %s has not caught up or does not answer DNS queries yet. "+
				"To cancel adding it, run: authd node delete %s", m.ID, m.ID)
			list = append(list, Issue{
				Kind:    api.IssueNodeNotServing,
				Cause:   CauseCatchingUp,
				Subject: m.ID,
				Since:   i.AdmittedAt,
				Message: message,
			})
		}
	}
	return list
}

// runVoterPromotion promotes and demotes members while this node is the leader, and finishes
// joins and removals.
func (ms *Members) runVoterPromotion() {
	n := ms.node
	caughtUpSince := memberStreaks{}
	unresponsiveSince := memberStreaks{}
	for range ticks(n.ctx, n.tuning.voterPromotionInterval) {
		if !n.isLeader() {
			clear(caughtUpSince)
			clear(unresponsiveSince)
			continue
		}
		caughtUp := ms.caughtUpNonvoters(n.ctx)
		if err := ms.endJoins(n.ctx, caughtUp); err != nil {
			n.logger.Warn("ending the join of a node that has caught up", "error", err)
		}
		ready := caughtUpSince.update(caughtUp, n.tuning.voterPromotionDelay)
		unresponsive := unresponsiveSince.update(ms.replaceableVoters(n.ctx, caughtUp), n.tuning.voterPromotionDelay)
		if err := ms.balanceToOddVoters(n.ctx, ready, unresponsive); err != nil &&
			!errors.Is(err, errMemberChanged) {
			n.logger.Warn("rebalancing voters", "error", err)
		}
	}
}

// A memberStreaks records since when each member has met a condition without interruption, by ID.
type memberStreaks map[string]time.Time

// update records the members that meet the condition now, and returns those that have for delay.
func (since memberStreaks) update(members []Member, delay time.Duration) (ready []Member) {
	maps.DeleteFunc(since, func(id string, _ time.Time) bool { return !containsMember(members, id) })
	for _, m := range members {
		if since[m.ID].IsZero() {
			since[m.ID] = time.Now()
		}
		if time.Since(since[m.ID]) >= delay {
			ready = append(ready, m)
		}
	}
	return ready
}

// caughtUpNonvoters returns the nonvoters that answer DNS queries and are at most maxPromotionLag
// entries behind this leader.
func (ms *Members) caughtUpNonvoters(ctx context.Context) []Member {
	nonvoters := slices.DeleteFunc(ms.list(), func(m Member) bool { return m.Voter })
	replies := ms.pollStatus(ctx, nonvoters)
	return slices.DeleteFunc(nonvoters, func(m Member) bool {
		r, ok := replies[m.ID]
		return !ok || !r.ServingDNS || r.Fenced || r.AppliedIndex+maxPromotionLag < ms.node.State().Index()
	})
}

// endJoins ends the joins of nodes that have caught up, are voters, or could not be added.
func (ms *Members) endJoins(ctx context.Context, caughtUp []Member) error {
	var commands []state.Command
	for _, i := range ms.node.State().Nodes().Joins() {
		failed := !containsMember(ms.list(), i.ID) && ms.node.Now().Sub(time.Unix(i.AdmittedAt, 0)) > joinStartupTimeout
		if failed || containsMember(caughtUp, i.ID) || ms.isVoter(i.ID) {
			commands = append(commands, nodes.EndJoin{ID: i.ID, NodeRemoved: failed})
		}
	}
	if len(commands) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, membershipChangeTimeout)
	defer cancel()
	_, _, err := ms.node.Propose(ctx, Actor{ID: "membership"}, commands...)
	return err
}

// replaceableVoters returns the unresponsive voters, provided that exactly one of caughtUpNonvoters
// can be promoted. Otherwise it returns nil.
func (ms *Members) replaceableVoters(ctx context.Context, caughtUp []Member) []Member {
	if len(ms.filterPromotable(caughtUp)) != 1 {
		return nil
	}
	voters := slices.DeleteFunc(ms.list(), func(m Member) bool {
		return !m.Voter || m.ID == ms.node.config.ID
	})
	replies := ms.pollStatus(ctx, voters)
	return slices.DeleteFunc(voters, func(m Member) bool { _, responded := replies[m.ID]; return responded })
}

// balanceToOddVoters makes the number of voters odd. It then promotes two of the ready nodes or, if
// only one is ready, swaps it for an unresponsive voter.
func (ms *Members) balanceToOddVoters(ctx context.Context, ready, unresponsive []Member) error {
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

// ensureOddVoters makes an even number of voters odd by promoting a nonvoter that has caught up. If
// there is none, it demotes a voter.
func (ms *Members) ensureOddVoters(ctx context.Context) error {
	voters := slices.DeleteFunc(ms.list(), func(m Member) bool { return !m.Voter })
	if len(voters)%2 == 1 {
		return nil
	}
	if candidates := ms.filterPromotable(ms.caughtUpNonvoters(ctx)); len(candidates) > 0 {
		return ms.setSuffrage(ctx, candidates[0], true)
	}
	return ms.setSuffrage(ctx, ms.pickVoterToDemote(ctx, voters), false)
}

// filterPromotable returns ready without the nodes that have become voters and those that an
// operator added as permanent nonvoters.
func (ms *Members) filterPromotable(ready []Member) []Member {
	return slices.DeleteFunc(slices.Clone(ready), func(m Member) bool {
		return ms.isVoter(m.ID) || ms.node.State().Nodes().IsPermanentNonvoter(m.ID)
	})
}

// pickVoterToDemote returns an unresponsive voter, or else the one with the lowest applied index.
// It never returns this node.
func (ms *Members) pickVoterToDemote(ctx context.Context, voters []Member) (pick Member) {
	voters = slices.DeleteFunc(voters, func(m Member) bool { return m.ID == ms.node.config.ID })
	replies := ms.pollStatus(ctx, voters)
	for _, m := range voters {
		if pick.ID == "" || replies[m.ID].AppliedIndex < replies[pick.ID].AppliedIndex {
			pick = m
		}
	}
	return pick
}

// setSuffrage promotes or demotes m, unless m has changed since the caller listed it.
func (ms *Members) setSuffrage(ctx context.Context, m Member, voter bool) error {
	ctx, cancel := context.WithTimeout(ctx, membershipChangeTimeout)
	defer cancel()
	updated := m
	updated.Voter = voter
	if err := ms.updateMember(ctx, m, updated); err != nil {
		return err
	}
	ms.node.logger.Info("promoted or demoted a node to keep the number of voters odd", "peer", m.ID, "votes", voter)
	return nil
}
