package cluster

import (
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/cluster/disk"
	"authd/internal/testenv"
	"authd/state"
)

// The test measures how long the protocol blocks writes after the leader's process exits. Simulated
// time excludes CPU load.
func TestKilledLeadersAreReplacedWithinSeconds(t *testing.T) {
	kills := 20
	if !testenv.Integration {
		kills = 5
	}
	count := testenv.Size(kills, 500)
	rngSeed := testenv.Get(t, defaultSimSeed)
	for _, size := range []int{3, 5} {
		t.Run(fmt.Sprintf("%d nodes", size), func(t *testing.T) {
			runSimOfSize(t, size, hourScaleTuning(), func(t *testing.T, sim *simCluster) {
				r := rand.New(rand.NewPCG(rngSeed, uint64(size)))
				var gaps []time.Duration
				for i := range count {
					gaps = append(gaps, sim.killLeader(i, r))
				}
				slices.Sort(gaps)
				quantile := func(q float64) time.Duration {
					return gaps[int(q*float64(len(gaps)-1))].Round(time.Millisecond)
				}
				t.Logf("%d leader kills with %d nodes: writes resumed after %s (p50), %s (p90), %s (p99), %s (max)",
					count, size, quantile(.5), quantile(.9), quantile(.99), quantile(1))
				limit := 2 * time.Second
				if quantile(.5) > limit {
					t.Errorf("median failover took %s, want at most %s", quantile(.5), limit)
				}
				// Four survivors can split their votes evenly, but two cannot.
				if size > 3 {
					limit = 6 * time.Second
				}
				if quantile(1) > limit {
					t.Errorf("slowest failover took %s, want at most %s", quantile(1), limit)
				}
			})
		})
	}
}

// killLeader kills the leader and restarts it shortly afterwards. It returns how long it took until
// a write was acknowledged again.
func (sim *simCluster) killLeader(round int, r *rand.Rand) time.Duration {
	randDuration := func(d time.Duration) time.Duration { return time.Duration(r.Int64N(int64(d))) }
	sim.network.setLatency(100*time.Microsecond + randDuration(3*time.Millisecond))
	time.Sleep(time.Second + randDuration(3*time.Second))
	leader := sim.waitLeader()
	must(sim.t, sim.trackedWrite(leader, fmt.Sprintf("before-%d", round), time.Minute))
	id := leader.config.ID
	downtime := 200*time.Millisecond + randDuration(4*time.Second)
	sim.counts.faults++
	var others []*Node
	for _, other := range sim.memberIDsExcept(id) {
		others = append(others, sim.nodes[other])
	}
	start := time.Now()
	sim.kill(id)
	sim.backgroundOps.Go(func() {
		time.Sleep(downtime)
		sim.start(id)
	})
	for i := 0; ; i++ {
		if sim.trackedWrite(others[i%len(others)], fmt.Sprintf("kill-%d-%d", round, i), 8*time.Second) == nil {
			break
		}
		time.Sleep(20 * time.Millisecond)
	}
	took := time.Since(start)
	if took > 2*time.Second && testing.Verbose() {
		sim.t.Logf("kill %d: %s, restarted after %s: writes resumed after %s\n%s",
			round, id, downtime, took, sim.log.linesSince(start))
	}
	sim.backgroundOps.Wait()
	return took
}

// The leader commits the promotion of a third voter with that node alone, and dies. The remaining
// voter does not know of the promotion.
func TestNewVoterIsElectedByNodeThatMissedItsPromotion(t *testing.T) {
	tuning := hourScaleTuning()
	tuning.voterPromotionInterval = time.Hour // the test changes the voters itself
	runSim(t, tuning, func(t *testing.T, sim *simCluster) {
		leader := sim.waitLeader()
		others := sim.memberIDsExcept(leader.config.ID)
		behind, promoted := others[0], sim.member(others[1])
		must(t, leader.Members.setSuffrage(t.Context(), promoted, false))
		sim.waitUntil("the demotion", time.Minute, func() bool {
			return !sim.nodes[behind].Members.isVoter(promoted.ID)
		})
		sim.network.cut(leader.config.ID, behind)
		promoted.Voter = false
		must(t, leader.Members.setSuffrage(t.Context(), promoted, true))
		sim.isolate(leader.config.ID)
		if sim.nodes[behind].Members.isVoter(promoted.ID) {
			t.Fatalf("%s knows of the promotion, so the test proves nothing", behind)
		}
		must(t, sim.trackedWrite(sim.waitLeader(others...), "after", time.Minute))
	})
}

// The only voter of two nodes is restored to a disk from several terms ago.
func TestRestoredSoleVoterFencesItself(t *testing.T) {
	runSimOfSize(t, 2, hourScaleTuning(), func(t *testing.T, sim *simCluster) {
		time.Sleep(time.Minute) // the leader demotes the other node
		voter := sim.waitLeader().config.ID
		other := sim.memberIDsExcept(voter)[0]
		sim.stop(voter)
		snapshot := t.TempDir()
		must(t, os.CopyFS(snapshot, os.DirFS(sim.dataDir(voter))))
		for i := range 3 {
			sim.start(voter)
			must(t, sim.trackedWrite(sim.waitLeader(), fmt.Sprint("lost-", i), time.Minute))
			time.Sleep(time.Second)
			sim.stop(voter)
		}
		must(t, os.RemoveAll(sim.dataDir(voter)))
		must(t, os.CopyFS(sim.dataDir(voter), os.DirFS(snapshot)))
		sim.mu.Lock()
		sim.splitBrain = true
		sim.forgetNodeObservations(voter)
		sim.mu.Unlock()
		sim.start(voter)
		n := sim.nodes[voter]
		sim.waitUntil("the voter to fence itself", time.Minute, func() bool {
			if sim.trackedWrite(n, "on-old-data", time.Second) == nil {
				t.Fatal("the restored voter accepted a write")
			}
			return n.fence.divergence() != nil
		})
		if !hasTenant(sim.nodes[other], "lost-2") {
			t.Errorf("%s has lost an acknowledged write", other)
		}

		// The operator keeps the restored data.
		sim.stop(other)
		sim.stop(voter)
		r, err := OpenRecovery(voter, sim.dataDir(voter), "", n.logger)
		must(t, err)
		mustCommitRecovery(t, r, "diverged")
		sim.start(voter)
		must(t, sim.trackedWrite(sim.waitLeader(voter), "resumed", time.Minute))
	})
}

func TestLeadershipIsNotTransferredToAbstainingNode(t *testing.T) {
	runSim(t, hourScaleTuning(), func(t *testing.T, sim *simCluster) {
		time.Sleep(time.Minute)
		leader := sim.waitLeader()
		others := leader.Members.listOthers()
		applied := sim.nodes[others[0].ID].disk.Applied
		must(t, applied.Update(func(p *disk.Position) { p.CatchUpIndex = NeverReachedIndex }))
		must(t, leader.Members.TransferLeadership(t.Context(), ""))
		if got := sim.waitLeader().config.ID; got != others[1].ID {
			t.Errorf("leader = %s, want %s", got, others[1].ID)
		}
	})
}

// Nodes may be on different continents. No follower then mistakes a distant leader for a dead one,
// and a dead one is still replaced.
func TestNodesMayBeFarApart(t *testing.T) {
	testenv.MarkSlow(t)
	runSim(t, defaultTuning(), func(t *testing.T, sim *simCluster) {
		const roundTrip = 160 * time.Millisecond
		sim.network.setLatency(roundTrip / 2)
		leader := sim.waitLeader()
		follower := sim.nodes[sim.memberIDsExcept(leader.config.ID)[0]]
		elections := sim.totals().elections
		for _, via := range []*Node{leader, follower} {
			for i := range 10 {
				must(t, sim.trackedWrite(via, fmt.Sprintf("%s-%d", via.config.ID, i), time.Minute))
				must(t, leader.ServingNodes.WaitPropagated(t.Context(), leader.State().Index()))
				time.Sleep(time.Second)
			}
		}
		time.Sleep(time.Hour)
		if n := sim.totals().elections - elections; n > 0 {
			t.Errorf("%d elections in an hour without faults, want 0", n)
		}
		sim.kill(leader.config.ID)
		killed := time.Now()
		for i := 0; sim.trackedWrite(follower, fmt.Sprintf("after-%d", i), time.Minute) != nil; i++ {
			if time.Since(killed) > 5*time.Minute {
				t.Fatal("writes have not resumed five minutes after the leader died")
			}
		}
	})
}

// Old members that cannot reach the recovered node do not know of the recovery and continue as a
// cluster. They wait for the missing node, so they activate no key that it lacks, while the
// recovered node rotates its keys on its own. When the partition heals, the old cluster reports the
// conflict. After it is shut down, its nodes cannot start again.
func TestPartitionedOldEpochActivatesNoNewKeys(t *testing.T) {
	runLongSim(t, func(t *testing.T, sim *simCluster) {
		sim.addRotatingDomains()
		time.Sleep(4 * day)
		id := sim.memberIDsExcept(sim.waitLeader().config.ID)[0]
		sim.stop(id)
		r, err := OpenRecovery(id, sim.dataDir(id), "", slog.New(slog.DiscardHandler))
		must(t, err)
		findLive := func() []string {
			return r.findLiveMembers(timeoutContext(t, time.Minute), sim.network.forHost(id))
		}
		if found := findLive(); len(found) != 2 {
			t.Fatalf("findLiveMembers() = %q, want 2 live nodes", found)
		}
		sim.isolate(id)
		sim.counts.faults++
		if found := findLive(); len(found) != 0 {
			t.Fatalf("findLiveMembers() across a partition = %q, want none", found)
		}
		mustCommitRecovery(t, r, "the disks are destroyed, I believe")
		sim.mu.Lock()
		sim.splitBrain = true // the states diverge from here on
		sim.mu.Unlock()
		sim.start(id)
		recovered := sim.waitLeader(id)
		old := sim.waitLeader(sim.memberIDsExcept(id)...)
		atSplit := old.State()
		time.Sleep(20 * day)

		old = sim.waitLeader(sim.memberIDsExcept(id)...)
		must(t, sim.trackedWrite(old, "of-the-old", time.Minute))
		for d := range old.State().Domains(state.ID{}) {
			oldDomain, _ := atSplit.Domain(d.ID)
			active := d.SigningKeys()[0]
			if before, _ := oldDomain.SlotBySelector(active.Selector); before.Key.Payload != active.Key.Payload {
				t.Errorf("%s: the old cluster signs for %s with a key that %s never had", sim.elapsed(), d.Name, id)
			}
			recoveredDomain, _ := recovered.State().Domain(d.ID)
			if recoveredDomain.SigningKeys()[0].Key.Payload == active.Key.Payload {
				t.Errorf("%s: the recovered cluster did not rotate the keys of %s", sim.elapsed(), d.Name)
			}
		}
		if issues := issueMessages(old); !strings.Contains(issues, id) {
			t.Errorf("old cluster's issues do not mention %s: %q", id, issues)
		}

		sim.heal()
		sim.waitUntil("the old cluster to report the other", time.Hour, func() bool { return reportsDiverged(old, id) })
		// A node that loses its leader is not fenced, because it has seen a quorum since it
		// started.
		last := sim.memberIDsExcept(id)[slices.IndexFunc(sim.memberIDsExcept(id), func(other string) bool {
			return sim.nodes[other] != old
		})]
		sim.stop(old.config.ID)
		time.Sleep(day)
		if err := sim.nodes[last].fence.err(); err != nil {
			t.Errorf("%s was fenced although its cluster had a quorum: %v", last, err)
		}
		sim.stop(last)
		// An old node that is started again sees no leader, and fences itself.
		restarted := sim.memberIDsExcept(id)[0]
		sim.start(restarted)
		sim.waitUntil(restarted+" to be fenced", time.Hour, func() bool {
			return sim.nodes[restarted].fence.err() != nil
		})
		must(t, sim.trackedWrite(recovered, "goes-on", time.Minute))
	})
}
