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

	"authd/api"
	"authd/cluster/state"
	"authd/internal/testseed"
)

// defaultRestoreSimDays is the default duration of the restore simulation, and numKeptBackups is
// the number of backups that the simulated operator keeps.
const (
	defaultRestoreSimDays = 8
	numKeptBackups        = 4
	// If a restore's disk stall would exceed stallToPartitionThreshold, the leader is partitioned
	// for partitionDuration instead, which is long enough for an election. Above
	// partitionAndStallThreshold, it suffers both faults.
	stallToPartitionThreshold  = 15 * time.Minute
	partitionAndStallThreshold = 25 * time.Minute
	partitionDuration          = 3 * time.Hour
)

// A simBackupOperator saves backups and restores them, one at a time.
type simBackupOperator struct {
	backups              []savedBackup
	otherClusterBackup   savedBackup // from another cluster
	busy                 bool
	numRestoreAttempts   int
	unresolvedRestore    *restoreAttempt // a failed restore whose real outcome has not been checked yet
	lastEffectiveRestore restoreAttempt  // the last restore that took effect
}

type savedBackup struct {
	data    []byte
	tenants map[string]bool
}

// A restoreAttempt records one restore. If it took effect, all tenants acknowledged before its
// index are gone, except those in the snapshot. tenantAddedBefore is added just before the restore
// and is in no snapshot, so its absence shows that a restore with an unknown outcome took effect.
type restoreAttempt struct {
	index             uint64
	tenants           map[string]bool
	tenantAddedBefore string
	err               error
}

func TestRestoresAmidFaultsForAWeek(t *testing.T) {
	duration := testseed.Size(defaultRestoreSimDays*day, 40*day)
	rngSeed := testseed.Get(t, defaultSimSeed)
	foreign := otherClusterBackup(t)
	runLongSim(t, func(t *testing.T, sim *simCluster) {
		sim.addRotatingDomains()
		sim.operator.otherClusterBackup = foreign
		sim.runFaults(duration, withRestores(randomFaults(duration, rngSeed, 3), duration, rngSeed))
		sim.healAndVerify()
		if c := sim.totals(); c.restores < int(duration/(4*day)) {
			t.Errorf("%d restores succeeded in %s, want at least one per four days", c.restores, duration)
		}
	})
}

// otherClusterBackup returns a backup of another cluster that serves the same names.
func otherClusterBackup(t *testing.T) (snapshot savedBackup) {
	if testing.Short() {
		return snapshot // runLongSim skips the test
	}
	runSimOfSize(t, 1, monthScaleTuning(), func(t *testing.T, sim *simCluster) {
		sim.addRotatingDomains()
		must(t, sim.trackedWrite(sim.waitLeader(), "foreign", time.Minute))
		snapshot = sim.saveAndVerifyBackup(sim.waitLeader())
	})
	return snapshot
}

// withRestores adds about three saves or restores per day to schedule.
func withRestores(schedule []simFault, duration time.Duration, seed uint64) []simFault {
	r := rand.New(rand.NewPCG(seed, 1))
	for at := 2 * time.Hour; at < duration; at += time.Duration(r.Int64N(int64(16 * time.Hour))) {
		f := simFault{startOffset: at, endOffset: at, kind: "save", nodeIndex: r.IntN(numKeptBackups + 1)}
		if r.IntN(2) == 0 {
			f.kind = "restore"
		}
		if r.IntN(2) == 0 {
			f.clockSkew = time.Duration(r.Int64N(int64(40 * time.Minute))) // how long the disk stalls
		}
		schedule = append(schedule, f)
	}
	slices.SortStableFunc(schedule, func(a, b simFault) int { return cmp.Compare(a.startOffset, b.startOffset) })
	return schedule
}

func withoutRestores(schedule []simFault, _ time.Duration, _ uint64) []simFault { return schedule }

// saveAndVerifyBackup saves a backup through n and checks that it matches the node's state.
func (sim *simCluster) saveAndVerifyBackup(n *Node) savedBackup {
	var b bytes.Buffer
	index, err := n.Backups.Save(timeoutContext(sim.t, time.Minute), &b)
	must(sim.t, err)
	text := bytes.Clone(b.Bytes())
	st, err := state.ReadUntrustedSnapshot(NewSealStrippingReader(&b))
	must(sim.t, err)
	sim.mu.Lock()
	defer sim.mu.Unlock()
	if sum, ok := sim.checksumsByIndexAndNode[index][n.config.ID]; st.Index() != index || ok && sum != st.Checksum() {
		sim.t.Errorf("%s: backup of %s at index %d has index %d or a different checksum",
			sim.elapsed(), n.config.ID, index, st.Index())
	}
	snapshot := savedBackup{text, make(map[string]bool)}
	for tenant := range st.Accounts().Tenants("") {
		snapshot.tenants[tenant.ID] = true
	}
	return snapshot
}

// operatorSaveBackup saves a backup through the selected node, if it is running.
func (sim *simCluster) operatorSaveBackup(af *activeFault) {
	n := sim.nodes[af.nodeID]
	if n == nil {
		return
	}
	o := &sim.operator
	o.backups = append(o.backups, sim.saveAndVerifyBackup(n))
	o.backups = o.backups[max(0, len(o.backups)-numKeptBackups):]
}

// operatorRestore starts a restore on the current leader in the background, unless one is in
// progress.
func (sim *simCluster) operatorRestore(af *activeFault) {
	o, n := &sim.operator, sim.leaderAmong(af.nodeID)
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
	snapshot := o.otherClusterBackup
	if af.nodeIndex < len(o.backups) {
		snapshot = o.backups[af.nodeIndex]
	}
	o.numRestoreAttempts++
	attempt := restoreAttempt{
		tenants:           snapshot.tenants,
		tenantAddedBefore: fmt.Sprintf("witness-%d", o.numRestoreAttempts),
	}
	sim.backgroundOps.Go(func() {
		attempt.err = sim.restoreWithFaults(n, snapshot, &attempt, af.clockSkew)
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

func (sim *simCluster) restoreWithFaults(n *Node, snapshot savedBackup,
	attempt *restoreAttempt, stall time.Duration) error {
	if err := sim.trackedWrite(n, attempt.tenantAddedBefore, time.Minute); err != nil {
		return err
	}
	sim.resolveLastRestore(n)
	sim.skipTimingOfRestoredKeys(snapshot)
	// Inject the fault in one of the first six appends, each of which may hold several chunks.
	skipAppends := int64(stall/time.Second) % 6
	var appends atomic.Int64
	fault := func() error {
		if stall == 0 || !isOnCallStack("StoreLogs") || appends.Add(1) != skipAppends+1 {
			return nil
		}
		if stall > stallToPartitionThreshold {
			sim.isolate(n.config.ID)
			sim.backgroundOps.Go(func() {
				time.Sleep(partitionDuration)
				sim.heal()
			})
		}
		if stall < stallToPartitionThreshold || stall > partitionAndStallThreshold {
			select {
			case <-time.After(stall):
			case <-n.ctx.Done():
			}
		}
		return nil
	}
	n.diskFaultHooks.log.Store(&fault)
	defer n.diskFaultHooks.log.Store(nil)
	for i := range 3 {
		sim.backgroundOps.Go(func() {
			sim.trackedWrite(n, fmt.Sprintf("beside-%s-%d", attempt.tenantAddedBefore, i), time.Hour)
		})
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Hour)
	defer cancel()
	attempt.index, attempt.err = n.Backups.Restore(ctx, Actor{ID: "test"},
		bytes.NewReader(snapshot.data), RestoreOptions{AllowUnsealed: true})
	sim.mu.Lock()
	defer sim.mu.Unlock()
	switch {
	case attempt.err == nil:
		sim.counts.restores++
		sim.operator.lastEffectiveRestore = *attempt
	case errors.Is(attempt.err, ErrOutcomeUnknown):
		sim.counts.unknownOutcomeRestores++
		sim.operator.unresolvedRestore = attempt
	case errors.Is(attempt.err, ErrNotCommitted), errors.Is(attempt.err, ErrNoLeader):
		sim.operator.unresolvedRestore = attempt
	default:
		sim.t.Errorf("%s: Restore() = %v, want ErrOutcomeUnknown, ErrNotCommitted or ErrNoLeader",
			sim.elapsed(), attempt.err)
	}
	return attempt.err
}

// resolveLastRestore determines whether the last failed restore took effect. n must have just
// acknowledged a write, so that its state is current.
func (sim *simCluster) resolveLastRestore(n *Node) {
	sim.mu.Lock()
	defer sim.mu.Unlock()
	attempt := sim.operator.unresolvedRestore
	sim.operator.unresolvedRestore = nil
	if attempt == nil || hasTenant(n, attempt.tenantAddedBefore) {
		return
	}
	if !errors.Is(attempt.err, ErrOutcomeUnknown) {
		sim.t.Errorf("%s: a restore took effect although it returned %v", sim.elapsed(), attempt.err)
	}
	for e := range n.State().AuditLog().EventsAfter(0) {
		if e.Actor == "test" && api.Event(*e).Decode().Updates("restored_from") {
			attempt.index = e.RaftIndex
		}
	}
	sim.operator.lastEffectiveRestore = *attempt
}

// skipTimingOfRestoredKeys exempts the keys in snapshot from the timing checks. The simulation does
// not know how long they were served before.
func (sim *simCluster) skipTimingOfRestoredKeys(snapshot savedBackup) {
	st, err := state.ReadUntrustedSnapshot(NewSealStrippingReader(bytes.NewReader(snapshot.data)))
	must(sim.t, err)
	sim.mu.Lock()
	defer sim.mu.Unlock()
	for d := range st.Domains(state.ID{}) {
		for s := range d.Slots() {
			sim.keyHistory(s.Key).restoredFromBackup = true
		}
	}
}

// wantTenantsMatchOutcomes checks the tenants on n against the reported outcomes of all writes and
// restores. The caller must hold sim.mu.
func (sim *simCluster) wantTenantsMatchOutcomes(id string, n *Node) {
	sim.t.Helper()
	last := sim.operator.lastEffectiveRestore
	for tenant := range last.tenants {
		if !hasTenant(n, tenant) {
			sim.t.Errorf("%s: %s lacks tenant %s from the snapshot restored at index %d",
				sim.elapsed(), id, tenant, last.index)
		}
	}
	for tenant, index := range sim.ackedIndexByTenant {
		switch want := index > last.index || last.tenants[tenant]; {
		case want && !hasTenant(n, tenant):
			sim.t.Errorf("%s: %s lost the acknowledged tenant %s", sim.elapsed(), id, tenant)
		case !want && hasTenant(n, tenant):
			sim.t.Errorf("%s: %s has tenant %s from index %d, although a snapshot without it was restored at %d",
				sim.elapsed(), id, tenant, index, last.index)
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
