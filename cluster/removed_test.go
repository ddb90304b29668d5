package cluster

import (
	"context"
	"strings"
	"testing"
	"time"
)

// believes waits until a node takes itself for removed, asking as a process does.
func (v *virtual) believes(n *Node, most time.Duration) (why string) {
	for end := time.Now().Add(most); why == "" && time.Now().Before(end); time.Sleep(time.Second) {
		why = n.RemovalReason()
	}
	return why
}

func TestRemovedNodeLearnsItWhileItRuns(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	inVirtualTimeOf(t, 5, hourly(), func(t *testing.T, v *virtual) {
		leader := v.waitLeader()
		id := v.others(leader.c.ID)[0]
		gone := v.nodes[id]
		if why := v.believes(gone, 5*time.Minute); why != "" {
			t.Fatalf("a member believes that it was removed: %s", why)
		}
		v.remove(leader, id)
		must(t, v.write(v.waitLeader(), "after", time.Minute))
		if why := v.believes(gone, 5*time.Minute); !strings.Contains(why, "not a member of the cluster") && why != errLeftOut.Error() {
			t.Errorf("a node that was removed and runs: %q", why)
		}
		if wrongOf(gone, "member") == "" {
			t.Error("it does not say that it is no member")
		}
		// Added again it hears the leader, and is a member at once.
		m := v.member(id)
		must(t, v.waitLeader().Members.Add(within(t, time.Minute), m))
		v.part(id, true)
		v.wait("the leader to be heard", 5*time.Minute, func() bool { return gone.Leader() != "" })
		if why := gone.RemovalReason(); why != "" {
			t.Errorf("added again: %s", why)
		}

		old := v.waitLeader()
		v.remove(old, old.c.ID)
		v.waitLeader()
		if why := v.believes(old, 5*time.Minute); why == "" {
			t.Error("a leader that removed itself goes on answering")
		}
		v.stop(old.c.ID)
	})
}

// A leader that is cut off with a few others may take a removal into its log that nobody
// else will ever have: a node that believed it would stop for nothing.
func TestRemovalThatIsNotCommittedIsNotBelieved(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	inVirtualTimeOf(t, 5, hourly(), func(t *testing.T, v *virtual) {
		leader := v.waitLeader()
		others := v.others(leader.c.ID)
		with := v.nodes[others[0]]
		for _, far := range others[1:] {
			for _, near := range []string{leader.c.ID, with.c.ID} {
				v.wires.cut(near, far)
				v.wires.cut(far, near)
			}
		}
		ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
		defer cancel()
		if err := leader.Members.Remove(ctx, with.c.ID); err == nil {
			t.Fatal("two of five removed a member")
		}
		if leader.isStranger(with.c.ID) {
			t.Error("a removal that is not committed is told")
		}
		if why := v.believes(with, 10*time.Minute); why != "" {
			t.Errorf("it stops answering: %s", why)
		}
		v.heal()
		v.waitLeader()
		if why := v.believes(with, time.Minute); why != "" {
			t.Errorf("back among the others: %s", why)
		}
	})
}

// A peer that lags behind may not know yet that a node was added again; the leader does.
func TestNodeThatHearsALeaderIsNotRemoved(t *testing.T) {
	inVirtualTime(t, hourly(), func(t *testing.T, v *virtual) {
		n := v.nodes[v.others(v.waitLeader().c.ID)[0]]
		for range 120 {
			n.outcast.met(errLeftOut)
			if why := n.RemovalReason(); why != "" {
				t.Fatalf("an old peer is believed against the leader: %s", why)
			}
			time.Sleep(time.Second)
		}
		if k := wrongOf(n, "member"); k != "" {
			t.Errorf("%+v", k)
		}
	})
}

// A peer that was cut off since a node was removed does not know that it was added again.
func TestNodeThatHearsALeaderServesWhateverAPeerSays(t *testing.T) {
	inVirtualTimeOf(t, 5, hourly(), func(t *testing.T, v *virtual) {
		leader := v.waitLeader()
		others := v.others(leader.c.ID)
		back, behind := v.nodes[others[0]], v.nodes[others[1]]
		back.QueryCatchUpIndex(within(t, time.Minute)) // opens the connection that is left
		v.remove(leader, back.c.ID)
		must(t, v.write(v.waitLeader(), "after", time.Minute))
		v.wait("the removal to be known", time.Minute, func() bool {
			return behind.isStranger(back.c.ID) && behind.fsm.current().Index() >= back.fsm.current().Index()
		})
		for _, id := range v.others(behind.c.ID) {
			v.wires.cut(id, behind.c.ID)
			v.wires.cut(behind.c.ID, id)
		}
		v.part(behind.c.ID, false)
		v.wait("the leader to fall silent", time.Minute, func() bool { return back.Leader() == "" })
		if back.QueryCatchUpIndex(within(t, time.Minute)) != UnreachableIndex {
			t.Error("a node that was removed may serve")
		}
		before := back.fsm.machine.Load()
		must(t, v.waitLeader().Members.Add(within(t, time.Minute), v.member(back.c.ID)))
		v.wait("the leader to be heard", time.Minute, func() bool { return back.Leader() != "" })
		time.Sleep(10 * time.Second)         // until the leader has written what follows from the new member
		now := back.fsm.machine.Swap(before) // as long as it catches up
		if r := back.Members.ask(back.ctx, back.Members.others())[behind.c.ID]; !r.CallerNotMember || r.AppliedIndex < back.fsm.current().Index() {
			t.Fatalf("the peer that lags behind does not say what it should: %+v", r)
		}
		if back.QueryCatchUpIndex(within(t, time.Minute)) == UnreachableIndex {
			t.Error("a member that hears the leader is taken for removed")
		}
		back.fsm.machine.Store(now)
		v.part(back.c.ID, true)
		v.part(behind.c.ID, true)
		v.heal()
		v.waitLeader()
	})
}
