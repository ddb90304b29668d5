package cluster

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/keys"
	"authd/state"
)

// The duration of an RPC must not count as clock skew.
func TestOffsetOutside(t *testing.T) {
	const sent, received = 1000, 1040
	for clock, want := range map[int64]time.Duration{
		960:  -40 * time.Second,
		1000: 0,
		1020: 0,
		1040: 0,
		1071: 31 * time.Second,
	} {
		if got := offsetOutside(time.Unix(clock, 0), time.Unix(sent, 0), time.Unix(received, 0)); got != want {
			t.Errorf("offsetOutside(%d, %d, %d) = %s, want %s", clock, sent, received, got, want)
		}
	}
}

// setAllClocks gives the wall clocks of all members the same error.
func (sim *simCluster) setAllClocks(skew time.Duration) {
	for _, id := range sim.memberIDs() {
		sim.clocks[id].setSkew(skew)
	}
}

// wrongClocks returns the sorted subjects of all issues about clocks, with "jump" for the cluster.
func (sim *simCluster) wrongClocks() string {
	var list []string
	for _, n := range sim.nodes {
		for _, issue := range n.clock.currentIssues() {
			list = append(list, cmp.Or(issue.Subject, "jump"))
		}
	}
	slices.Sort(list)
	return strings.Join(list, " ")
}

func (sim *simCluster) waitClockIssues(want string) {
	sim.t.Helper()
	sim.waitUntil(fmt.Sprintf("the clock issues %q", want), 2*time.Minute, func() bool {
		return sim.wrongClocks() == want
	})
}

func (sim *simCluster) wantTrueTime() {
	sim.t.Helper()
	for id, n := range sim.nodes {
		if offset := time.Until(n.Now()); offset.Abs() > maxClockSkew {
			sim.t.Errorf("%s: cluster time on %s is %s off the true time", sim.elapsed(), id, offset)
		}
	}
}

func TestWrongClockIsReportedUntilCorrected(t *testing.T) {
	runSim(t, hourScaleTuning(), func(t *testing.T, sim *simCluster) {
		leader := sim.settle().config.ID
		for _, id := range []string{leader, sim.memberIDsExcept(leader)[0]} {
			for _, skew := range []time.Duration{time.Minute, -400 * day} {
				sim.clocks[id].setSkew(skew)
				sim.waitClockIssues(id)
				sim.wantTrueTime()
				sim.clocks[id].setSkew(0)
				sim.waitClockIssues("")
			}
		}
	})
}

// An operator's tools for emergencies work while all clocks are wrong, even after a restart, and no
// certificate is left that a client with a correct clock rejects.
func TestWrongClocksDoNotBlockEmergencies(t *testing.T) {
	for _, skew := range []time.Duration{366 * day, 20 * 366 * day} {
		runSim(t, hourScaleTuning(), func(t *testing.T, sim *simCluster) {
			shortenCaches(t, sim.settle())
			id := addDomain(t, sim.settle(), "send.customer.test.")
			sim.setAllClocks(skew)
			sim.waitClockIssues("jump")
			time.Sleep(2 * sim.tuning.certificateCheckInterval)
			for _, id := range sim.memberIDs() {
				sim.stop(id)
			}
			sim.startAll()
			leader := sim.settle()
			startRotation(t, leader, state.RotationSpec{Scope: state.RotationScope{All: true}, StolenKeys: state.StolenAll})
			sim.waitUntil("the emergency rotation", time.Hour, func() bool {
				return firstSlot(t, leader, id).Stage == keys.Retired
			})
			_, _, err := leader.Invite(t.Context(), Actor{ID: "test"}, sim.member("node-4"))
			must(t, err)
			sim.setAllClocks(0)
			sim.waitClockIssues("")
			time.Sleep(2 * sim.tuning.certificateCheckInterval)
			sim.wantTrueTime()
			for id, n := range sim.nodes {
				leaf := n.Certificates.Current().Leaf
				if time.Now().Before(leaf.NotBefore) || time.Until(leaf.NotAfter) < 0 ||
					time.Until(leaf.NotAfter) > certificateLifetime+time.Minute {
					t.Errorf("certificate of %s is valid from %s to %s, want from before %s for at most its lifetime",
						id, leaf.NotBefore, leaf.NotAfter, time.Now())
				}
			}
		})
	}
}

// The outage outlasts the certificates. A key that is retired before the confirmation stays
// published for its whole period.
func TestClusterResumesAfterMonthsWithoutPower(t *testing.T) {
	runSim(t, hourScaleTuning(), func(t *testing.T, sim *simCluster) {
		shortenCaches(t, sim.settle())
		id := addDomain(t, sim.settle(), "send.customer.test.")
		time.Sleep(3 * time.Minute)
		for _, id := range sim.memberIDs() {
			sim.kill(id)
		}
		time.Sleep(200 * day)
		sim.startAll()
		sim.waitClockIssues("jump")
		leader := sim.settle()
		mustCommit(t, leader, state.RequestRotation{Domain: id})
		time.Sleep(time.Minute)
		follower := sim.nodes[sim.memberIDsExcept(leader.config.ID)[0]]
		if err := follower.ConfirmTime(t.Context(), Actor{ID: "test"}, time.Now().Add(-day)); err == nil {
			t.Error("ConfirmTime(yesterday) succeeded, want an error")
		}
		must(t, follower.ConfirmTime(t.Context(), Actor{ID: "test"}, time.Now()))
		sim.waitClockIssues("")
		time.Sleep(5 * time.Minute)
		sim.wantTrueTime()
		s := firstSlot(t, leader, id)
		if age := leader.State().KeyTime() - s.Since; s.Stage != keys.Retired || age > 3600 {
			t.Errorf("key has been %s for %d seconds, want it retired for a few minutes", s.Stage, age)
		}
	})
}

func TestClusterTimeNeverMovesBack(t *testing.T) {
	runSim(t, hourScaleTuning(), func(t *testing.T, sim *simCluster) {
		const skew = 366 * day
		sim.allowTimeAhead(skew)
		leader := sim.settle()
		sim.setAllClocks(skew)
		must(t, leader.ConfirmTime(t.Context(), Actor{ID: "test"}, time.Now().Add(skew)))
		time.Sleep(5 * time.Minute)
		confirmed := leader.Now()

		sim.setAllClocks(0)
		sim.waitClockIssues("jump")
		err := leader.ConfirmTime(t.Context(), Actor{ID: "test"}, time.Now())
		if err == nil || !strings.Contains(err.Error(), "never moves back") {
			t.Errorf("ConfirmTime(a year before cluster time) = %v, want a refusal", err)
		}
		for _, id := range sim.memberIDs() {
			sim.stop(id)
			sim.start(id)
			time.Sleep(time.Minute)
			must(t, sim.trackedWrite(sim.nodes[id], "via-"+id, time.Minute))
			if now := sim.nodes[id].Now(); now.Before(confirmed) {
				t.Errorf("%s: Now() = %s, want at least %s", id, now, confirmed)
			}
		}
	})
}

// A jump that is small enough to be followed is worked off at half speed, without an issue.
func TestClusterTimeReturnsAfterSmallJump(t *testing.T) {
	runSimOfSize(t, 1, hourScaleTuning(), func(t *testing.T, sim *simCluster) {
		sim.allowTimeAhead(maxUnconfirmedJump)
		sim.setAllClocks(10 * time.Minute)
		n := sim.settle()
		sim.waitUntil("cluster time to follow", 2*time.Minute, func() bool {
			return time.Until(n.Now()) > 9*time.Minute
		})
		sim.setAllClocks(0)
		time.Sleep(2 * time.Minute)
		sim.waitClockIssues("")
		time.Sleep(20 * time.Minute)
		sim.wantTrueTime()
	})
}

func (sim *simCluster) allowTimeAhead(limit time.Duration) {
	sim.mu.Lock()
	defer sim.mu.Unlock()
	sim.maxTimeAhead = limit
}

// The subject is a metric label. If it changed with the time, no alert would last long enough to
// fire.
func TestUnconfirmedJumpIssueHasNoSubject(t *testing.T) {
	to := time.Date(2027, 3, 30, 14, 5, 0, 0, time.UTC)
	issue := unconfirmedJumpIssue(to.Add(-9999*day), to)
	if issue.Subject != "" || len(issue.Message) > maxIssueMessageLen {
		t.Errorf("unconfirmedJumpIssue() = %+v, want no subject and a short message", issue)
	}
	if issue.Cause != CauseClocksAhead || strings.Contains(issue.Message, "2027") {
		t.Errorf("issue = %+v, want clocks that are ahead, but not the time to confirm", issue)
	}
}

func TestRollingRestartDoesNotConfirmJump(t *testing.T) {
	runSim(t, hourScaleTuning(), func(t *testing.T, sim *simCluster) {
		sim.setAllClocks(20 * time.Hour)
		for _, id := range sim.memberIDs() {
			sim.stop(id)
			sim.start(id)
			time.Sleep(2 * time.Minute)
		}
		sim.wantTrueTime()
		sim.waitClockIssues("jump")
	})
}

func TestCorrectClockIsNotBlamed(t *testing.T) {
	runSimOfSize(t, 2, hourScaleTuning(), func(t *testing.T, sim *simCluster) {
		time.Sleep(time.Minute) // the leader demotes the other node
		voter := sim.settle().config.ID
		for _, skew := range []time.Duration{10 * time.Minute, 366 * day, -day} {
			sim.clocks[voter].setSkew(skew)
			time.Sleep(2 * time.Minute)
			sim.waitClockIssues(voter)
			sim.wantTrueTime()
		}
	})
	runSim(t, hourScaleTuning(), func(t *testing.T, sim *simCluster) {
		sim.clocks["node-1"].setSkew(366 * day)
		sim.clocks["node-2"].setSkew(366 * day)
		sim.waitClockIssues("jump node-1 node-2")
	})
}
