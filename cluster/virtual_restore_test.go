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

// Days of restores in every run, and snapshots that the operator keeps.
const (
	restoreDays   = 8
	keptSnapshots = 4
	// A leader whose disk would hang so long is cut off in the middle instead, or as well,
	// for as long as others may take to elect another.
	partitionThreshold         = 15 * time.Minute
	partitionAndStallThreshold = 25 * time.Minute
	partitionDuration          = 3 * time.Hour
)

// operator saves snapshots and restores them, one at a time.
type simOperator struct {
	snapshots  []savedSnapshot
	foreign    savedSnapshot // of another cluster
	busy       bool
	tries      int
	unresolved *restoreAttempt // what is said of it has not been held against the state
	last       restoreAttempt  // the last that came to be
}

type savedSnapshot struct {
	data    []byte
	tenants map[string]bool
}

// tried is a restore. What was acknowledged before its index is gone but for what the
// snapshot has; whether one of unknown outcome came to be shows in a tenant that was
// acknowledged just before, and that no snapshot has.
type restoreAttempt struct {
	index         uint64
	tenants       map[string]bool
	witnessTenant string
	err           error
}

// Longer: AUTHD_VIRTUAL_DAYS=365 AUTHD_VIRTUAL_SEED=7 go test ./cluster -run
// RestoresAmidFaults -v -timeout 1h.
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
			t.Errorf("only %d restores in %s", c.restores, duration)
		}
	})
}

// snapshotOfAnother is a snapshot of another cluster that serves the same names.
func foreignSnapshot(t *testing.T) (snapshot savedSnapshot) {
	if testing.Short() {
		return snapshot // see forMonths
	}
	runSimOfSize(t, 1, monthScaleTuning(), func(t *testing.T, sim *simCluster) {
		sim.addRotatingDomains()
		must(t, sim.trackedWrite(sim.waitLeader(), "foreign", time.Minute))
		snapshot = sim.saveAndVerify(sim.waitLeader())
	})
	return snapshot
}

// withRestores adds an operator's acts to a schedule: three of them a day.
func withRestores(schedule []simFault, duration time.Duration, seed uint64) []simFault {
	r := rand.New(rand.NewPCG(seed, 1))
	for at := 2 * time.Hour; at < duration; at += time.Duration(r.Int64N(int64(16 * time.Hour))) {
		f := simFault{at: at, until: at, kind: "save", node: r.IntN(keptSnapshots + 1)}
		if r.IntN(2) == 0 {
			f.kind = "restore"
		}
		if r.IntN(2) == 0 {
			f.skew = time.Duration(r.Int64N(int64(40 * time.Minute))) // how long the disk hangs
		}
		schedule = append(schedule, f)
	}
	slices.SortStableFunc(schedule, func(a, b simFault) int { return cmp.Compare(a.at, b.at) })
	return schedule
}

func withoutRestores(schedule []simFault, _ time.Duration, _ uint64) []simFault { return schedule }

// snapshot saves one and reads it back.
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
		sim.t.Errorf("%s: the snapshot of %s at %d is of %d, or differs", sim.elapsed(), n.config.ID, index, st.Index())
	}
	snapshot := savedSnapshot{text, make(map[string]bool)}
	for tenant := range st.Accounts().Tenants("") {
		snapshot.tenants[tenant.ID] = true
	}
	return snapshot
}

// save keeps one more snapshot, of whoever runs.
func (sim *simCluster) operatorSave(af *activeFault) {
	n := sim.nodes[af.id]
	if n == nil {
		return
	}
	o := &sim.operator
	o.snapshots = append(o.snapshots, sim.saveAndVerify(n))
	o.snapshots = o.snapshots[max(0, len(o.snapshots)-keptSnapshots):]
}

// restore begins one on whoever leads, amid writes.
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

// leaderOfMost is a node that leads, as it believes.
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
	// In which of its first appends, some of which hold several pieces.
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
		sim.t.Errorf("%s: restoring: an error of no kind: %v", sim.elapsed(), attempt.err)
	}
	return attempt.err
}

// resolve finds out, by a node that has just acknowledged a write, what became of the
// restore before.
func (sim *simCluster) resolveLastRestore(n *Node) {
	sim.mu.Lock()
	defer sim.mu.Unlock()
	attempt := sim.operator.unresolved
	sim.operator.unresolved = nil
	if attempt == nil || hasTenant(n, attempt.witnessTenant) {
		return
	}
	if !errors.Is(attempt.err, ErrOutcomeUnknown) {
		sim.t.Errorf("%s: a restore came to be of which was said: %v", sim.elapsed(), attempt.err)
	}
	for e := range n.State().AuditLog().EventsAfter(0) {
		if e.Actor == "test" && e.Type == "cluster.restored" {
			attempt.index = e.Index
		}
	}
	sim.operator.last = *attempt
}

// excuse takes the keys of a snapshot for what they are in it: how long they were
// answered before is none of this run's. And of one that retired, and signs or signed
// once more by a restore, what was handed out is key usage; here it never is.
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

// wantTold holds a node against what was said of writes, by restores and without.
// mu is held.
func (sim *simCluster) wantReportedOutcomes(id string, n *Node) {
	sim.t.Helper()
	last := sim.operator.last
	for tenant := range last.tenants {
		if !hasTenant(n, tenant) {
			sim.t.Errorf("%s: %s has not %s, which was in the snapshot that was restored at %d", sim.elapsed(), id, tenant, last.index)
		}
	}
	for tenant, index := range sim.acked {
		switch want := index > last.index || last.tenants[tenant]; {
		case want && !hasTenant(n, tenant):
			sim.t.Errorf("%s: %s has lost the acknowledged %s", sim.elapsed(), id, tenant)
		case !want && hasTenant(n, tenant):
			sim.t.Errorf("%s: %s has %s of %d, and a snapshot without it was restored at %d", sim.elapsed(), id, tenant, index, last.index)
		}
	}
	for tenant := range sim.notCommitted {
		if hasTenant(n, tenant) {
			sim.t.Errorf("%s: %s has %s, whose write was said not to have happened", sim.elapsed(), id, tenant)
		}
	}
}

// wantNoneFenced: nothing that these runs do fences a node off.
func (sim *simCluster) wantNoneFenced() {
	sim.t.Helper()
	for _, id := range slices.Sorted(maps.Keys(sim.nodes)) {
		if err := sim.nodes[id].fence.err(); err != nil {
			sim.t.Fatalf("%s: %s is fenced off: %v", sim.elapsed(), id, err)
		}
	}
}

// forget forgets what a node had shown. mu is held.
func (sim *simCluster) forgetNode(id string) {
	delete(sim.highestIndex, id)
	for key := range sim.serials {
		if key.node == id {
			delete(sim.serials, key)
		}
	}
}
