package cluster

import (
	"context"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	"authd/cluster/disk"
)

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
