package cluster

import (
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"authd/internal/testenv"
	"authd/keys"
	"authd/state"
	"authd/state/accounts"
)

// The test rebuilds a cluster again and again, from its final backup or an older one. In between,
// faults occur and keys rotate.
func TestRestoresAmidFaultsForAWeek(t *testing.T) {
	const phase = 2 * day
	duration := testenv.Size(4*phase, 20*phase)
	rngSeed := testenv.Get(t, defaultSimSeed)
	runLongSim(t, func(t *testing.T, sim *simCluster) {
		sim.addRotatingDomains()
		r := rand.New(rand.NewPCG(rngSeed, 1))
		var backups [][]byte
		for i := range int(duration / phase) {
			backups = append(backups, saveBackup(t, sim.waitLeader()))
			sim.runFaults(phase, randomFaults(phase, r.Uint64(), 3))
			sim.healAndVerify()
			var older []byte
			if i%2 == 1 {
				older = backups[r.IntN(len(backups))]
			}
			sim.rebuild(older)
			sim.healAndVerify()
		}
	})
}

// rebuild follows "Restore a backup" in docs/how-to/recovery.md, while clients write to all nodes.
// It restores the backup older, or the final one if that is nil.
func (sim *simCluster) rebuild(older []byte) {
	t := sim.t
	var stopWriting atomic.Bool
	for id, n := range sim.nodes {
		sim.backgroundOps.Go(func() {
			for i := 0; !stopWriting.Load(); i++ {
				sim.trackedWrite(n, fmt.Sprintf("beside-%s-%d", id, i), time.Minute)
				time.Sleep(time.Duration(i*i) * time.Millisecond)
			}
		})
	}
	last := sim.waitLeader()
	for !sim.stopAllBut(last) {
		last = sim.waitLeader()
	}
	others := sim.memberIDsExcept(last.config.ID)
	backup := saveBackup(t, last)
	time.Sleep(time.Minute)
	stopWriting.Store(true)
	sim.backgroundOps.Wait()
	if saved, now := readBackup(t, backup).Index(), last.State().Index(); saved != now {
		t.Errorf("%s: the final backup has index %d, but the last old node has reached %d", sim.elapsed(), saved, now)
	}
	if older != nil {
		backup = older
		sim.forgetChangesAfter(readBackup(t, backup))
	}

	first := sim.restoreOn(others[0], backup)
	time.Sleep(2 * sim.tuning.peerCheckInterval)
	if c := last.Condition(); c.IsDetached() {
		t.Errorf("%s: beside the new node, the last old one has the condition %+v, want it to answer", sim.elapsed(), c)
	}
	for p := range last.State().PlatformConfig().AllZones() {
		// An older backup may precede several restores. Only a secondary then knows their serials.
		if serial, _ := first.State().PlatformConfig().SerialOf(p.Apex); older == nil && int32(serial-p.Serial) <= 0 {
			t.Errorf("%s: serial of %s went from %d to %d, want an increase", sim.elapsed(), p.Apex, p.Serial, serial)
		}
	}
	if old, next := last.State().Version(), first.State().Version(); next <= old {
		t.Errorf("%s: Version() went from %s to %s, want an increase", sim.elapsed(), old, next)
	}
	sim.stop(last.config.ID)
	for _, old := range append(others[1:], last.config.ID) {
		sim.joinVia(first, first.config.ID, sim.newHostAt(old), true)
	}
	sim.waitAllAreVoters()
}

// stopAllBut stops the other nodes, and makes the comparison that precedes the final backup. It
// reports whether last may save it. If not, it starts the other nodes again.
func (sim *simCluster) stopAllBut(last *Node) bool {
	others := sim.memberIDsExcept(last.config.ID)
	for _, id := range others {
		if sim.nodes[id] != nil {
			sim.stop(id)
			time.Sleep(20 * time.Millisecond)
		}
	}
	time.Sleep(10 * time.Second) // for the acknowledgments that are still on their way
	for _, id := range others {
		stopped, err := OpenRecovery(id, sim.dataDir(id), "", slog.New(slog.DiscardHandler))
		must(sim.t, err)
		if stopped.AppliedIndex > last.State().Index() {
			sim.start(others...)
			return false
		}
	}
	return true
}

// The leadership may move after the operator has chosen the node that keeps running. That node may
// then never learn that a write was confirmed.
func TestFinalBackupAfterLeaderChange(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, sim *simCluster) {
		sim.startAll()
		last := sim.settle()
		others := sim.memberIDsExcept(last.config.ID)
		sim.stop(others[0])
		must(t, last.Members.TransferLeadership(t.Context(), others[1]))
		leader := sim.settle()
		// The node receives the entry, and acknowledges it, but hears nothing more.
		sim.network.setLatency(20 * time.Millisecond)
		before := last.raft().LastIndex()
		sim.backgroundOps.Go(func() {
			for last.raft().LastIndex() == before {
				time.Sleep(time.Millisecond)
			}
			sim.network.cut(leader.config.ID, last.config.ID)
		})
		sim.mustPropose(leader, accounts.AddTenant{ID: "confirmed"})
		hasTenant := func() bool {
			_, ok := readBackup(t, saveBackup(t, last)).Accounts().Tenant("confirmed")
			return ok
		}
		if hasTenant() {
			t.Fatal("the former leader has applied the write, so the test shows nothing")
		}
		if sim.stopAllBut(last) {
			t.Fatal("the comparison accepts the former leader, which lacks a confirmed write")
		}
		sim.heal()
		if last = sim.settle(); !sim.stopAllBut(last) || !hasTenant() {
			t.Errorf("the second attempt failed; its backup has the write: %t", hasTenant())
		}
	})
}

// forgetChangesAfter makes the simulation expect the state of an older backup.
func (sim *simCluster) forgetChangesAfter(backup state.State) {
	sim.mu.Lock()
	defer sim.mu.Unlock()
	sim.undoneTenants = make(map[string]bool)
	for id := range sim.ackedIndexByTenant {
		_, ok := backup.Accounts().Tenant(id)
		sim.undoneTenants[id] = !ok
	}
	clear(sim.checksumsByIndexAndNode)
	clear(sim.keyHistories)
	for d := range backup.Domains(state.ID{}) {
		for s := range d.Slots() {
			// The simulation no longer knows how long the key was served before it signed.
			sim.keyHistory(s.Key).restoredFromBackup = s.Stage == keys.Active
		}
	}
}

// wantTenantsMatchOutcomes checks the tenants on n against the reported outcomes of all writes and
// restores. The caller must hold sim.mu.
func (sim *simCluster) wantTenantsMatchOutcomes(id string, n *Node) {
	sim.t.Helper()
	for tenant := range sim.ackedIndexByTenant {
		switch want := !sim.undoneTenants[tenant]; {
		case want && !hasTenant(n, tenant):
			sim.t.Errorf("%s: %s lost the acknowledged tenant %s", sim.elapsed(), id, tenant)
		case !want && hasTenant(n, tenant):
			sim.t.Errorf("%s: %s has tenant %s, although a backup without it was restored", sim.elapsed(), id, tenant)
		}
	}
	for tenant := range sim.notCommittedTenants {
		if hasTenant(n, tenant) {
			sim.t.Errorf("%s: %s has tenant %s, whose write was reported as not committed", sim.elapsed(), id, tenant)
		}
	}
}

// wantNoneFenced fails the test if any node is fenced, which none of the simulated faults should
// cause.
func (sim *simCluster) wantNoneFenced() {
	sim.t.Helper()
	for _, id := range slices.Sorted(maps.Keys(sim.nodes)) {
		if err := sim.nodes[id].fence.err(); err != nil {
			sim.t.Fatalf("%s: %s is fenced: %v", sim.elapsed(), id, err)
		}
	}
}

// forgetNodeObservations discards the indexes and serials observed on a node. The caller must hold
// sim.mu.
func (sim *simCluster) forgetNodeObservations(id string) {
	delete(sim.highestIndexByNode, id)
	for key := range sim.lastSerials {
		if key.node == id {
			delete(sim.lastSerials, key)
		}
	}
}
