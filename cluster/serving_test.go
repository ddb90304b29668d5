package cluster

import (
	"context"
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"authd/state"
	"authd/state/platform"
	"authd/zone/dnsdata"
)

// For every kind of change to a platform zone, WaitPropagated must detect a listener that still
// serves the old answers, although its node has applied and confirmed the index.
func TestWaitPropagatedDetectsStaleListener(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.startAll()
		leader := c.settle()
		seedPlatform(t, leader)
		apex := parseName(t, "p-dns.test.")
		ctx := timeoutContext(t, 5*testTimeout)
		cname := c.addCNAMEDomain(leader, "customer-2.test")
		deleted := addDomain(t, leader, "send-2.customer.test.")
		c.settle()
		stale := c.follower()
		www := dnsdata.RRset{
			Owner: parseName(t, "www.p-dns.test."),
			Type:  dnsdata.TypeA,
			TTL:   300,
			Data:  [][]byte{{192, 0, 2, 1}},
		}
		pool, _ := leader.State().PlatformConfig().Pool("default")
		spec := pool.PoolSpec
		spec.SPF = []string{"ip4:198.51.100.0/24"}
		for _, change := range []struct {
			desc    string
			command state.Command
		}{
			{"add platform zone record", state.SetRecords{PlatformApex: apex, RRsets: []dnsdata.RRset{www}}},
			{"remove platform zone record",
				state.SetRecords{PlatformApex: apex, RRsets: []dnsdata.RRset{{Owner: www.Owner, Type: www.Type}}}},
			{"change zone contact", platform.PutZone{Apex: apex, Contact: parseName(t, "dns.p-dns.test.")}},
			{"change name server address",
				platform.PutNameServer{Label: "ns1", Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.55")}}},
			{"add name server",
				platform.PutNameServer{Label: "ns3", Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.56")}}},
			{"remove name server", platform.RemoveNameServer{Label: "ns3"}},
			{"change pool", platform.PutPool{ID: "default", Spec: spec}},
			{"delete delegated domain", state.DeleteDomain{ID: deleted, Immediate: true}},
			{"delete CNAME domain", state.DeleteDomain{ID: cname, Immediate: true}},
		} {
			c.setStaleListener(stale.config.ID, true)
			_, index := mustCommit(t, leader, change.command)
			msg := errorText(leader.ServingNodes.WaitPropagated(timeoutContext(t, time.Second), index))
			blamesStale := strings.Contains(msg, stale.config.ID+" (") && strings.Contains(msg, "returns serial")
			if !blamesStale || strings.Contains(msg, leader.config.ID) {
				t.Errorf("%s: WaitPropagated() = %q, want an error about the serial of only %s",
					change.desc, msg, stale.config.ID)
			}
			c.setStaleListener(stale.config.ID, false)
			if err := leader.ServingNodes.WaitPropagated(ctx, index); err != nil {
				t.Errorf("%s: WaitPropagated after the listener's update = %v, want nil", change.desc, err)
			}
		}
	})
}

// WaitPropagated succeeds for a name that changes constantly, although the nodes are queried at
// different moments.
func TestWaitPropagatedWithConcurrentChanges(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.startAll()
		leader := c.settle()
		seedPlatform(t, leader)
		apex := parseName(t, "p-dns.test.")
		ctx := timeoutContext(t, 5*testTimeout)
		change := func(i int) uint64 {
			set := dnsdata.RRset{
				Owner: parseName(t, "www.p-dns.test."),
				Type:  dnsdata.TypeTXT,
				TTL:   300,
				Data:  [][]byte{fmt.Appendf([]byte{4}, "%04d", i)},
			}
			command := state.SetRecords{PlatformApex: apex, RRsets: []dnsdata.RRset{set}}
			_, index := mustCommit(t, leader, command)
			return index
		}
		index := change(0)
		stop := make(chan struct{})
		stopped := make(chan struct{})
		go func() {
			defer close(stopped)
			for i := 1; i < 10000; i++ {
				select {
				case <-stop:
					return
				default:
					change(i)
				}
			}
		}()
		for range 20 {
			must(t, leader.ServingNodes.WaitPropagated(ctx, index))
		}
		close(stop)
		<-stopped
	})
}

// The time to check a node on another continent must not grow with the number of platform zones.
func TestWaitPropagatedWithManyZonesAndDistantNodes(t *testing.T) {
	const roundTrip = 300 * time.Millisecond
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.startAll()
		leader := c.settle()
		seedPlatform(t, leader)
		contact := parseName(t, "dns.p-dns.test.")
		for i := 1; i < platform.MaxZones; i++ {
			mustCommit(t, leader, platform.PutZone{Apex: parseName(t, fmt.Sprintf("p%d.test.", i)), Contact: contact})
		}
		c.settle()
		querySOA := leader.config.QuerySOA
		leader.config.QuerySOA = func(ctx context.Context, server string, apex dnsdata.Name) (uint32, error) {
			select {
			case <-time.After(roundTrip):
				return querySOA(ctx, server, apex)
			case <-ctx.Done():
				return 0, ctx.Err()
			}
		}
		err := leader.ServingNodes.WaitPropagated(timeoutContext(t, 10*time.Second), leader.State().Index())
		if err != nil {
			t.Errorf("WaitPropagated() = %v, want nil", err)
		}
	})
}

// Behind a router that does not loop back, only the others reach a node at its public address. Keys
// wait for the same check as WaitPropagated, so rotations would stall if a node used that address.
func TestWaitPropagatedBehindNAT(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.startAll()
		leader := c.settle()
		seedPlatform(t, leader)
		c.settle()
		private := netip.MustParseAddrPort("10.0.0.2:53")
		for _, n := range c.nodes {
			public, querySOA := n.ServingNodes.dnsAddress(), n.config.QuerySOA
			n.ServingNodes.SetDNSAddresses(netip.MustParseAddrPort(public), private)
			n.config.QuerySOA = func(ctx context.Context, server string, apex dnsdata.Name) (uint32, error) {
				switch server {
				case public:
					return 0, fmt.Errorf("%s cannot reach its own address %s", n.config.ID, public)
				case private.String():
					server = public
				}
				return querySOA(ctx, server, apex)
			}
		}
		index := leader.State().Index()
		for id, n := range c.nodes {
			if err := n.ServingNodes.WaitPropagated(timeoutContext(t, testTimeout), index); err != nil {
				t.Errorf("%s: WaitPropagated() = %v, want nil", id, err)
			}
		}

		// A node that used another's private address would reach itself, and miss this.
		stale := c.follower().config.ID
		c.setStaleListener(stale, true)
		zone := platform.PutZone{Apex: parseName(t, "p-dns.test."), Contact: parseName(t, "dns.p-dns.test.")}
		_, index = mustCommit(t, leader, zone)
		msg := errorText(leader.ServingNodes.WaitPropagated(timeoutContext(t, time.Second), index))
		if !strings.Contains(msg, stale+" (") || !strings.Contains(msg, "returns serial") {
			t.Errorf("WaitPropagated() = %q, want an error about the serial of %s", msg, stale)
		}
	})
}

// A node that is ahead no longer serves a zone that a later change removed.
func TestCheckServedIgnoresRemovedZone(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		c.startAll()
		n := c.settle()
		seedPlatform(t, n)
		apex := parseName(t, "p-dns.example.")
		mustCommit(t, n, platform.PutZone{Apex: apex, Contact: parseName(t, "dns.p-dns.test.")})
		withZone := n.State()
		mustCommit(t, n, platform.RemoveZone{Apex: apex})
		if err := n.ServingNodes.CheckServed(t.Context(), n.ServingNodes.List()[0], withZone); err != nil {
			t.Errorf("CheckServed() = %v, want nil", err)
		}
	})
}

// A node that signs mail must know which tokens were revoked, so contact with the leader alone is
// not enough.
func TestLastCaughtUpWaitsForCommittedEntries(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.startAll()
		leader := c.settle()
		for i := range 30 {
			index := addTenant(t, leader, fmt.Sprint("t", i))
			for _, n := range c.nodes {
				n.freshness = freshnessTracker{} // discard the previous result
				if err := n.CatchUp(t.Context()); n.LastCaughtUp().IsZero() {
					t.Fatalf("%s: CatchUp() = %v, and LastCaughtUp() is zero, want the time of the call", n.config.ID, err)
				}
				if got := n.State().Index(); got < index {
					t.Fatalf("%s: LastCaughtUp() is nonzero at index %d, want index %d or later",
						n.config.ID, got, index)
				}
			}
		}
		follower := c.follower()
		for _, n := range c.nodes {
			if n != follower {
				c.stop(n.config.ID)
			}
		}
		follower.freshness = freshnessTracker{}
		follower.TryCatchUp(t.Context())
		if at := follower.LastCaughtUp(); !at.IsZero() {
			t.Errorf("LastCaughtUp() without a leader = %v, want the zero time", at)
		}
	})
}
