package cluster

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"authd/cluster/state"
)

// restoreDays is the default duration of the restore simulation, and keptSnapshots is the number of
// backups that the simulated operator keeps.
const (
	restoreDays   = 8
	keptSnapshots = 4
	// If a restore's disk stall would exceed partitionThreshold, the leader is partitioned for
	// partitionDuration instead, which is long enough for an election. Above
	// partitionAndStallThreshold, it suffers both faults.
	partitionThreshold         = 15 * time.Minute
	partitionAndStallThreshold = 25 * time.Minute
	partitionDuration          = 3 * time.Hour
)

// A simOperator saves backups and restores them, one at a time.
type simOperator struct {
	snapshots  []savedSnapshot
	foreign    savedSnapshot // from another cluster
	busy       bool
	tries      int
	unresolved *restoreAttempt // a failed restore whose real outcome has not been checked yet
	last       restoreAttempt  // the last restore that took effect
}

type savedSnapshot struct {
	data    []byte
	tenants map[string]bool
}

// A restoreAttempt records one restore. If it took effect, all tenants acknowledged before its
// index are gone, except those in the snapshot. witnessTenant is added just before the restore and
// is in no snapshot, so its absence shows that a restore with an unknown outcome took effect.
type restoreAttempt struct {
	index         uint64
	tenants       map[string]bool
	witnessTenant string
	err           error
}

// For a longer run:
//
//	AUTHD_VIRTUAL_DAYS=365 AUTHD_VIRTUAL_SEED=7 go test ./cluster -run RestoresAmidFaults -v -timeout 1h
func TestRestoresAmidFaultsForAWeek(t *testing.T) {
	duration := time.Duration(envUint(t, "AUTHD_VIRTUAL_DAYS", restoreDays)) * day
	rngSeed := envUint(t, "AUTHD_VIRTUAL_SEED", defaultSimSeed)
	foreign := foreignSnapshot(t)
	runLongSim(t, func(t *testing.T, sim *simCluster) {
		sim.addRotatingDomains()
		sim.operator.foreign = foreign
		sim.runFaults(duration, withRestores(randomFaults(duration, rngSeed, 3), duration, rngSeed))
		sim.healAndVerify()
		if c := sim.totals(); c.restores < int(duration/(4*day)) {
			t.Errorf("%d restores succeeded in %s, want at least one per four days", c.restores, duration)
		}
	})
}

// foreignSnapshot returns a backup of another cluster that serves the same names.
func foreignSnapshot(t *testing.T) (snapshot savedSnapshot) {
	if testing.Short() {
		return snapshot // runLongSim skips the test
	}
	runSimOfSize(t, 1, monthScaleTuning(), func(t *testing.T, sim *simCluster) {
		sim.addRotatingDomains()
		must(t, sim.trackedWrite(sim.waitLeader(), "foreign", time.Minute))
		snapshot = sim.saveAndVerify(sim.waitLeader())
	})
	return snapshot
}

// withRestores adds about three saves or restores per day to schedule.
func withRestores(schedule []simFault, duration time.Duration, seed uint64) []simFault {
	r := rand.New(rand.NewPCG(seed, 1))
	for at := 2 * time.Hour; at < duration; at += time.Duration(r.Int64N(int64(16 * time.Hour))) {
		f := simFault{at: at, until: at, kind: "save", node: r.IntN(keptSnapshots + 1)}
		if r.IntN(2) == 0 {
			f.kind = "restore"
		}
		if r.IntN(2) == 0 {
			f.skew = time.Duration(r.Int64N(int64(40 * time.Minute))) // how long the disk stalls
		}
		schedule = append(schedule, f)
	}
	slices.SortStableFunc(schedule, func(a, b simFault) int { return cmp.Compare(a.at, b.at) })
	return schedule
}

func withoutRestores(schedule []simFault, _ time.Duration, _ uint64) []simFault { return schedule }

// saveAndVerify saves a backup through n and checks that it matches the node's state.
func (sim *simCluster) saveAndVerify(n *Node) savedSnapshot {
	var b bytes.Buffer
	index, err := n.Backups.Save(timeoutContext(sim.t, time.Minute), &b)
	must(sim.t, err)
	text := bytes.Clone(b.Bytes())
	st, err := state.ReadSnapshot(NewSealReader(&b))
	must(sim.t, err)
	sim.mu.Lock()
	defer sim.mu.Unlock()
	if sum, ok := sim.checksums[index][n.config.ID]; st.Index() != index || ok && sum != st.Checksum() {
		sim.t.Errorf("%s: backup of %s at index %d has index %d or a different checksum", sim.elapsed(), n.config.ID, index, st.Index())
	}
	snapshot := savedSnapshot{text, make(map[string]bool)}
	for tenant := range st.Accounts().Tenants("") {
		snapshot.tenants[tenant.ID] = true
	}
	return snapshot
}

// operatorSave saves a backup through the selected node, if it is running.
func (sim *simCluster) operatorSave(af *activeFault) {
	n := sim.nodes[af.id]
	if n == nil {
		return
	}
	o := &sim.operator
	o.snapshots = append(o.snapshots, sim.saveAndVerify(n))
	o.snapshots = o.snapshots[max(0, len(o.snapshots)-keptSnapshots):]
}

// operatorRestore starts a restore on the current leader in the background, unless one is in
// progress.
func (sim *simCluster) operatorRestore(af *activeFault) {
	o, n := &sim.operator, sim.leaderAmong(af.id)
	if n == nil {
		n = sim.anyLeader()
	}
	sim.mu.Lock()
	busy := o.busy
	o.busy = busy || n != nil
	sim.mu.Unlock()
	if busy || n == nil {
		return
	}
	snapshot := o.foreign
	if af.node < len(o.snapshots) {
		snapshot = o.snapshots[af.node]
	}
	o.tries++
	attempt := restoreAttempt{tenants: snapshot.tenants, witnessTenant: fmt.Sprintf("witness-%d", o.tries)}
	sim.writes.Go(func() {
		attempt.err = sim.restoreWithFaults(n, snapshot, &attempt, af.skew)
		sim.mu.Lock()
		defer sim.mu.Unlock()
		o.busy = false
	})
}

// anyLeader returns a node that considers itself the leader, or nil if there is none.
func (sim *simCluster) anyLeader() *Node {
	for _, id := range slices.Sorted(maps.Keys(sim.nodes)) {
		if n := sim.nodes[id]; n.isLeader() {
			return n
		}
	}
	return nil
}

func (sim *simCluster) restoreWithFaults(n *Node, snapshot savedSnapshot, attempt *restoreAttempt, stall time.Duration) error {
	if err := sim.trackedWrite(n, attempt.witnessTenant, time.Minute); err != nil {
		return err
	}
	sim.resolveLastRestore(n)
	sim.exemptRestoredKeys(snapshot)
	// Inject the fault in one of the first six appends, each of which may hold several chunks.
	skipAppends := int64(stall/time.Second) % 6
	var appends atomic.Int64
	fault := func() error {
		if stall == 0 || !calledBy("StoreLogs") || appends.Add(1) != skipAppends+1 {
			return nil
		}
		if stall > partitionThreshold {
			sim.isolate(n.config.ID)
			sim.writes.Go(func() {
				time.Sleep(partitionDuration)
				sim.heal()
			})
		}
		if stall < partitionThreshold || stall > partitionAndStallThreshold {
			select {
			case <-time.After(stall):
			case <-n.ctx.Done():
			}
		}
		return nil
	}
	n.faults.log.Store(&fault)
	defer n.faults.log.Store(nil)
	for i := range 3 {
		sim.writes.Go(func() { sim.trackedWrite(n, fmt.Sprintf("beside-%s-%d", attempt.witnessTenant, i), time.Hour) })
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Hour)
	defer cancel()
	attempt.index, attempt.err = n.Backups.Restore(ctx, Actor{ID: "test"}, bytes.NewReader(snapshot.data), RestoreOptions{AllowUnsealed: true})
	sim.mu.Lock()
	defer sim.mu.Unlock()
	switch {
	case attempt.err == nil:
		sim.counts.restores++
		sim.operator.last = *attempt
	case errors.Is(attempt.err, ErrOutcomeUnknown):
		sim.counts.restoresUnknown++
		sim.operator.unresolved = attempt
	case errors.Is(attempt.err, ErrNotCommitted), errors.Is(attempt.err, ErrNoLeader):
		sim.operator.unresolved = attempt
	default:
		sim.t.Errorf("%s: Restore() = %v, want ErrOutcomeUnknown, ErrNotCommitted or ErrNoLeader", sim.elapsed(), attempt.err)
	}
	return attempt.err
}

// resolveLastRestore determines whether the last failed restore took effect. n must have just
// acknowledged a write, so that its state is current.
func (sim *simCluster) resolveLastRestore(n *Node) {
	sim.mu.Lock()
	defer sim.mu.Unlock()
	attempt := sim.operator.unresolved
	sim.operator.unresolved = nil
	if attempt == nil || hasTenant(n, attempt.witnessTenant) {
		return
	}
	if !errors.Is(attempt.err, ErrOutcomeUnknown) {
		sim.t.Errorf("%s: a restore took effect although it returned %v", sim.elapsed(), attempt.err)
	}
	for e := range n.State().AuditLog().EventsAfter(0) {
		if e.Actor == "test" && e.Type == "cluster.restored" {
			attempt.index = e.Index
		}
	}
	sim.operator.last = *attempt
}

// exemptRestoredKeys exempts the keys in snapshot from the timing checks. The simulation does not
// know how long they were served before, and it records no key usage that would protect a retired
// key that a restore reactivates.
func (sim *simCluster) exemptRestoredKeys(snapshot savedSnapshot) {
	st, err := state.ReadSnapshot(NewSealReader(bytes.NewReader(snapshot.data)))
	must(sim.t, err)
	sim.mu.Lock()
	defer sim.mu.Unlock()
	for d := range st.Domains(state.ID{}) {
		for _, k := range d.Ring().Keys {
			ref := keyRef{d.ID, k.ID, k.CreatedAt}
			if sim.keyHistories[ref] == nil {
				sim.keyHistories[ref] = newKeyHistory()
			}
			sim.keyHistories[ref].restored = true
		}
	}
}

// wantReportedOutcomes checks the tenants on n against the reported outcomes of all writes and
// restores. The caller must hold sim.mu.
func (sim *simCluster) wantReportedOutcomes(id string, n *Node) {
	sim.t.Helper()
	last := sim.operator.last
	for tenant := range last.tenants {
		if !hasTenant(n, tenant) {
			sim.t.Errorf("%s: %s lacks tenant %s from the snapshot restored at index %d", sim.elapsed(), id, tenant, last.index)
		}
	}
	for tenant, index := range sim.acked {
		switch want := index > last.index || last.tenants[tenant]; {
		case want && !hasTenant(n, tenant):
			sim.t.Errorf("%s: %s lost the acknowledged tenant %s", sim.elapsed(), id, tenant)
		case !want && hasTenant(n, tenant):
			sim.t.Errorf("%s: %s has tenant %s from index %d, although a snapshot without it was restored at %d", sim.elapsed(), id, tenant, index, last.index)
		}
	}
	for tenant := range sim.notCommitted {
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

// forgetNode discards the indexes and serials observed on a node. The caller must hold sim.mu.
func (sim *simCluster) forgetNode(id string) {
	delete(sim.highestIndex, id)
	for key := range sim.serials {
		if key.node == id {
			delete(sim.serials, key)
		}
	}
}
