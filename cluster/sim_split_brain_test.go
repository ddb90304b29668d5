package cluster

import (
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/state"
)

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
