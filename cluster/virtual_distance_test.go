package cluster

import (
	"context"
	"fmt"
	"testing"
	"time"
)

// Nodes may be on different continents: a change costs round trips and nothing else, and nobody takes a distant leader
// for dead. The figures are in docs/sizes.md.
func TestNodesMayBeFarApart(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	roundTrips := []time.Duration{160, 80, 40, 20, 2}
	if !testing.Verbose() { // the shorter ones only fill the table in docs/sizes.md
		roundTrips = roundTrips[:1]
	}
	for _, roundTrip := range roundTrips {
		roundTrip *= time.Millisecond
		t.Run(roundTrip.String(), func(t *testing.T) {
			inVirtualTime(t, defaultTuning(), func(t *testing.T, v *virtual) {
				v.wires.setLatency(roundTrip / 2)
				leader := v.waitLeader()
				follower := v.nodes[v.others(leader.c.ID)[0]]
				elections := v.total().elections
				change := func(name string, at *Node) (stored, visible time.Duration) {
					const changes = 10
					for i := range changes {
						began := time.Now()
						must(t, v.write(at, fmt.Sprintf("%s-%d", name, i), time.Minute))
						stored += time.Since(began) / changes
						must(t, leader.Serving.WaitPropagated(context.Background(), leader.State().Index()))
						visible += time.Since(began) / changes
						time.Sleep(time.Second)
					}
					return stored, visible
				}
				stored, visible := change("near", leader)
				storedFar, visibleFar := change("far", follower)
				time.Sleep(time.Hour)
				if n := v.total().elections - elections; n > 0 {
					t.Errorf("%d elections in a calm hour", n)
				}
				v.kill(leader.c.ID)
				began := time.Now()
				for i := 0; v.write(follower, fmt.Sprintf("after-%d", i), time.Minute) != nil; i++ {
				}
				without := time.Since(began)
				t.Logf("round trip %s: at the leader stored after %s, visible on all nodes after %s; at another node %s, %s; without a leader for %s",
					roundTrip, stored, visible, storedFar, visibleFar, without)
			})
		})
	}
}
