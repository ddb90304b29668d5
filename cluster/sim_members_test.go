package cluster

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/cluster/disk"
	"authd/internal/testenv"
	"authd/keys"
	"authd/state"
	"authd/state/accounts"
	"authd/state/nodes"
)

// defaultMembershipSimDays is the default minimum duration of the membership simulation. One round
// through all scenarios always runs, and takes about a month.
const defaultMembershipSimDays = 1

// The test adds and removes the members of a cluster of five voters while faults occur.
func TestMembersComeAndGoThroughFaultsForAMonth(t *testing.T) {
	duration := testenv.Size(defaultMembershipSimDays*day, 10*day)
	rngSeed := testenv.Get(t, defaultSimSeed)
	const size = 5
	runLongSimOfSize(t, size, func(t *testing.T, sim *simCluster) {
		sim.addRotatingDomains()
		r := rand.New(rand.NewPCG(rngSeed, size))
		runPhase := func(d time.Duration) {
			sim.runFaults(d, randomFaults(d, r.Uint64(), size))
			sim.healAndVerify()
		}
		for time.Since(sim.startTime) < duration {
			for _, change := range []func(*rand.Rand){sim.replaceDeadNode, sim.joinBeforeRemovingDeadNode,
				sim.restartRemovedNode, sim.replaceWipedNode, sim.removeLeader, sim.addAndPromoteNonvoter} {
				runPhase(2 * day)
				change(r)
			}
			before := sim.totals()
			runPhase(14 * day)
			if after := sim.totals(); after.keysActivated == before.keysActivated {
				t.Errorf("%s: no key was activated since the last membership change", sim.elapsed())
			}
			sim.wantNoOverdueKeys()
			sim.wantMembershipSettled()
		}
		for _, id := range sim.memberIDs() {
			if remaining := time.Until(sim.nodes[id].Certificates.Expiry()); remaining < certificateLifetime/3-2*day {
				t.Errorf("certificate of %s expires in %s, want it renewed", id, remaining)
			}
		}
		t.Logf("%d certificates renewed, %d nodes admitted",
			sim.log.countOf("certificate renewed"), sim.log.countOf("node admitted"))
	})
}

func TestStuckJoinIsReported(t *testing.T) {
	runSim(t, monthScaleTuning(), func(t *testing.T, sim *simCluster) {
		leader, newID := sim.waitLeader(), sim.newHost()
		sim.allowPromotion(leader, newID)
		must(t, leader.Members.Add(timeoutContext(t, sim.maxElectionDuration()),
			Member{ID: newID, Address: sim.member(newID).Address}))
		for _, wantIssue := range []bool{false, true} {
			time.Sleep(slowJoinWarningDelay * 2 / 3)
			issues := issuesOfKind(leader, "node_not_serving")
			if strings.Contains(issues, "authd node delete "+newID) != wantIssue {
				t.Errorf("%s: waits issue = %q, want the new node reported: %t", sim.elapsed(), issues, wantIssue)
			}
		}
		sim.removeNode(leader, newID)
		sim.wantMembershipSettled()
	})
}

// Raft carries out a removal even if the caller gives up. Until it has, no other change may act on
// the old configuration.
func TestAbandonedRemovalBlocksOtherChanges(t *testing.T) {
	runSim(t, monthScaleTuning(), func(t *testing.T, sim *simCluster) {
		ms := sim.waitLeader().Members
		removed := ms.listOthers()[0]
		sim.setExpectedMember(removed.ID, false)
		defer sim.stop(removed.ID)
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		err := ms.changeConfiguration(ctx, membershipRequest{Op: opRemoveMember, Member: removed}, nil)
		if !errors.Is(err, ErrOutcomeUnknown) {
			t.Fatalf("changeConfiguration(canceled context) = %v, want %v", err, ErrOutcomeUnknown)
		}
		// The commit takes a round trip, and no simulated time has passed.
		if len(ms.changeSem) == 0 {
			t.Error("changeSem is free before the removal is committed, want it held")
		}
		if err := ms.updateMember(t.Context(), removed, removed); !errors.Is(err, errMemberChanged) {
			t.Errorf("updateMember(removed node) = %v, want %v", err, errMemberChanged)
		}
		if len(ms.changeSem) != 0 {
			t.Error("changeSem is held after the changes, want it free")
		}
	})
}

// wantNoOverdueKeys waits until no task is overdue, and checks that no retired key is kept for
// longer than the cluster's downtime explains.
func (sim *simCluster) wantNoOverdueKeys() {
	sim.t.Helper()
	const maxDowntime = 4 * 24 * 3600 // the longest that consecutive faults can cause
	sim.waitUntil("all overdue tasks to run", 6*time.Hour, func() bool {
		return sim.waitLeader().State().NextTaskAt() > time.Now().Add(-10*time.Minute).Unix()
	})
	st := sim.waitLeader().State()
	limit := maxDowntime + st.KeyTiming().Lease + st.KeyTiming().Transit
	for d := range st.Domains(state.ID{}) {
		for s := range d.Slots() {
			if age := st.KeyTime() - s.Since; s.Stage == keys.Retired && age > limit {
				sim.t.Errorf("%s: key %s of %s has been retired for %d seconds", sim.elapsed(), s.Selector, d.Name, age)
			}
		}
	}
}

// wantMembershipSettled fails the test if a node is not a voter, a join is open, or the
// leader reports that it is waiting for something.
func (sim *simCluster) wantMembershipSettled() {
	sim.t.Helper()
	sim.waitAllAreVoters()
	leader := sim.waitLeader()
	issues := issuesOfKind(leader, "node_not_serving") +
		issuesOfKind(leader, "rotation_stalled") + issuesOfKind(leader, "node_down")
	if issues != "" {
		sim.t.Errorf("%s: leader's issues with all nodes running = %q, want none", sim.elapsed(), issues)
	}
	for _, m := range leader.Members.list() {
		if _, open := leader.State().Nodes().JoinFor(m.ID); open || !slices.Contains(sim.memberIDs(), m.ID) {
			sim.t.Errorf("%s: %s is still joining or should not be a member", sim.elapsed(), m.ID)
		}
	}
}

// withRandomFault runs change while a random node, which is not in exclude, is killed or
// partitioned. Five voters can tolerate that. One time in four there is no fault.
func (sim *simCluster) withRandomFault(r *rand.Rand, exclude []string, change func(leader *Node)) {
	sim.t.Helper()
	ids := slices.DeleteFunc(sim.memberIDs(), func(id string) bool { return slices.Contains(exclude, id) })
	faulty := ids[r.IntN(len(ids))]
	connected := slices.DeleteFunc(sim.memberIDsExcept(faulty), func(id string) bool { return sim.nodes[id] == nil })
	sim.counts.faults++
	switch r.IntN(4) {
	case 0:
		sim.kill(faulty)
	case 1:
		sim.isolate(faulty)
	case 2:
		sim.partition(faulty, true, false)
	default:
		connected = append(connected, faulty) // no fault
	}
	change(sim.waitLeader(connected...))
	sim.heal()
	sim.startIfStopped(faulty)
}

// setExpectedMember adds a node to the expected members, or removes it.
func (sim *simCluster) setExpectedMember(id string, participates bool) {
	sim.mu.Lock()
	defer sim.mu.Unlock()
	sim.expectedMembers = slices.DeleteFunc(slices.Clone(sim.expectedMembers),
		func(other string) bool { return other == id })
	if participates {
		sim.expectedMembers = append(sim.expectedMembers, id)
		slices.Sort(sim.expectedMembers)
	}
}

// randomFollower returns the ID of a random member other than the leader.
func (sim *simCluster) randomFollower(r *rand.Rand) string {
	others := sim.memberIDsExcept(sim.waitLeader().config.ID)
	return others[r.IntN(len(others))]
}

// removeNode removes a member, as an operator would after taking it out of service.
func (sim *simCluster) removeNode(leader *Node, id string) {
	sim.t.Helper()
	sim.setExpectedMember(id, false)
	must(sim.t, leader.Members.Remove(timeoutContext(sim.t, sim.maxElectionDuration()), id))
}

// wipeDisk deletes a node's data directory and the simulation's observations of the node.
func (sim *simCluster) wipeDisk(id string) {
	must(sim.t, os.RemoveAll(sim.dataDir(id)))
	sim.mu.Lock()
	defer sim.mu.Unlock()
	sim.forgetNodeObservations(id)
	for _, history := range sim.keyHistories {
		delete(history.servedSinceByNode, id)
	}
}

// joinVia wipes a host, admits it with a join token through the member via, and starts it. It also
// checks that the token works only once.
func (sim *simCluster) joinVia(leader *Node, via, id string, voter bool) {
	sim.t.Helper()
	sim.wipeDisk(id)
	m := sim.member(id)
	m.Voter = voter
	token, _, err := sim.nodes[via].Invite(timeoutContext(sim.t, time.Minute), Actor{ID: "test"}, m)
	must(sim.t, err)
	tryJoin := func() (JoinResult, error) {
		return joinWithNetwork(timeoutContext(sim.t, time.Minute),
			sim.network.forHost(id), sim.member(via).Address, JoinRequest{Token: token})
	}
	joined, err := tryJoin()
	must(sim.t, err)
	if _, err := tryJoin(); err == nil || !strings.Contains(err.Error(), "already used") {
		sim.t.Errorf("%s: second use of a join token = %v, want an error that it was used before", sim.elapsed(), err)
	}
	must(sim.t, os.WriteFile(sim.writeCAFile(id), EncodeCA(joined.CA), 0o600))
	joinIndex := leader.State().Index()
	sim.start(id)
	n := sim.nodes[id]
	sim.waitUntil(id+" to open its listeners", sim.maxElectionDuration(), n.ServingNodes.listening.Load)
	if index := n.State().Index(); index < joinIndex {
		sim.t.Errorf("%s: %s opened its listeners at index %d, want at least %d, the index when it joined",
			sim.elapsed(), id, index, joinIndex)
	}
	sim.setExpectedMember(id, true)
}

// waitAllAreVoters waits until all participants are voters. All of them must be healthy.
func (sim *simCluster) waitAllAreVoters() {
	sim.t.Helper()
	sim.waitUntil("all nodes to become voters", 6*sim.tuning.voterPromotionInterval+
		sim.maxElectionDuration(), func() bool {
		leader := sim.leaderAmong(sim.memberIDs()...)
		return leader != nil &&
			!slices.ContainsFunc(sim.memberIDs(), func(id string) bool { return !leader.Members.isVoter(id) })
	})
}

// replaceDeadNode kills a node permanently, and replaces it with another host a day later.
func (sim *simCluster) replaceDeadNode(r *rand.Rand) {
	dead := sim.randomFollower(r)
	newID := sim.newHost()
	sim.kill(dead)
	sim.counts.faults++
	time.Sleep(day)
	sim.withRandomFault(r, []string{dead}, func(leader *Node) {
		sim.removeNode(leader, dead)
		sim.joinVia(leader, leader.config.ID, newID, true)
	})
	sim.waitAllAreVoters()
	sim.wipeDisk(dead)
}

// joinBeforeRemovingDeadNode kills a node permanently and adds another host. The new node must
// become a voter, although the dead one is removed only hours later.
func (sim *simCluster) joinBeforeRemovingDeadNode(r *rand.Rand) {
	dead := sim.randomFollower(r)
	newID := sim.newHost()
	sim.kill(dead)
	sim.setExpectedMember(dead, false)
	sim.counts.faults++
	leader := sim.waitLeader()
	sim.joinVia(leader, leader.config.ID, newID, true)
	sim.waitAllAreVoters()
	time.Sleep(3 * time.Hour)
	leader = sim.waitLeader()
	if leader.Members.isVoter(dead) || !strings.Contains(issuesOfKind(leader, "node_down"), dead) {
		sim.t.Errorf("%s: dead node %s: isVoter() = %t, want a nonvoter that is reported as unresponsive; issues: %s",
			sim.elapsed(), dead, leader.Members.isVoter(dead), issueMessages(leader))
	}
	sim.removeNode(leader, dead)
	sim.waitAllAreVoters()
	sim.wipeDisk(dead)
}

// restartRemovedNode removes a running node and restarts it with its old disk. It must neither
// serve nor disturb the cluster. A new node then takes its address.
func (sim *simCluster) restartRemovedNode(r *rand.Rand) {
	id := sim.randomFollower(r)
	sim.withRandomFault(r, []string{id}, func(leader *Node) { sim.removeNode(leader, id) })
	time.Sleep(6 * time.Hour)
	sim.stop(id)
	elections := sim.totals().elections
	time.Sleep(6 * time.Hour)
	sim.start(id)
	removed := sim.nodes[id]
	delete(sim.nodes, id)
	time.Sleep(day)
	if removed.ServingNodes.listening.Load() || removed.isLeader() {
		sim.t.Errorf("%s: removed node %s: listening = %t, isLeader() = %t, want false for both",
			sim.elapsed(), id, removed.ServingNodes.listening.Load(), removed.isLeader())
	}
	if n := sim.totals().elections - elections; n != 0 {
		sim.t.Errorf("%s: %d elections after removed node %s restarted, want 0", sim.elapsed(), n, id)
	}
	if err := sim.trackedWrite(removed, "outcast-"+time.Now().Format("0102"), time.Minute); err == nil {
		sim.t.Errorf("%s: removed node %s accepted a write", sim.elapsed(), id)
	}
	sim.nodes[id] = removed
	sim.stop(id)
	sim.withRandomFault(r, nil, func(leader *Node) { sim.joinVia(leader, leader.config.ID, sim.newHostAt(id), true) })
	sim.waitAllAreVoters()
}

// replaceWipedNode deletes a voter's disk. A new node then joins at its address.
func (sim *simCluster) replaceWipedNode(r *rand.Rand) {
	id := sim.randomFollower(r)
	sim.kill(id)
	sim.counts.faults++
	sim.wipeDisk(id)
	sim.withRandomFault(r, []string{id}, func(leader *Node) {
		sim.setExpectedMember(id, false)
		followers := sim.memberIDsExcept(leader.config.ID)
		via := followers[slices.IndexFunc(followers, func(id string) bool {
			return sim.nodes[id] != nil && !sim.network.isCut(id, leader.config.ID)
		})]
		sim.joinVia(leader, via, sim.newHostAt(id), true)
	})
	sim.waitAllAreVoters()
}

// removeLeader makes the leader remove itself. The others elect a new leader, and the old one
// is replaced.
func (sim *simCluster) removeLeader(r *rand.Rand) {
	old := sim.waitLeader()
	id := old.config.ID
	sim.removeNode(old, id)
	sim.waitLeader()
	must(sim.t, sim.trackedWrite(sim.waitLeader(), "without-"+id+time.Now().Format("0102"), sim.maxElectionDuration()))
	sim.stop(id)
	sim.withRandomFault(r, nil, func(leader *Node) { sim.joinVia(leader, leader.config.ID, sim.newHostAt(id), true) })
	sim.waitAllAreVoters()
}

// addAndPromoteNonvoter adds a nonvoter. Changes wait for it like for any other node, until it is
// marked down. It is then promoted in place of a voter that is removed.
func (sim *simCluster) addAndPromoteNonvoter(r *rand.Rand) {
	newID := sim.newHost()
	sim.withRandomFault(r, nil, func(leader *Node) { sim.joinVia(leader, leader.config.ID, newID, false) })
	sim.isolate(newID)
	sim.counts.faults++
	index, err := sim.addUniqueTenant(sim.waitLeader(sim.memberIDsExcept(newID)...))
	must(sim.t, err)
	leader := sim.waitLeader(sim.memberIDsExcept(newID)...)
	ctx, cancel := context.WithTimeout(context.Background(), time.Hour)
	defer cancel()
	if err := leader.ServingNodes.WaitPropagated(ctx, index); err == nil {
		sim.t.Errorf("%s: WaitPropagated(%d) succeeded while %s is partitioned, want an error",
			sim.elapsed(), index, newID)
	}
	sim.mustPropose(leader, nodes.MarkDown{Node: newID, Down: true})
	must(sim.t, leader.ServingNodes.WaitPropagated(timeoutContext(sim.t, sim.maxElectionDuration()), index))
	sim.heal()
	sim.waitUntil(newID+" to catch up", sim.maxElectionDuration(), func() bool {
		return sim.nodes[newID].State().Index() >= leader.State().Index()
	})
	sim.mustPropose(leader, nodes.MarkDown{Node: newID})
	removedID := sim.randomFollower(r)
	for removedID == newID {
		removedID = sim.randomFollower(r)
	}
	sim.withRandomFault(r, []string{newID, removedID}, func(leader *Node) {
		if leader.Members.isVoter(newID) {
			sim.t.Errorf("%s: %s is a voter, want a nonvoter", sim.elapsed(), newID)
		}
		sim.allowPromotion(leader, newID)
		sim.removeNode(leader, removedID)
	})
	sim.waitAllAreVoters()
	sim.stop(removedID)
	sim.wipeDisk(removedID)
}

// allowPromotion makes a node eligible to become a voter, by admitting it again.
func (sim *simCluster) allowPromotion(leader *Node, id string) {
	sim.t.Helper()
	sim.mustPropose(leader, nodes.AdmitNode{ID: id, Address: sim.member(id).Address, Voter: true})
}

func (sim *simCluster) addUniqueTenant(leader *Node) (index uint64, err error) {
	_, index, err = leader.Propose(timeoutContext(sim.t, sim.maxElectionDuration()),
		Actor{ID: "test"}, accounts.AddTenant{ID: fmt.Sprintf("p%d", time.Now().Unix()), Name: "x"})
	return index, err
}

func (sim *simCluster) mustPropose(leader *Node, c state.Command) {
	sim.t.Helper()
	results, _, err := leader.Propose(timeoutContext(sim.t, sim.maxElectionDuration()), Actor{ID: "test"}, c)
	must(sim.t, err)
	if r := results[0].Rejection; r != nil {
		sim.t.Fatalf("command %T was rejected: %v", c, r)
	}
}

// followAdvice plays an operator who does what the nodes' issues and errors say. It returns once the
// cluster has been healthy for longer than the interval of its periodic checks.
func (sim *mistakeSim) followAdvice() {
	sim.t.Helper()
	const pollInterval = 10 * time.Second
	start := time.Now()
	hasWaitedForClock := false
	lastProblem, lastLeader := start, start
	for time.Since(lastProblem) <= sim.tuning.peerCheckInterval+pollInterval {
		startErrs := sim.restartNodes()
		time.Sleep(pollInterval)
		var leader *Node
		for _, n := range sim.nodes {
			if n.isLeader() {
				leader, lastLeader = n, time.Now()
			}
		}
		// Cluster time that is ahead runs at half speed, and the runbook says to wait. A lead of more
		// than a day needs a confirmation, which this operator never gives.
		if leader != nil && !hasWaitedForClock && time.Until(leader.Now()) > maxClockSkew {
			time.Sleep(2 * min(time.Until(leader.Now()), maxUnconfirmedDowntime))
			hasWaitedForClock = true
			start = time.Now()
			lastProblem, lastLeader = start, start
			continue
		}
		problems := sim.handleIssues(leader)
		for _, id := range slices.Sorted(maps.Keys(startErrs)) {
			problems = append(problems, startErrs[id].Error())
			if !strings.Contains(startErrs[id].Error(), "authd join --replace") {
				sim.t.Fatalf("%s: %s does not start, and gives no advice: %v", sim.elapsed(), id, startErrs[id])
			}
			if leader != nil {
				sim.replace(id, leader)
			}
		}
		if leader == nil && time.Since(lastLeader) > 2*time.Minute {
			sim.recoverFromBestNode()
			lastLeader = time.Now()
		}
		if len(problems) > 0 || leader == nil {
			lastProblem = time.Now()
		}
		if time.Since(start) > 15*time.Minute {
			sim.t.Fatalf("%s: the advice has not helped; problems: %q", sim.elapsed(), problems)
		}
	}
}

// restartNodes starts the nodes that are stopped or fenced, and returns the errors by node.
func (sim *mistakeSim) restartNodes() map[string]error {
	errs := make(map[string]error)
	for _, id := range sim.memberIDs() {
		if n := sim.nodes[id]; n != nil && issuesOfKind(n, "node_fenced") != "" {
			sim.stop(id)
		}
		if sim.nodes[id] == nil {
			if err := sim.tryStart(id); err != nil {
				sim.note("%v", err)
				errs[id] = err
			}
		}
	}
	return errs
}

// handleIssues applies the remedy of each issue that concerns the cluster's health, and returns the
// issues. The leader may be nil.
func (sim *mistakeSim) handleIssues(leader *Node) (problems []string) {
	for _, id := range sim.memberIDs() {
		n := sim.nodes[id]
		if n == nil {
			continue
		}
		if !n.ServingNodes.listening.Load() {
			problems = append(problems, id+" does not serve DNS")
		}
		for _, issue := range n.Issues() {
			ctx, cancel := context.WithTimeout(sim.t.Context(), 20*time.Second)
			switch issue.Kind {
			case "node_diverged":
				if strings.HasPrefix(issue.Subject, "the duplicate") {
					sim.stopClone()
				} else if issue.Subject == "" && leader != nil {
					sim.replace(id, leader)
				}
			case "clock_wrong":
				if issue.Subject == "" {
					sim.note("confirming the time: %v", n.ConfirmTime(ctx, Actor{ID: "test"}, time.Now()))
				}
			case "no_leader", "node_down":
				sim.setMovedAddresses(ctx, n)
			case "node_fenced", "node_not_serving", "credential_expiring", "kek_unavailable":
			default:
				cancel()
				continue // the damage is harmless
			}
			cancel()
			problems = append(problems, id+": "+issue.Message)
		}
	}
	return problems
}

// setMovedAddresses does what authd node set --address does on n, for each member that has moved.
func (sim *mistakeSim) setMovedAddresses(ctx context.Context, n *Node) {
	for _, m := range n.Members.listOthers() {
		if address := sim.member(m.ID).Address; address != m.Address {
			m.Address = address
			sim.note("setting the address of %s: %v", m.ID, n.Members.Add(ctx, m))
		}
	}
}

// replace does what authd node add does on the leader, and authd join --replace on the node old. If
// the leader has lost its quorum meanwhile, it only stops the node.
func (sim *mistakeSim) replace(old string, leader *Node) {
	sim.stopIfRunning(old, sim.stop)
	id := sim.newHostAt(old)
	ctx := timeoutContext(sim.t, time.Minute)
	token, _, err := leader.Invite(ctx, Actor{ID: "test"}, sim.member(id))
	if err == nil {
		_, err = joinWithNetwork(ctx, sim.network.forHost(id), leader.config.Bind, JoinRequest{Token: token})
	}
	sim.note("%s replaces %s: %v", id, old, err)
	if err != nil {
		return
	}
	must(sim.t, setDataAside(sim.dataDir(old), disk.NewSetAsidePath(sim.dataDir(old), time.Now())))
	sim.setExpectedMember(old, false)
	sim.setExpectedMember(id, true)
	must(sim.t, sim.tryStart(id))
}

// recoverFromBestNode rebuilds the cluster from the node that has the longest history, and replaces
// the other nodes.
func (sim *mistakeSim) recoverFromBestNode() {
	var best *Recovery
	for _, id := range sim.memberIDs() {
		sim.stopIfRunning(id, sim.stop)
		r, err := OpenRecovery(id, sim.dataDir(id), sim.member(id).Address, sim.nodeConfig(id).Logger)
		if err != nil {
			sim.note("%v", err)
		} else if best == nil || r.LastIndex > best.LastIndex {
			best = r
		}
	}
	if best == nil && sim.backupDir != "" {
		id := sim.memberIDs()[0]
		sim.note("restoring the backup of %s", id)
		must(sim.t, os.RemoveAll(sim.dataDir(id)))
		must(sim.t, os.Rename(sim.backupDir, sim.dataDir(id)))
		must(sim.t, sim.tryStart(id))
		return
	}
	if best == nil {
		sim.t.Fatalf("%s: no node can be recovered, and the simulated operator has no backup to restore", sim.elapsed())
	}
	survivor := best.Survivor.ID
	sim.note("recovering from %s", survivor)
	mustCommitRecovery(sim.t, best, "test")
	must(sim.t, sim.tryStart(survivor))
	leader := sim.waitLeader(survivor)
	for _, id := range sim.memberIDsExcept(survivor) {
		sim.replace(id, leader)
	}
}
