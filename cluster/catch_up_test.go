package cluster

import (
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// timeTryCatchUp returns how long TryCatchUp takes on n.
func timeTryCatchUp(t *testing.T, n *Node) time.Duration {
	start := time.Now()
	n.TryCatchUp(t.Context())
	return time.Since(start)
}

// Whichever node confirmed a change, every node has it after TryCatchUp. Other callers keep rounds
// running, which began too early to count.
func TestTryCatchUpSeesConfirmedChanges(t *testing.T) {
	for _, roundTrip := range []time.Duration{2 * time.Millisecond, 160 * time.Millisecond} {
		runCluster(t, 3, func(t *testing.T, c *simCluster) {
			c.startAll()
			c.settle()
			c.network.setLatency(roundTrip / 2)
			numBehind := 0
			for _, writer := range c.nodes {
				for _, reader := range c.nodes {
					for i := range 4 {
						time.AfterFunc(time.Duration(i)*roundTrip/3, func() { reader.TryCatchUp(t.Context()) })
						index := addTenant(t, writer, fmt.Sprint(writer.config.ID, "-", reader.config.ID, "-", i))
						if reader.State().Index() < index {
							numBehind++
						}
						if !reader.TryCatchUp(t.Context()) {
							t.Errorf("round trip %s: TryCatchUp() = false, want true", roundTrip)
						}
						if got := reader.State().Index(); got < index {
							t.Errorf("round trip %s: index after TryCatchUp = %d, want %d", roundTrip, got, index)
						}
					}
				}
			}
			if numBehind == 0 {
				t.Errorf("round trip %s: no node was ever behind, so the test shows nothing", roundTrip)
			}
		})
	}
}

// During any fault, a caller waits for at most two seconds, and later callers do not all wait again.
// Once the fault has ended, the very next caller gets fresh data.
func TestTryCatchUpDuringFaults(t *testing.T) {
	isolate := func(c *simCluster, n *Node) (end func()) {
		c.isolate(n.config.ID)
		return c.heal
	}
	stall := func(c *simCluster, n *Node) (end func()) {
		stalled, resume := stallDisk(c.t, &n.diskFaultHooks.log)
		go c.trackedWrite(c.leader(), "stalled", time.Second)
		<-stalled
		return resume
	}
	for _, tt := range []struct {
		name                     string
		fault                    func(*simCluster, *Node) (end func())
		hitsLeader, readAtLeader bool
	}{
		{"follower is cut off", isolate, false, false},
		{"leader is cut off", isolate, true, true},
		{"follower of a leader that is cut off", isolate, true, false},
		{"follower's disk stalls", stall, false, false},
		{"leader's disk stalls", stall, true, true},
		{"follower of a leader whose disk stalls", stall, true, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			runCluster(t, 3, func(t *testing.T, c *simCluster) {
				c.startAll()
				leader := c.settle()
				c.network.setLatency(20 * time.Millisecond)
				reader := c.follower()
				victim := reader
				if tt.hitsLeader {
					victim = leader
				}
				if tt.readAtLeader {
					reader = leader
				}
				end := tt.fault(c, victim)
				numSlow := 0
				for range 100 {
					took := timeTryCatchUp(t, reader)
					if took > 2*time.Second {
						t.Errorf("TryCatchUp took %s, want at most 2s", took)
					}
					if took > time.Second {
						numSlow++
					}
					time.Sleep(100 * time.Millisecond)
				}
				if numSlow > 2 {
					t.Errorf("%d of 100 calls in a row took more than a second, want at most 2", numSlow)
				}
				end()
				time.Sleep(c.maxElectionDuration())
				index := addTenant(t, c.settle(), "after")
				reader.TryCatchUp(t.Context())
				if got := reader.State().Index(); got < index {
					t.Errorf("index after the fault = %d, want %d", got, index)
				}
			})
		})
	}
}

// A follower calls a leader that hands over to another node before it can answer.
func TestTryCatchUpFollowsNewLeader(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.startAll()
		old := c.settle()
		ids := c.memberIDsExcept(old.config.ID)
		reader, successor := c.nodes[ids[0]], ids[1]
		reader.TryCatchUp(t.Context()) // opens the connection
		c.network.setLatency(20 * time.Millisecond)
		c.network.cut(old.config.ID, reader.config.ID)
		index := addTenant(t, old, "acme")
		var wg sync.WaitGroup
		wg.Go(func() {
			if err := old.Members.TransferLeadership(t.Context(), successor); err != nil {
				t.Error(err)
			}
		})
		// The leader first waits for the follower's status. The call must end sooner than a timeout.
		time.Sleep(statusRPCTimeout * 3 / 5)
		reader.TryCatchUp(t.Context())
		if got := reader.State().Index(); got < index {
			t.Errorf("index after TryCatchUp = %d with the leader %q, want %d", got, reader.Leader(), index)
		}
		wg.Wait()
		c.heal()
	})
}

func TestTryCatchUpDoesNotWaitWithoutLeader(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.startAll()
		c.settle()
		n := c.follower()
		c.isolate(n.config.ID)
		c.waitUntil("the node to lose its leader", time.Minute, func() bool { return n.Leader() == "" })
		if took := timeTryCatchUp(t, n); took != 0 {
			t.Errorf("TryCatchUp took %s, want 0s", took)
		}
		c.heal()
	})
}

// A thousand callers arrive within a second. Each must wait for a round that began after its call,
// and the number of rounds must not depend on the number of callers.
func TestCatchUpQueueSharesRounds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var q catchUpQueue
		var mu sync.Mutex // guards numRounds and coveredUntil
		numRounds, coveredUntil := 0, time.Time{}
		round := func() {
			start := time.Now()
			time.Sleep(100 * time.Millisecond)
			mu.Lock()
			defer mu.Unlock()
			numRounds++
			coveredUntil = start
		}
		var wg sync.WaitGroup
		for range 1000 {
			wg.Go(func() {
				start := time.Now()
				q.wait(t.Context(), round)
				mu.Lock()
				defer mu.Unlock()
				if coveredUntil.Before(start) {
					t.Errorf("wait returned after a round that began %s before its call", start.Sub(coveredUntil))
				}
			})
			time.Sleep(time.Millisecond)
		}
		wg.Wait()
		if numRounds > 11 {
			t.Errorf("callers caused %d rounds of 100 ms in a second, want at most 11", numRounds)
		}
	})
}

// A read from a stalled disk ignores its context.
func TestCatchUpQueueOutlastsBlockedRound(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var q catchUpQueue
		unblock := make(chan struct{})
		wantWait := func(want time.Duration) {
			t.Helper()
			start := time.Now()
			q.wait(t.Context(), func() { <-unblock; time.Sleep(time.Millisecond) })
			if got := time.Since(start); got != want {
				t.Errorf("wait took %s, want %s", got, want)
			}
		}
		wantWait(2 * time.Second)
		wantWait(0)
		close(unblock)
		time.Sleep(time.Second)
		wantWait(time.Millisecond)
	})
}
