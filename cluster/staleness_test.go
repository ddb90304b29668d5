package cluster

import (
	"fmt"
	"testing"
	"time"

	"github.com/miekg/dns"

	"authd/zone"
)

// rcodeOf returns the RCODE with which n answers a query for the address of name.
func rcodeOf(t *testing.T, n *Node, name string) int {
	t.Helper()
	query, err := new(dns.Msg).SetQuestion(name, dns.TypeA).Pack()
	must(t, err)
	var reply dns.Msg
	r := zone.NewResponder(n.ZoneIndex(), "")
	r.BeginBatch(time.Now())
	must(t, reply.Unpack(r.Reply(nil, query, true)))
	return reply.Rcode
}

const unknownServerName = "aaaaaaaaaaaaaaaaaaaaaaaaaa.ns1.p-dns.test."

// Whatever keeps a change from a node, the node stops denying the new name within eleven seconds,
// and does not start again when it restarts or hears from a leader.
func TestStaleNodeDoesNotDeny(t *testing.T) {
	isolate := func(c *simCluster, n *Node) (end func()) {
		c.isolate(n.config.ID)
		return c.heal
	}
	for _, tt := range []struct {
		name               string
		fault              func(*simCluster, *Node) (end func())
		hitsLeader, reboot bool
	}{
		{name: "follower is cut off", fault: isolate},
		{name: "leader is cut off", fault: isolate, hitsLeader: true},
		{name: "follower restarts while it is cut off", fault: isolate, reboot: true},
		{name: "follower's disk stalls", fault: func(c *simCluster, n *Node) (end func()) {
			_, resume := stallDisk(c.t, &n.diskFaultHooks.log)
			return resume
		}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			runCluster(t, 3, func(t *testing.T, c *simCluster) {
				c.startAll()
				seedPlatform(t, c.waitLeader())
				victim := c.settle()
				if !tt.hitsLeader {
					victim = c.follower()
				}
				id := victim.config.ID
				victim.WatchStaleness()
				time.Sleep(time.Minute)
				if got := rcodeOf(t, victim, unknownServerName); got != dns.RcodeNameError || victim.Condition().Stale {
					t.Fatalf("idle node: RCODE %d, Stale = %t; want NXDOMAIN, false", got, victim.Condition().Stale)
				}
				end := tt.fault(c, victim)
				leader := c.waitLeader(c.memberIDsExcept(id)...)
				name := addDomain(t, leader, "send.customer.test.").String() + ".ns1.p-dns.test."
				if tt.reboot {
					c.stop(id)
					c.start(id)
					c.isolate(id)
					victim = c.nodes[id]
					victim.WatchStaleness()
				} else {
					time.Sleep(11 * time.Second)
				}
				for range 60 {
					if got := rcodeOf(t, victim, name); got != dns.RcodeServerFailure || !victim.Condition().Stale {
						t.Fatalf("during the fault: RCODE %d, Stale = %t; want SERVFAIL, true", got, victim.Condition().Stale)
					}
					if victim.TryCatchUp(t.Context()) {
						t.Fatal("during the fault: TryCatchUp() = true, want false")
					}
					time.Sleep(time.Second)
				}
				end()
				c.waitUntil("the node denies unknown names again", time.Minute, func() bool {
					if rcodeOf(t, victim, name) == dns.RcodeNameError {
						t.Fatal("after the fault, the node denies the new name")
					}
					return rcodeOf(t, victim, unknownServerName) == dns.RcodeNameError
				})
			})
		})
	}
}

// A cluster's only node can lack no change, so it need not wait for its election.
func TestOnlyNodeIsNotStaleAfterRestart(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		c.startAll()
		seedPlatform(t, c.waitLeader())
		id := c.settle().config.ID
		c.stop(id)
		c.start(id)
		n := c.nodes[id]
		n.WatchStaleness()
		for i := range 300 {
			if got := rcodeOf(t, n, unknownServerName); got != dns.RcodeNameError || n.Condition().Stale {
				t.Fatalf("%d ms after the start: RCODE %d, Stale = %t; want NXDOMAIN, false", i*100, got, n.Condition().Stale)
			}
			time.Sleep(100 * time.Millisecond)
		}
	})
}

func TestSlowDiskMakesNoNodeStale(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.startAll()
		leader := c.settle()
		follower := c.follower()
		follower.WatchStaleness()
		time.Sleep(2 * time.Second)
		slow := func() error { time.Sleep(1500 * time.Millisecond); return nil }
		follower.diskFaultHooks.log.Store(&slow)
		defer follower.diskFaultHooks.log.Store(nil)
		for i := range 150 {
			addTenant(t, leader, fmt.Sprint("t", i))
			if follower.Condition().Stale {
				t.Fatalf("Stale = true after %d changes, of which the node has %d", i+1, follower.State().Index())
			}
			time.Sleep(200 * time.Millisecond)
		}
	})
}

func TestElectionMakesNoNodeStale(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.startAll()
		leader := c.settle()
		follower := c.follower()
		follower.WatchStaleness()
		time.Sleep(time.Minute)
		c.stop(leader.config.ID)
		for range 300 {
			if follower.Condition().Stale {
				t.Fatal("Stale = true after the leader was stopped, want false")
			}
			time.Sleep(100 * time.Millisecond)
		}
	})
}
