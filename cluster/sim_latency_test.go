package cluster

import (
	"context"
	"fmt"
	"testing"
	"time"
)

// Nodes may be on different continents. A write then costs only the round trips, and no follower
// mistakes a distant leader for a dead one. The results are in docs/reference/limits.md.
func TestNodesMayBeFarApart(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	roundTrips := []time.Duration{160, 80, 40, 20, 2}
	if !testing.Verbose() {
		// The shorter round trips only fill the table in docs/reference/limits.md.
		roundTrips = roundTrips[:1]
	}
	for _, roundTrip := range roundTrips {
		roundTrip *= time.Millisecond
		t.Run(roundTrip.String(), func(t *testing.T) {
			runSim(t, defaultTuning(), func(t *testing.T, sim *simCluster) {
				sim.network.setLatency(roundTrip / 2)
				leader := sim.waitLeader()
				follower := sim.nodes[sim.memberIDsExcept(leader.config.ID)[0]]
				elections := sim.totals().elections
				measure := func(name string, via *Node) (stored, visible time.Duration) {
					const changes = 10
					for i := range changes {
						start := time.Now()
						must(t, sim.trackedWrite(via, fmt.Sprintf("%s-%d", name, i), time.Minute))
						stored += time.Since(start) / changes
						must(t, leader.ServingNodes.WaitPropagated(context.Background(), leader.State().Index()))
						visible += time.Since(start) / changes
						time.Sleep(time.Second)
					}
					return stored, visible
				}
				stored, visible := measure("near", leader)
				storedFar, visibleFar := measure("far", follower)
				time.Sleep(time.Hour)
				if n := sim.totals().elections - elections; n > 0 {
					t.Errorf("%d elections in an hour without faults, want 0", n)
				}
				sim.kill(leader.config.ID)
				start := time.Now()
				for i := 0; sim.trackedWrite(follower, fmt.Sprintf("after-%d", i), time.Minute) != nil; i++ {
				}
				failover := time.Since(start)
				t.Logf("round trip %s: through the leader committed after %s, visible on all nodes after %s; through a follower %s, %s; failover took %s",
					roundTrip, stored, visible, storedFar, visibleFar, failover)
			})
		})
	}
}
