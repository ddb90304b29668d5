package cluster

import (
	"context"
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

// These are the defaults for the fault simulation. A seed always yields the same schedule of
// faults, regardless of how the cluster behaves.
const (
	defaultSimDays = 30
	defaultSimSeed = 1
)

// A simFault is a scheduled fault or operator action. Its times are relative to the start of the
// schedule.
type simFault struct {
	startOffset, endOffset time.Duration
	kind                   string
	nodeIndex              int // index of a member; the cluster's size selects the current leader
	clockSkew              time.Duration
}

// simulatedClockSkews are the simulated clock errors. They range from a wrong time zone to a dead
// battery, both within and beyond the validity of the cluster's CA.
var simulatedClockSkews = []time.Duration{time.Hour, -time.Hour, 200 * day, -200 * day, 10 * 365 * day, -10 * 365 * day}

func (f simFault) String() string {
	return fmt.Sprintf("%s to %s: %s of %d %s", f.startOffset, f.endOffset, f.kind, f.nodeIndex+1, f.clockSkew)
}

// randomFaults returns a schedule with one fault per half day on average. Most last less than an
// hour, a few last for days, and they may overlap. Only one clock is wrong at a time, because nodes
// accept the time of a majority. Half of the clock faults also restart the node.
func randomFaults(duration time.Duration, seed uint64, size int) (list []simFault) {
	kinds := []string{"stop", "kill", "isolate", "mute", "deaf", "flap", "clock", "reboot", "quorum", "compact"}
	r := rand.New(rand.NewPCG(seed, 0))
	randDuration := func(d time.Duration) time.Duration { return time.Duration(r.Int64N(int64(d))) }
	var clockUntil time.Duration
	for at := time.Hour; at < duration; at += randDuration(day) {
		f := simFault{startOffset: at, kind: kinds[r.IntN(len(kinds))], nodeIndex: r.IntN(size + 1)}
		length := randDuration(time.Hour)
		if r.IntN(6) == 0 {
			length = randDuration(2 * day)
		}
		f.endOffset = at + length
		if f.kind == "flap" {
			f.endOffset = at + length%(10*time.Minute)
		}
		if f.kind == "clock" || f.kind == "reboot" {
			f.clockSkew = simulatedClockSkews[r.IntN(len(simulatedClockSkews))]
			if at < clockUntil {
				continue
			}
			clockUntil = f.endOffset + time.Hour
		}
		list = append(list, f)
	}
	return list
}

func TestFaultScheduleIsDeterministic(t *testing.T) {
	a := randomFaults(60*day, 1, 3)
	b := randomFaults(60*day, 1, 3)
	if !slices.Equal(a, b) || slices.Equal(a, randomFaults(60*day, 2, 3)) {
		t.Error("randomFaults does not yield equal schedules for equal seeds and different ones for different seeds")
	}
	kinds := make(map[string]bool)
	for _, f := range a {
		kinds[f.kind] = true
	}
	if len(kinds) != 10 {
		t.Errorf("schedule for two months has %d kinds of fault, want 10", len(kinds))
	}
}

func TestRotationsThroughFaultsForAMonth(t *testing.T) {
	duration := testenv.Size(defaultSimDays*day, 120*day)
	seed := testenv.Get(t, defaultSimSeed)
	schedule := randomFaults(duration, seed, 3)
	t.Logf("seed %d, %d faults", seed, len(schedule))
	runLongSim(t, func(t *testing.T, sim *simCluster) {
		sim.addRotatingDomains()
		sim.runFaults(duration, schedule)
		sim.healAndVerify()
		// Three domains rotate every five days, and faults cost little time.
		c := sim.totals()
		if minCount := 3 * int(duration/(10*day)); c.keysActivated < minCount || c.keysRevoked < minCount-6 {
			t.Errorf("%d keys were activated and %d revoked in %s, want at least %d and %d",
				c.keysActivated, c.keysRevoked, duration, minCount, minCount-6)
		}
	})
}

// runFaults runs schedule for duration, with one write per hour.
func (sim *simCluster) runFaults(duration time.Duration, schedule []simFault) {
	start := time.Now()
	var active []*activeFault
	writes, next := 0, 0
	for hour := start; time.Since(start) < duration; {
		now := time.Since(start)
		sim.wantNoneFenced()
		active = slices.DeleteFunc(active, func(af *activeFault) bool {
			if af.endOffset <= now {
				sim.endFault(af)
				return true
			}
			return false
		})
		for ; next < len(schedule) && schedule[next].startOffset <= now; next++ {
			active = append(active, sim.startFault(schedule[next]))
		}
		if !time.Now().Before(hour) {
			hour = hour.Add(time.Hour)
			ids := sim.memberIDs()
			if n := sim.nodes[ids[writes%len(ids)]]; n != nil {
				tenant := fmt.Sprintf("t-%s-%d", hour.Format("0102-15"), writes)
				sim.backgroundOps.Go(func() { sim.writeAndCheckServed(n, tenant, time.Hour) })
			}
			writes++
			if writes%24 == 0 {
				sim.checkDNSMatchesState()
			}
		}
		time.Sleep(min(time.Until(hour), sim.timeToNextEvent(now, schedule[next:], active)))
	}
	// healAndVerify ends all other faults, but it would wait forever for a flapping one.
	for _, af := range active {
		if af.kind == "flap" {
			sim.endFault(af)
		}
	}
}

// writeAndCheckServed adds a tenant through n. If WaitPropagated then succeeds, it checks that
// every running member has applied the write.
func (sim *simCluster) writeAndCheckServed(n *Node, tenant string, timeout time.Duration) {
	ids := sim.memberIDs()
	if sim.trackedWrite(n, tenant, timeout) != nil {
		return
	}
	sim.mu.Lock()
	index := sim.ackedIndexByTenant[tenant]
	sim.mu.Unlock()
	// Use a short timeout, because polling an unreachable node for an hour would dominate the run
	// time.
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	if n.ServingNodes.WaitPropagated(ctx, index) != nil {
		return
	}
	sim.mu.Lock()
	defer sim.mu.Unlock()
	sim.counts.writesServedInDNS++
	for _, id := range ids {
		other := sim.running[id]
		if other == nil || !slices.Contains(sim.expectedMembers, id) {
			continue // it was stopped or removed in the meantime
		}
		if applied := other.State().Index(); applied < index {
			sim.t.Errorf("%s: %s confirmed index %d but is at %d", sim.elapsed(), id, index, applied)
		}
	}
}

// checkDNSMatchesState checks that each running node's DNS answers match its own state.
func (sim *simCluster) checkDNSMatchesState() {
	for _, id := range sim.memberIDs() {
		if n := sim.nodes[id]; n != nil {
			wantZoneIndexConsistent(sim.t, n)
			sim.mu.Lock()
			sim.wantKeysServed(id, n)
			sim.mu.Unlock()
		}
	}
}

func (sim *simCluster) timeToNextEvent(now time.Duration, upcoming []simFault, active []*activeFault) time.Duration {
	next := time.Hour
	if len(upcoming) > 0 {
		next = min(next, upcoming[0].startOffset-now)
	}
	for _, af := range active {
		next = min(next, af.endOffset-now)
	}
	return max(next, time.Second)
}

// An activeFault is a fault that has started, with the ID of the affected node.
type activeFault struct {
	simFault
	nodeID       string
	stopFlapping chan struct{} // closed to end a flapping fault
}

// startFault injects f into the cluster.
func (sim *simCluster) startFault(f simFault) *activeFault {
	ids := sim.memberIDs()
	af := &activeFault{simFault: f, nodeID: ids[f.nodeIndex%len(ids)], stopFlapping: make(chan struct{})}
	if f.nodeIndex == len(sim.initialMembers) {
		if leader := sim.leaderAmong(ids...); leader != nil {
			af.nodeID = leader.config.ID
		}
	}
	sim.counts.faults++
	sim.log.Write([]byte(fmt.Sprintf("%s: fault: %s: %s", sim.elapsed(), f, af.nodeID)))
	switch f.kind {
	case "stop":
		sim.stopIfRunning(af.nodeID, sim.stop)
	case "kill":
		sim.stopIfRunning(af.nodeID, sim.kill)
	case "quorum":
		for _, id := range sim.memberIDsExcept(af.nodeID) {
			sim.stopIfRunning(id, sim.stop)
		}
	case "isolate":
		sim.isolate(af.nodeID)
	case "mute":
		sim.partition(af.nodeID, true, false)
	case "deaf":
		sim.partition(af.nodeID, false, true)
	case "flap":
		sim.backgroundOps.Go(func() { sim.flap(af) })
	case "clock":
		sim.clocks[af.nodeID].setSkew(f.clockSkew)
	case "reboot":
		sim.clocks[af.nodeID].setSkew(f.clockSkew)
		sim.stopIfRunning(af.nodeID, sim.kill)
		sim.startIfStopped(af.nodeID)
	case "compact":
		for _, n := range sim.nodes {
			sim.backgroundOps.Go(func() { compactLog(n) })
		}
	}
	return af
}

// endFault ends a fault. Ending one partition heals the whole network.
func (sim *simCluster) endFault(af *activeFault) {
	switch af.kind {
	case "stop", "kill":
		sim.startIfStopped(af.nodeID)
	case "quorum":
		for _, id := range sim.memberIDsExcept(af.nodeID) {
			sim.startIfStopped(id)
		}
	case "isolate", "mute", "deaf":
		sim.heal()
	case "flap":
		close(af.stopFlapping)
	case "clock", "reboot":
		sim.clocks[af.nodeID].setSkew(0)
	}
}

func (sim *simCluster) stopIfRunning(id string, stop func(string)) {
	if sim.nodes[id] != nil {
		stop(id)
	}
}

func (sim *simCluster) startIfStopped(id string) {
	if sim.nodes[id] == nil {
		sim.mu.Lock()
		sim.counts.restarts++
		sim.mu.Unlock()
		sim.start(id)
	}
}

// flap repeatedly isolates and reconnects a node until the fault ends.
func (sim *simCluster) flap(af *activeFault) {
	for interval := time.Second; ; interval = interval%time.Minute + 7*time.Second {
		sim.isolate(af.nodeID)
		time.Sleep(interval)
		sim.heal()
		select {
		case <-af.stopFlapping:
			return
		case <-time.After(interval):
		}
	}
}

func TestClockJumpsRevokeNothingEarly(t *testing.T) {
	runLongSim(t, func(t *testing.T, sim *simCluster) {
		sim.addRotatingDomains()
		time.Sleep(3 * day)
		for i, skew := range simulatedClockSkews {
			leader := sim.waitLeader()
			sim.skewClock(leader, leader.config.ID, skew, i)
			sim.skewClock(sim.waitLeader(), sim.memberIDsExcept(sim.waitLeader().config.ID)[0], skew, i)
		}
		leader := sim.waitLeader()
		for i, id := range sim.memberIDs() {
			// No two clocks agree.
			sim.clocks[id].setSkew(time.Duration(i-1) * time.Hour)
		}
		sim.checkClusterTime(leader, "apart")
		sim.healAndVerify()
		time.Sleep(20 * day)
		if c := sim.totals(); c.keysActivated < 6 || c.keysRevoked < 4 {
			t.Errorf("%d keys were activated and %d revoked after the clocks were corrected, want at least 6 and 4",
				c.keysActivated, c.keysRevoked)
		}
	})
}

// skewClock makes one node's clock wrong for two hours, and then waits for the cluster to recover.
func (sim *simCluster) skewClock(leader *Node, id string, skew time.Duration, i int) {
	sim.t.Helper()
	sim.counts.faults++
	sim.clocks[id].setSkew(skew)
	sim.checkClusterTime(leader, fmt.Sprintf("%s-%d", id, i))
	sim.clocks[id].setSkew(0)
	sim.breakConnections(id)
	sim.waitUntil("cluster time to match the true time", 3*time.Hour, func() bool {
		leader = sim.waitLeader()
		sim.trackedWrite(leader, fmt.Sprintf("right-%s-%d-%d", id, i, time.Now().Unix()), time.Minute)
		return time.Now().Unix()-leader.State().Time() < 60
	})
	sim.waitUntil(id+" to catch up over new connections", 3*time.Hour, func() bool {
		return sim.nodes[id].State().Index() == leader.State().Index()
	})
}

// breakConnections breaks all connections of a node, so that it must open new ones.
func (sim *simCluster) breakConnections(id string) {
	sim.isolate(id)
	time.Sleep(2 * deadConnTimeout)
	sim.heal()
}

// checkClusterTime writes through leader for two hours while some clock is wrong. Cluster time must
// advance with the true time, and the leader must report the clock.
func (sim *simCluster) checkClusterTime(leader *Node, name string) {
	sim.t.Helper()
	for i := range 2 {
		time.Sleep(time.Hour)
		must(sim.t, sim.trackedWrite(leader, fmt.Sprintf("hour-%s-%d", name, i), time.Minute))
	}
	if lag := time.Since(time.Unix(leader.State().Time(), 0)); lag.Abs() > clockTolerance {
		sim.t.Errorf("%s: cluster time is %s behind the true time, want it to ignore the wrong clock",
			sim.elapsed(), lag)
	}
	if issuesOfKind(leader, "clock_wrong") == "" {
		sim.t.Errorf("%s: issues = %q, want one about the clock", sim.elapsed(), issueMessages(leader))
	}
}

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

// rebuild moves all nodes to a new cluster, while clients write to them. It restores the backup
// older. If that is nil, it restores the final one, and must lose no change.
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
