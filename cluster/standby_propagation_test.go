package cluster

import (
	"log/slog"
	"net/netip"
	"strings"
	"testing"
	"time"

	"authd/cluster/state"
	"authd/cluster/state/nodes"
	"authd/keys"
	"authd/zone"
)

// serveAndAdvertiseDNS starts a DNS server for n and advertises its address to the other nodes.
func (c *testCluster) serveAndAdvertiseDNS(n *Node) *zone.Server {
	c.t.Helper()
	s := c.listenDNS(n)
	n.ServingNodes.SetDNSAddress(s.Addresses()[0])
	return s
}

func hasConfirmedStandby(r keys.Ring) bool {
	k, ok := r.StandbyKey(keys.RSA2048)
	return ok && k.ServedByAllAt > 0
}

// waitStandbyBlockedBy waits until via reports that the domain's standby key is waiting only for
// node, with a reason that contains the given text.
func (c *testCluster) waitStandbyBlockedBy(via *Node, id state.ID, node, reason string) PropagationWait {
	c.t.Helper()
	var list []PropagationWait
	eventually(c.t, "a key that waits for "+node+": "+reason, func() bool {
		list = c.leaderJobsOf(via).DomainWaits(timeoutContext(c.t, statusRPCTimeout), id)
		return len(list) == 1 && list[0].Node == node && strings.Contains(list[0].Reason, reason)
	})
	return list[0]
}

func TestStaleDNSListenerBlocksStandbyConfirmation(t *testing.T) {
	c := newTestCluster(t, 3)
	c.startAll()
	leader := c.waitForLeader()
	seedPlatform(t, leader)
	stale := c.follower()
	for _, n := range c.nodes {
		if n != stale {
			c.serveAndAdvertiseDNS(n)
		}
	}
	// The node applies all entries, but its listener serves an empty zone index.
	emptyServer, err := zone.Listen(zone.ServerConfig{
		Listen: []netip.AddrPort{netip.MustParseAddrPort("127.0.0.1:0")}, Workers: 1, Index: zone.NewIndex(), Logger: slog.New(slog.DiscardHandler),
	})
	must(t, err)
	t.Cleanup(func() { emptyServer.Close(timeoutContext(t, 5*time.Second)) })
	stale.ServingNodes.SetDNSAddress(emptyServer.Addresses()[0])

	id := addDomain(t, leader, "send.customer.test.")
	first := c.waitStandbyBlockedBy(leader, id, stale.config.ID, "REFUSED")
	if k, _ := keyRing(t, leader, id).StandbyKey(keys.RSA2048); first.Key != k.ID || first.Since == 0 {
		t.Errorf("wait = %+v, want key %d and a start time", first, k.ID)
	}
	if hasConfirmedStandby(keyRing(t, leader, id)) {
		t.Fatal("standby key was confirmed although one listener does not serve it")
	}
	if _, ok := stale.State().Domain(id); !ok {
		t.Error("stale node has not applied the domain, so the test proves nothing")
	}
	// An election restarts the wait, so compare with the current leader.
	eventually(t, "a follower that reports the leader's wait", func() bool {
		return c.waitStandbyBlockedBy(c.follower(), id, stale.config.ID, "REFUSED") == c.waitStandbyBlockedBy(c.waitForLeader(), id, stale.config.ID, "REFUSED")
	})
	eventually(t, "an issue that names the stale node", func() bool {
		return strings.Contains(issueMessages(c.waitForLeader()), "the oldest has waited for "+stale.config.ID+" since")
	})
	c.serveAndAdvertiseDNS(stale)
	c.waitForKeyRing("a confirmed standby", leader, id, hasConfirmedStandby)
	eventually(t, "the end of the wait", func() bool { return len(c.leaderJobsOf(leader).DomainWaits(t.Context(), state.ID{})) == 0 })
}

// addDomainWithNodeDown returns a cluster of three with one node down, and a domain whose standby
// key waits only for that node.
func addDomainWithNodeDown(t *testing.T) (c *testCluster, leader *Node, down string, domainID state.ID) {
	t.Helper()
	c = newTestCluster(t, 3)
	c.startAll()
	seedPlatform(t, c.waitForLeader())
	down = c.follower().config.ID
	for id, n := range c.nodes {
		if id != down {
			c.serveAndAdvertiseDNS(n)
		}
	}
	c.kill(down)
	leader = c.waitForLeader()
	domainID = addDomain(t, leader, "send.customer.test.")
	c.waitStandbyBlockedBy(leader, domainID, down, "no confirmation")
	return c, leader, down, domainID
}

func TestDownNodeBlocksStandbyConfirmation(t *testing.T) {
	for _, outcome := range []string{"back", "removed"} {
		t.Run(outcome, func(t *testing.T) {
			c, leader, down, id := addDomainWithNodeDown(t)
			addTenant(t, leader, "meanwhile") // other writes are not blocked
			if hasConfirmedStandby(keyRing(t, leader, id)) {
				t.Fatal("standby key was confirmed although one node is down")
			}
			if outcome == "back" {
				c.start(down)
				c.waitForLeader()
			} else {
				c.removeMember(down)
			}
			c.waitForKeyRing("a confirmed standby", leader, id, hasConfirmedStandby)
		})
	}
}

// Marking a node down releases everything that waits for it. The node reports the mark as an issue
// when it returns, and changes wait for it again once the mark is removed.
func TestMarkedDownNodeBlocksNothing(t *testing.T) {
	c, leader, down, id := addDomainWithNodeDown(t)
	errc := make(chan error, 1)
	index := addTenant(t, leader, "acme-2")
	go func() { errc <- leader.ServingNodes.WaitPropagated(timeoutContext(t, testTimeout), index) }()
	markDown := func(isDown bool) uint64 {
		t.Helper()
		_, index := mustCommit(t, leader, nodes.MarkDown{Node: down, Down: isDown})
		return index
	}
	markIndex := markDown(true)
	must(t, <-errc)
	c.waitForKeyRing("a confirmed standby", leader, id, hasConfirmedStandby)
	eventually(t, "the end of the wait", func() bool { return len(c.leaderJobsOf(c.waitForLeader()).DomainWaits(t.Context(), state.ID{})) == 0 })
	must(t, leader.WaitApplied(timeoutContext(t, testTimeout), markIndex)) // it may be a follower by now
	if issues := issueMessages(leader); !strings.Contains(issues, down+" is marked down") {
		t.Errorf("issues = %q, want a reminder of the node that is marked down", issues)
	}

	c.start(down)
	restarted := c.nodes[down]
	must(t, restarted.WaitApplied(timeoutContext(t, testTimeout), index))
	eventually(t, "the node to report that it is marked down", func() bool {
		return strings.Contains(issuesWithCode(restarted, "node_marked_down"), "authd node mark-up "+down)
	})
	leader = c.waitForLeader()
	markDown(false)
	eventually(t, "the node_marked_down issue to clear", func() bool { return issuesWithCode(restarted, "node_marked_down") == "" })
	c.kill(down)
	leader = c.waitForLeader() // the killed node may have been the leader
	index = addTenant(t, leader, "acme-3")
	must(t, leader.WaitApplied(timeoutContext(t, testTimeout), index))
	if err := leader.ServingNodes.WaitPropagated(timeoutContext(t, 300*time.Millisecond), index); err == nil || !strings.Contains(err.Error(), down) {
		t.Errorf("WaitPropagated after the mark was removed = %v, want an error that names the node", err)
	}
	markDown(true)
	c.removeMember(down)
	leader = c.waitForLeader()
	eventually(t, "the removed node's mark to be cleared", func() bool { return len(leader.State().Nodes().DownNodes()) == 0 })
}

func TestQueryTXTWithManyNames(t *testing.T) {
	c := newTestCluster(t, 1)
	c.startAll()
	n := c.waitForLeader()
	seedPlatform(t, n)
	s := c.serveAndAdvertiseDNS(n)
	var ids []state.ID
	for _, name := range []string{"a.customer.test.", "b.customer.test.", "c.customer.test."} {
		ids = append(ids, addDomain(t, n, name))
	}
	for _, id := range ids {
		c.waitForKeyRing("confirmation", n, id, hasConfirmedStandby)
	}
	var names []zone.Name
	var texts []string
	for _, id := range ids {
		k, _ := keyRing(t, n, id).StandbyKey(keys.RSA2048)
		names = append(names, keyRecordName(t, n, id, k))
		texts = append(texts, k.Payload)
	}
	many := make([]zone.Name, 3000)
	for i := range many {
		many[i] = names[i%len(names)]
	}
	answers, err := n.ServingNodes.dnsClient.QueryTXT(timeoutContext(t, testTimeout), s.Addresses()[0].String(), many)
	if err != nil {
		t.Fatal(err)
	}
	for i, answer := range answers {
		if answer.Text != texts[i%len(names)] {
			t.Fatalf("answer %d = %+v, want text %q", i, answer, texts[i%len(names)])
		}
	}
}

func TestDialableAddress(t *testing.T) {
	for _, c := range [][3]string{
		{"0.0.0.0:53", "192.0.2.1:7301", "192.0.2.1:53"}, {"[::]:53", "[2001:db8::1]:7301", "[2001:db8::1]:53"},
		{"[::]:53", "node-1.test:7301", "node-1.test:53"}, {"192.0.2.9:53", "192.0.2.1:7301", "192.0.2.9:53"},
	} {
		if got := dialableAddress(netip.MustParseAddrPort(c[0]), c[1]); got != c[2] {
			t.Errorf("dialableAddress(%s, %s) = %s, want %s", c[0], c[1], got, c[2])
		}
	}
}
