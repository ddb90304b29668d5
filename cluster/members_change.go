package cluster

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"authd/api"
	"authd/cluster/peer"
	"authd/state"
	"authd/state/nodes"
)

// membershipChangeTimeout limits a change of membership or a leadership transfer.
const membershipChangeTimeout = 30 * time.Second

const (
	addressUpdateTimeout     = 15 * time.Second // includes the election after a member was located
	maxAddressUpdateAttempts = 3
)

// A membershipOp is a kind of membership change, or a leadership transfer. Different releases
// exchange the values, so never renumber them.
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

// Add adds m as a voter or nonvoter. If m is already a member, Add changes its address or suffrage.
func (ms *Members) Add(ctx context.Context, m Member) error {
	if m.ID == "" || m.Address == "" {
		return fmt.Errorf("adding node %q at %q: ID and address are required", m.ID, m.Address)
	}
	if containsMember(ms.list(), m.ID) && m.ID != ms.node.config.ID {
		if err := ms.applyNewMemberAddress(ctx, m); err != nil {
			return err
		}
	}
	return ms.requestChange(ctx, membershipRequest{Op: opAddMember, Member: m})
}

// applyNewMemberAddress tells the peer transport that m may have a new address. If there is no
// leader, it contacts m there and waits for an election. When all nodes have moved, they can elect
// a leader once a majority knows each other's addresses.
func (ms *Members) applyNewMemberAddress(ctx context.Context, m Member) error {
	ctx, cancel := context.WithTimeout(ctx, addressUpdateTimeout)
	defer cancel()
	ms.node.peerTransport.SetPeerAddress(m.ID, m.Address)
	tick := time.NewTicker(statusRPCTimeout)
	defer tick.Stop()
	for failures := 0; ms.node.Leader() == ""; {
		if len(ms.pollStatus(ctx, []Member{m})) == 0 {
			// After a successful RPC, each node knows the other's address.
			failures++
		}
		if failures == maxAddressUpdateAttempts {
			return fmt.Errorf("node %s is unreachable at %s", m.ID, m.Address)
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return fmt.Errorf(
				"node %s is reachable at %s, but there is still no quorum; set the new address of another node too",
				m.ID, m.Address)
		}
	}
	return nil
}

// Remove removes a member from the cluster. From then on, the cluster no longer waits for that node
// to serve a new key or a revocation. Resolvers must therefore not reach it: the operator must
// first shut it down, or take it out of every list of name server addresses.
func (ms *Members) Remove(ctx context.Context, id string) error {
	if !containsMember(ms.list(), id) {
		return fmt.Errorf("deleting node %q: not a member", id)
	}
	return ms.requestChange(ctx, membershipRequest{Op: opRemoveMember, Member: Member{ID: id}})
}

// TransferLeadership makes the voter with the given ID the leader. If id is empty, it picks the
// healthy voter that is most up to date.
func (ms *Members) TransferLeadership(ctx context.Context, id string) error {
	return ms.requestChange(ctx, membershipRequest{Op: opTransferLeadership, Member: Member{ID: id}})
}

// requestChange carries out req if this node is the leader, and forwards it to the leader
// otherwise.
func (ms *Members) requestChange(ctx context.Context, req membershipRequest) error {
	ctx, cancel := context.WithTimeout(ctx, membershipChangeTimeout)
	defer cancel()
	if ms.node.isLeader() {
		return ms.changeAsLeader(ctx, req)
	}
	leader := ms.node.Leader()
	if leader == "" || leader == ms.node.config.ID {
		return classifiedError{ErrNoLeader, nil}
	}
	err := ms.call(ctx, leader, rpcChangeMembership, req, nil)
	if errors.Is(err, peer.ErrNotSent) {
		return classifiedError{ErrNoLeader, err}
	}
	return err
}

// changeAsLeader carries out req. It returns [ErrNoLeader] if this node is not the leader.
func (ms *Members) changeAsLeader(ctx context.Context, req membershipRequest) error {
	if !ms.node.isLeader() {
		return classifiedError{ErrNoLeader, fmt.Errorf("node %s is not the leader", ms.node.config.ID)}
	}
	if req.Op == opTransferLeadership {
		return ms.transferOwnLeadership(ctx, req.Member.ID)
	}
	if req.Op == opRemoveMember && ms.isVoter(req.Member.ID) {
		if err := ms.checkQuorumWithout(ctx, req.Member.ID); err != nil {
			return err
		}
	}
	if err := ms.changeConfiguration(ctx, req, nil); err != nil {
		return err
	}
	if req.Op == opRemoveMember {
		ms.node.peerTransport.Disconnect(req.Member.ID)
		if req.Member.ID == ms.node.config.ID {
			go ms.clearNodeRecords(req.Member.ID) // forwarded to the next leader, once there is one
		} else {
			ms.clearNodeRecords(req.Member.ID)
		}
		ms.ensureOddVotersAfterRemoval(ctx)
		return ms.node.knownPeers.setKnown(req.Member.ID, false)
	}
	return nil
}

// checkQuorumWithout returns an error if the quorum depends on the given voter. Raft uses a new
// configuration before it is committed, so such a removal could be neither finished nor undone.
func (ms *Members) checkQuorumWithout(ctx context.Context, id string) error {
	otherVoters := slices.DeleteFunc(ms.listOthers(), func(m Member) bool { return !m.Voter })
	if len(otherVoters) == 0 {
		return fmt.Errorf("%s cannot be deleted, because no other node votes. Either add nodes with "+
			"\"authd node add\" until three vote, or let a second node take over with \"authd node recover\": "+
			"see \"The only node moves\" in docs/how-to/move-node.md", id)
	}
	replies := ms.pollStatus(ctx, otherVoters)
	var down []string
	for _, m := range otherVoters {
		if r, ok := replies[m.ID]; !ok || r.Fenced {
			down = append(down, m.ID)
		}
	}
	remaining := len(otherVoters) // with this node, and without id
	hasMajority := remaining-len(down) > remaining/2
	if hasMajority || len(down) == 0 || slices.Contains(down, id) {
		return nil
	}
	return fmt.Errorf("without %s, the cluster would lose its quorum: first start or delete %s",
		id, strings.Join(down, " and "))
}

// errMemberChanged means that a member was changed or removed after the leader had decided to
// update it.
var errMemberChanged = errors.New("member was updated or deleted concurrently")

// updateMember changes the address or suffrage of a member from old to updated, on the leader's own
// initiative. It returns errMemberChanged if the member no longer equals old, so it never undoes an
// operator's change.
func (ms *Members) updateMember(ctx context.Context, old, updated Member) error {
	if !ms.node.isLeader() {
		return classifiedError{ErrNoLeader, fmt.Errorf("node %s is not the leader", ms.node.config.ID)}
	}
	return ms.changeConfiguration(ctx, membershipRequest{Op: opAddMember, Member: updated}, &old)
}

// changeConfiguration adds, updates or removes a member in Raft's configuration, and waits for the
// commit. If expected is not nil, the configuration must still contain exactly that member.
//
// Raft's prevIndex argument cannot serve as the condition, because [raft.Raft.GetConfiguration]
// always reports index 0. Changes are serialized with changeSem instead.
func (ms *Members) changeConfiguration(ctx context.Context, req membershipRequest, expected *Member) error {
	select {
	case ms.changeSem <- struct{}{}:
	case <-time.After(raftEnqueueTimeout):
		return classifyRaftError(raft.ErrEnqueueTimeout)
	}
	// Raft carries the change out even if the caller gives up, so changeSem is held until the
	// future resolves, or the node is closed or fenced.
	done := make(chan error, 1)
	go func() {
		err := ms.changeConfigurationLocked(req, expected)
		<-ms.changeSem
		done <- err
	}()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return classifyRaftError(ctx.Err())
	}
}

// changeConfigurationLocked does the work of changeConfiguration. The caller must hold changeSem.
func (ms *Members) changeConfigurationLocked(req membershipRequest, expected *Member) error {
	if err := ms.node.ctx.Err(); err != nil {
		// The node is closing, so the previous change may still be pending.
		return classifiedError{ErrNoLeader, err}
	}
	if expected != nil && !slices.Contains(ms.list(), *expected) {
		return errMemberChanged
	}
	s := toRaftServer(req.Member)
	if req.Op == opAddMember && !containsMember(ms.list(), req.Member.ID) {
		if slices.ContainsFunc(ms.list(), func(m Member) bool { return m.Address == req.Member.Address }) {
			return classifiedError{ErrNotCommitted, fmt.Errorf("another node already has the address %s",
				req.Member.Address)}
		}
		ms.heartbeats.markAdded(req.Member.ID)
	}
	var f raft.Future
	switch {
	case req.Op == opAddMember && req.Member.Voter:
		f = ms.node.raft().AddVoter(s.ID, s.Address, 0, raftEnqueueTimeout)
	case req.Op == opAddMember && ms.isVoter(req.Member.ID):
		f = ms.node.raft().DemoteVoter(s.ID, 0, raftEnqueueTimeout)
	case req.Op == opAddMember:
		f = ms.node.raft().AddNonvoter(s.ID, s.Address, 0, raftEnqueueTimeout)
	case req.Op == opRemoveMember:
		f = ms.node.raft().RemoveServer(s.ID, 0, raftEnqueueTimeout)
	default:
		return fmt.Errorf("unknown membership operation %d; upgrade node %s", req.Op, ms.node.config.ID)
	}
	if err := ms.node.waitFuture(ms.node.ctx, f); err != nil {
		return classifyRaftError(err)
	}
	return nil
}

// ensureOddVotersAfterRemoval promotes or demotes a member if the removal of another has left an
// even number of voters. runVoterPromotion would do so too, but another node might fail before
// then.
func (ms *Members) ensureOddVotersAfterRemoval(ctx context.Context) {
	if !ms.node.isLeader() {
		return // this node removed itself, so the next leader rebalances
	}
	if err := ms.ensureOddVoters(ctx); err != nil && !errors.Is(err, errMemberChanged) {
		ms.node.logger.Warn("rebalancing voters after a removal", "error", err)
	}
}

// clearNodeRecords deletes what the replicated state says about a removed member: that it is
// joining, that it is marked as down, and that it must stay a nonvoter.
func (ms *Members) clearNodeRecords(id string) {
	commands := []state.Command{nodes.EndJoin{ID: id, NodeRemoved: true}}
	if _, ok := ms.node.State().Nodes().MarkedDown(id); ok {
		commands = append(commands, nodes.MarkDown{Node: id})
	}
	ctx, cancel := context.WithTimeout(ms.node.ctx, membershipChangeTimeout)
	defer cancel()
	if _, _, err := ms.node.Propose(ctx, Actor{ID: "membership"}, commands...); err != nil {
		ms.node.logger.Warn("clearing the records of a removed node", "peer", id, "error", err)
	}
}

// transferOwnLeadership transfers leadership from this node to the voter to. If to is empty, it
// picks the healthy voter with the highest applied index, because Raft's own choice could be a node
// that is down.
func (ms *Members) transferOwnLeadership(ctx context.Context, to string) error {
	if to == ms.node.config.ID {
		return nil
	}
	var target Member
	var highestIndex uint64
	replies := ms.pollStatus(ctx, ms.listOthers())
	for _, m := range ms.listOthers() {
		r, responded := replies[m.ID]
		canLead := m.Voter && responded && !r.Fenced && !r.DiskLow && !r.Abstains
		switch {
		case m.ID == to && !m.Voter:
			return fmt.Errorf("transferring leadership to %s: not a voter", to)
		case m.ID == to:
			target = m
		case to == "" && canLead && (target.ID == "" || r.AppliedIndex > highestIndex):
			target, highestIndex = m, r.AppliedIndex
		}
	}
	if target.ID == "" && to == "" {
		return errors.New("transferring leadership: no other voter is reachable")
	}
	if target.ID == "" {
		return fmt.Errorf("transferring leadership to %q: not a member", to)
	}
	if err := ms.transferTo(ctx, target); err != nil {
		return fmt.Errorf("transferring leadership to %s: %w", target.ID, err)
	}
	return nil
}

// transferTo asks target to take over, and waits until this node has stepped down.
//
// A transfer that times out can leave its request in the target's replication queue, which holds
// only one. The next would block on that queue, and Raft would reject all writes meanwhile, even in
// later terms (hashicorp/raft issue 696). A repeated transfer therefore first waits until
// replication to the target works again, which empties the queue.
func (ms *Members) transferTo(ctx context.Context, target Member) error {
	n, to := ms.node, toRaftServer(target)
	term := n.raft().CurrentTerm()
	if last, _ := ms.transferTerms.Swap(target.ID, term); last == term {
		if err := ms.waitCaughtUp(ctx, to.ID, term); err != nil {
			return err
		}
	}
	return n.waitFuture(ctx, n.raft().LeadershipTransferToServer(to.ID, to.Address))
}

// waitCaughtUp waits until a follower has the entries that this leader has now. It allows as much
// time as Raft does for a transfer.
func (ms *Members) waitCaughtUp(ctx context.Context, id raft.ServerID, term uint64) error {
	ctx, cancel := context.WithTimeout(ctx, ms.node.tuning.electionTimeout)
	defer cancel()
	index := ms.node.raft().LastIndex()
	for range ticks(ctx, proposeRetryDelay) {
		if ms.node.raftTransport.hasReplicated(id, term, index) {
			return nil
		}
	}
	return fmt.Errorf("waiting for it to catch up: %w", ctx.Err())
}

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

// update takes the members that meet some condition now, such as having caught up. It returns those
// that were among members in every call for at least delay.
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

// endJoins removes from the state's list of joining nodes those that have caught up or are voters,
// and those that have not become members within joinStartupTimeout.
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

// replaceableVoters returns the voters that do not respond, if exactly one of the nonvoters in
// caughtUp can be promoted. Otherwise it returns nil. Promoting a single node would make the number
// of voters even, so that node can only take the place of another voter.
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

// balanceToOddVoters makes the number of voters odd, and then promotes nonvoters from ready in a
// way that keeps it odd. It promotes two at once. If only one can be promoted, it does so only if
// it can demote one of the unresponsive voters in exchange.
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
