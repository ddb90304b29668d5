package cluster

import (
	"testing"
	"time"
)

func TestFormerLeaderDropsClockIssue(t *testing.T) {
	runSim(t, hourScaleTuning(), func(t *testing.T, sim *simCluster) {
		follower := sim.nodes[sim.memberIDsExcept(sim.waitLeader().config.ID)[0]]
		// Record the problem as the leader's jobs would have done during an earlier term.
		follower.clock.isTrustedForScheduling(time.Now().Add(time.Hour).Unix())
		if issuesWithCode(follower, "clock_skew") == "" {
			t.Fatal("node whose clock is an hour behind has no clock issue, want one")
		}
		time.Sleep(sim.tuning.clockCheckInterval + time.Second)
		if got := issuesWithCode(follower, "clock_skew"); got != "" {
			t.Errorf("clock issue on a follower = %q, want none", got)
		}
	})
}
