package cluster

import (
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/cluster/state"
	"authd/keys"
)

// Old members that cannot reach the recovered node do not know of the recovery and continue as a
// cluster. They wait for the missing node, so they neither revoke a key nor confirm a new one,
// while the recovered node rotates its keys on its own. When the partition heals, the old cluster
// reports the conflict. After it is shut down, its nodes cannot start again.
func TestPartitionedOldEpochRevokesNoKeys(t *testing.T) {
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
			switched := 0
			for _, k := range d.Ring().Keys {
				before, known := oldDomain.Ring().KeyByID(k.ID)
				if k.ActivatedAt > atSplit.Time() {
					switched++
				}
				if known && before.Stage != keys.Revoked && k.Stage == keys.Revoked || !known && k.ServedByAllAt != 0 {
					t.Errorf("%s: the old cluster advanced key %s of %s to %v (confirmed at %d) without %s", sim.elapsed(), k.Selector, d.Name, k.Stage, k.ServedByAllAt, id)
				}
			}
			if switched > 1 {
				t.Errorf("%s: the old cluster switched the key of %s %d times, want at most once", sim.elapsed(), d.Name, switched)
			}
			recoveredDomain, _ := recovered.State().Domain(d.ID)
			recoveredKey, _ := recoveredDomain.Ring().ActiveKey(keys.RSA2048)
			oldKey, _ := d.Ring().ActiveKey(keys.RSA2048)
			if recoveredKey.Selector == oldKey.Selector {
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
		last := sim.memberIDsExcept(id)[slices.IndexFunc(sim.memberIDsExcept(id), func(other string) bool { return sim.nodes[other] != old })]
		sim.stop(old.config.ID)
		time.Sleep(day)
		if err := sim.nodes[last].fence.err(); err != nil {
			t.Errorf("%s was fenced although its cluster had a quorum: %v", last, err)
		}
		sim.stop(last)
		// An old node that is started again sees no leader, and fences itself.
		restarted := sim.memberIDsExcept(id)[0]
		sim.start(restarted)
		sim.waitUntil(restarted+" to be fenced", time.Hour, func() bool { return sim.nodes[restarted].fence.err() != nil })
		must(t, sim.trackedWrite(recovered, "goes-on", time.Minute))
	})
}
