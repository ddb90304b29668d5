package cluster

import (
	"fmt"
	"testing"
	"time"

	"authd/internal/testenv"
	"authd/keys"
	"authd/state"
)

// hourScaleTuning returns the production settings for simulations that last hours. It raises Raft's
// commit timeout to a second, because that timer would otherwise dominate the run time.
func hourScaleTuning() nodeTuning {
	t := defaultTuning()
	t.commitTimeout = time.Second
	t.noSync = true
	return t
}

// addRotatingDomains adds domains of both modes. An operator rotates their keys every five days, and
// retired keys are revoked after eight.
func (sim *simCluster) addRotatingDomains() {
	sim.t.Helper()
	leader := sim.waitLeader()
	settings := leader.State().Settings()
	settings.KeyTiming = keys.DefaultTiming()
	settings.KeyTiming.Lease = 24 * 3600
	settings.KeyTiming.Transit = 7 * 24 * 3600
	sim.mustPropose(leader, state.SetSettings{Settings: settings})
	addDomain(sim.t, leader, "send.customer.test.")
	addDomain(sim.t, leader, "post.customer.test.")
	sim.addCNAMEDomain(leader, "slots.test.")
	sim.rotatesOften.Store(true)
}

// requestRotations asks to rotate the keys that have signed for five days.
func requestRotations(n *Node) {
	st, now := n.State(), n.Now().Unix()
	for d := range st.Domains(state.ID{}) {
		for _, s := range d.SigningKeys() {
			if st.KeyTimeAt(now)-s.Since > 5*24*3600 && st.KeyStatus().RotationDueAt(d, &d.Rings[0]) > now {
				n.Propose(n.ctx, Actor{ID: "test"}, state.RequestRotation{Domain: d.ID}) // or in an hour
			}
		}
	}
}

func TestPartitionedLeaderIsReplacedAndRejoins(t *testing.T) {
	testenv.MarkSlow(t)
	runSim(t, hourScaleTuning(), func(t *testing.T, sim *simCluster) {
		addDomain(t, sim.waitLeader(), "send.customer.test.")
		for _, name := range []string{"isolated", "no-send", "no-receive"} {
			old := sim.waitLeader()
			id := old.config.ID
			must(t, sim.trackedWrite(old, "before-"+name, time.Minute))
			sim.counts.faults++
			sim.partition(id, name != "no-receive", name != "no-send")
			start := time.Now()
			sim.backgroundOps.Go(func() { sim.trackedWrite(old, "at-once-"+name, time.Minute) })
			newLeader := sim.waitLeader(sim.memberIDsExcept(id)...)
			// The followers wait up to 4 s for the old leader, and may need two elections.
			if took := time.Since(start); took > 15*time.Second {
				t.Errorf("%s: electing a new leader took %s, want at most 15s", name, took)
			}
			must(t, sim.trackedWrite(newLeader, "after-"+name, time.Minute))
			for i := range 60 {
				time.Sleep(time.Minute)
				if old.isLeader() || old.Leader() != "" && name != "no-send" {
					t.Errorf("%s: %s, partitioned for %s: isLeader() = %v, Leader() = %q, want no leader",
						name, id, time.Since(start), old.isLeader(), old.Leader())
				}
				if err := sim.trackedWrite(old, fmt.Sprintf("lost-%s-%d", name, i), 10*time.Second); err == nil {
					t.Errorf("%s: %s acknowledged a write that it cannot have replicated", name, id)
				}
			}
			must(t, sim.trackedWrite(newLeader, "late-"+name, time.Minute))
			sim.wantKeysServed(id, old)
			sim.healAndVerify()
		}
	})
}

func TestFlappingNetworkLosesNoWrites(t *testing.T) {
	flaps := 60
	if !testenv.Integration {
		flaps = 12 // the pattern repeats after six
	}
	runSim(t, hourScaleTuning(), func(t *testing.T, sim *simCluster) {
		// The intervals are both shorter and longer than a connection survives.
		for _, interval := range []time.Duration{time.Second, 5 * time.Second, 25 * time.Second} {
			for i := range flaps {
				id := sim.memberIDs()[i%3]
				sim.counts.faults++
				sim.partition(id, i%2 == 0, i%3 == 0)
				time.Sleep(interval)
				sim.heal()
				n := sim.nodes[sim.memberIDsExcept(id)[0]]
				sim.backgroundOps.Go(func() {
					sim.trackedWrite(n, fmt.Sprintf("flap-%s-%d", interval, i), time.Minute)
				})
				time.Sleep(interval)
			}
			sim.healAndVerify()
		}
	})
}

// compactLog takes a snapshot and keeps as little of the log as possible.
func compactLog(n *Node) error {
	n.logTail.mu.Lock()
	n.logTail.bytes = 1 << 40
	n.logTail.mu.Unlock()
	return n.takeSnapshot()
}

// partition drops a node's outgoing traffic, its incoming traffic, or both.
func (sim *simCluster) partition(id string, outgoing, incoming bool) {
	for _, other := range sim.members {
		if outgoing && other.ID != id {
			sim.network.cut(id, other.ID)
		}
		if incoming && other.ID != id {
			sim.network.cut(other.ID, id)
		}
	}
}

func TestSlowNetworkKeepsItsLeader(t *testing.T) {
	testenv.MarkSlow(t)
	tuning := hourScaleTuning()
	runSim(t, tuning, func(t *testing.T, sim *simCluster) {
		// This is about the highest latency that works. Heartbeats are at most 400 ms apart, a
		// round trip takes 300 ms, and a leader steps down after a second without a response.
		sim.network.setLatency(150 * time.Millisecond)
		sim.healAndVerify()
		leader := sim.waitLeader()
		elections := sim.totals().elections
		for i := range 120 {
			time.Sleep(time.Minute)
			must(t, sim.trackedWrite(leader, fmt.Sprintf("slow-%d", i), time.Minute))
			for _, n := range sim.nodes {
				if n == leader {
					continue
				}
				if sinceContact := time.Since(n.raft().LastContact()); sinceContact > tuning.heartbeatTimeout {
					t.Errorf("%s: %s had no contact with its leader for %s, want less than the heartbeat timeout",
						sim.elapsed(), n.config.ID, sinceContact)
				}
			}
		}
		if after := sim.totals().elections; after != elections {
			t.Errorf("%d elections in two hours without faults, want 0", after-elections)
		}
	})
}

func TestLaggingFollowerInstallsSnapshot(t *testing.T) {
	testenv.MarkSlow(t)
	tuning := hourScaleTuning()
	tuning.minTrailingLogs = 16
	runSim(t, tuning, func(t *testing.T, sim *simCluster) {
		addDomain(t, sim.waitLeader(), "send.customer.test.")
		for round := range 3 {
			leader := sim.waitLeader()
			down := sim.memberIDsExcept(leader.config.ID)[round%2]
			sim.counts.faults++
			sim.stop(down)
			for i := range 100 {
				must(t, sim.trackedWrite(leader, fmt.Sprintf("away-%d-%d", round, i), time.Minute))
			}
			must(t, compactLog(leader))
			time.Sleep(time.Hour)
			before := sim.totals().snapshotInstalls
			sim.start(down)
			sim.waitUntil("the snapshot", time.Minute, func() bool { return sim.totals().snapshotInstalls > before })
			sim.waitUntil("the entries after the snapshot", time.Minute, func() bool {
				return sim.nodes[down].State().Index() >= leader.State().Index()
			})
			sim.healAndVerify()
			if got := sim.totals().snapshotInstalls; got != before+1 {
				t.Errorf("%d snapshot installs, want 1", got-before)
			}
		}
	})
}

// Raft's own backoff would make a returning node wait for up to ten seconds before it could open
// its DNS listeners.
func TestReturningNodeCatchesUpImmediately(t *testing.T) {
	testenv.MarkSlow(t)
	runSim(t, hourScaleTuning(), func(t *testing.T, sim *simCluster) {
		for round, downtime := range []time.Duration{3 * time.Second, 6 * time.Second, time.Minute, time.Hour} {
			leader := sim.waitLeader()
			id := sim.memberIDsExcept(leader.config.ID)[round%2]
			sim.counts.faults++
			sim.stop(id)
			start := time.Now()
			for i := 0; time.Since(start) < downtime; i++ {
				must(t, sim.trackedWrite(leader, fmt.Sprintf("without-%d-%d", round, i), time.Minute))
				time.Sleep(downtime / 20)
			}
			sim.start(id)
			start = time.Now()
			n := sim.nodes[id] // wait as authd serve does before it opens the listeners
			must(t, n.WaitApplied(timeoutContext(t, time.Minute), n.QueryCatchUpIndex(t.Context())))
			if got, want := n.State().Index(), leader.State().Index(); got < want {
				t.Errorf("after %s of downtime, the node would serve index %d, want the leader's %d",
					downtime, got, want)
			}
			if took := time.Since(start); took > 200*time.Millisecond {
				t.Errorf("after %s of downtime, catching up took %s, want at most 200ms", downtime, took)
			}
		}
	})
}

func TestNoKeyChangesWithoutQuorum(t *testing.T) {
	runLongSim(t, func(t *testing.T, sim *simCluster) {
		sim.addRotatingDomains()
		time.Sleep(12 * day) // some keys are now retired, and new ones are waiting
		before := sim.totals()
		indexes := make(map[string]uint64)
		for id, n := range sim.nodes {
			indexes[id] = n.State().Index()
			sim.isolate(id)
		}
		sim.counts.faults++
		for i := range 30 {
			time.Sleep(day)
			for id, n := range sim.nodes {
				if err := sim.trackedWrite(n, fmt.Sprintf("alone-%s-%d", id, i), time.Minute); err == nil {
					t.Errorf("%s: %s acknowledged a write without a quorum", sim.elapsed(), id)
				}
				sim.wantKeysServed(id, n)
			}
		}
		for id, n := range sim.nodes {
			if applied := n.State().Index() - indexes[id]; applied > 8 {
				t.Errorf("%s applied %d entries without a quorum, want at most 8", id, applied)
			}
		}
		if after := sim.totals(); after.keysRevoked != before.keysRevoked ||
			after.keysActivated != before.keysActivated {
			t.Errorf("without a quorum, %d keys were revoked and %d activated, want none",
				after.keysRevoked-before.keysRevoked, after.keysActivated-before.keysActivated)
		}
		sim.heal()
		sim.waitUntil("rotation to resume", 3*day, func() bool {
			after := sim.totals()
			return after.keysRevoked > before.keysRevoked && after.keysActivated > before.keysActivated
		})
	})
}

// A partitioned node may still answer queries, so only the standby keys that it has are activated.
// Its leases run out, so retired keys are revoked without it.
func TestLongPartitionBlocksNewerKeys(t *testing.T) {
	runLongSim(t, func(t *testing.T, sim *simCluster) {
		sim.addRotatingDomains()
		time.Sleep(2 * day)
		isolated := sim.memberIDsExcept(sim.waitLeader().config.ID)[0]
		before := sim.totals()
		sim.counts.faults++
		sim.isolate(isolated)
		time.Sleep(16 * day)
		during := sim.totals()
		if during.keysActivated != before.keysActivated+3 || during.keysRevoked != before.keysRevoked+3 {
			t.Errorf("%d keys were activated and %d revoked during the partition, want 3 of each",
				during.keysActivated-before.keysActivated, during.keysRevoked-before.keysRevoked)
		}
		sim.wantKeysServed(isolated, sim.nodes[isolated])
		sim.heal()
		sim.waitUntil("more switches", day, func() bool { return sim.totals().keysActivated > during.keysActivated })
	})
}
