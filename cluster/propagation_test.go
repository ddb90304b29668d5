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

// answers opens DNS for a node and tells the others where.
func (c *testCluster) answers(n *Node) *zone.Server {
	c.t.Helper()
	s := c.listen(n)
	n.Serving.SetDNSAddress(s.Addresses()[0])
	return s
}

func confirmed(r keys.Ring) bool {
	k, ok := r.StandbyKey(keys.RSA2048)
	return ok && k.ConfirmedAt > 0
}

// waitsFor waits until a domain's standby is seen to wait for one node alone.
func (c *testCluster) waitsFor(asked *Node, id state.ID, node, why string) Wait {
	c.t.Helper()
	var list []Wait
	eventually(c.t, "a wait for "+node+": "+why, func() bool {
		list = c.leading(asked).Waits(within(c.t, askTime), id)
		return len(list) == 1 && list[0].Node == node && strings.Contains(list[0].Why, why)
	})
	return list[0]
}

func TestNodeThatAppliedButAnswersTheOldHoldsNewKeysBack(t *testing.T) {
	c := newTestCluster(t, 3)
	c.startAll()
	leader := c.leader()
	seed(t, leader)
	stale := c.follower()
	for _, n := range c.nodes {
		if n != stale {
			c.answers(n)
		}
	}
	// Its machine applies everything; its listener has an index of nothing.
	wrong, err := zone.Listen(zone.ServerConfig{
		Listen: []netip.AddrPort{netip.MustParseAddrPort("127.0.0.1:0")}, Workers: 1, Index: zone.NewIndex(), Logger: slog.New(slog.DiscardHandler),
	})
	must(t, err)
	t.Cleanup(func() { wrong.Close(within(t, 5*time.Second)) })
	stale.Serving.SetDNSAddress(wrong.Addresses()[0])

	id := claim(t, leader, "send.customer.test.")
	first := c.waitsFor(leader, id, stale.c.ID, "REFUSED")
	if k, _ := ring(t, leader, id).StandbyKey(keys.RSA2048); first.Key != k.ID || first.Since == 0 {
		t.Errorf("%+v, standby %d", first, k.ID)
	}
	if confirmed(ring(t, leader, id)) {
		t.Fatal("a standby was confirmed that one listener does not answer")
	}
	if _, ok := stale.State().Domain(id); !ok {
		t.Error("the stale node has not applied the domain: the test shows nothing")
	}
	if got := c.waitsFor(stale, id, stale.c.ID, "REFUSED"); got.Since != first.Since {
		t.Errorf("a follower tells %+v, the leader %+v", got, first)
	}
	if text := problemsOf(leader); !strings.Contains(text, "standby keys wait: for "+stale.c.ID+" since") {
		t.Errorf("health: %s", text)
	}
	c.answers(stale)
	c.waitRing("all nodes answering", leader, id, confirmed)
	eventually(t, "the end of the wait", func() bool { return len(c.leading(leader).Waits(t.Context(), state.ID{})) == 0 })
}

// claimWithNodeDown makes a cluster of three, one of them down, and a domain whose
// standby waits for that one alone.
func claimWithNodeDown(t *testing.T) (c *testCluster, leader *Node, down string, domainID state.ID) {
	t.Helper()
	c = newTestCluster(t, 3)
	c.startAll()
	seed(t, c.leader())
	down = c.follower().c.ID
	for id, n := range c.nodes {
		if id != down {
			c.answers(n)
		}
	}
	c.kill(down)
	leader = c.leader()
	domainID = claim(t, leader, "send.customer.test.")
	c.waitsFor(leader, domainID, down, "cannot be asked")
	return c, leader, down, domainID
}

func TestNodeThatIsDownHoldsNewKeysBackUntilItIsBackOrRemoved(t *testing.T) {
	for _, end := range []string{"back", "removed"} {
		t.Run(end, func(t *testing.T) {
			c, leader, down, id := claimWithNodeDown(t)
			write(t, leader, "meanwhile") // and holds nothing else
			if confirmed(ring(t, leader, id)) {
				t.Fatal("a standby was confirmed that one node was not asked about")
			}
			if end == "back" {
				c.start(down)
				c.leader()
			} else {
				c.drop(down)
			}
			c.waitRing("all nodes answering", leader, id, confirmed)
		})
	}
}

// TestNodeSetOffHoldsNothing: what waits for it goes on at once, it says of itself
// that it is not ready when it is back, and counts again when it is put back.
func TestNodeSetOffHoldsNothing(t *testing.T) {
	c, leader, down, id := claimWithNodeDown(t)
	waited := make(chan error, 1)
	index := write(t, leader, "acme-2")
	go func() { waited <- leader.Serving.WaitPropagated(within(t, ample), index) }()
	set := func(is bool) uint64 {
		t.Helper()
		_, index := settle(t, leader, nodes.MarkDown{Node: down, Down: is})
		return index
	}
	off := set(true)
	must(t, <-waited)
	c.waitRing("all nodes answering", leader, id, confirmed)
	eventually(t, "the end of the wait", func() bool { return len(c.leading(c.leader()).Waits(t.Context(), state.ID{})) == 0 })
	must(t, leader.WaitApplied(within(t, ample), off)) // it may follow by now
	if said := problemsOf(leader); !strings.Contains(said, down+" is declared off") {
		t.Errorf("an operator who forgets it is told %q", said)
	}

	c.start(down)
	back := c.nodes[down]
	must(t, back.WaitApplied(within(t, ample), index))
	eventually(t, "the node says that it does not count", func() bool {
		return strings.Contains(wrongOf(back, "node_off"), "authd node on "+down)
	})
	leader = c.leader()
	set(false)
	eventually(t, "the node counts again", func() bool { return wrongOf(back, "node_off") == "" })
	c.kill(down)
	leader = c.leader() // it may have been the one that was killed
	index = write(t, leader, "acme-3")
	must(t, leader.WaitApplied(within(t, ample), index))
	if err := leader.Serving.WaitPropagated(within(t, 300*time.Millisecond), index); err == nil || !strings.Contains(err.Error(), down) {
		t.Errorf("it was put back, and nothing waits for it: %v", err)
	}
	set(true)
	c.drop(down)
	leader = c.leader()
	eventually(t, "nothing is kept of a node that was removed", func() bool { return len(leader.State().Nodes().DownNodes()) == 0 })
}

func TestManyKeysAreAskedForAtOnce(t *testing.T) {
	c := newTestCluster(t, 1)
	c.startAll()
	n := c.leader()
	seed(t, n)
	s := c.answers(n)
	var ids []state.ID
	for _, name := range []string{"a.customer.test.", "b.customer.test.", "c.customer.test."} {
		ids = append(ids, claim(t, n, name))
	}
	for _, id := range ids {
		c.waitRing("confirmation", n, id, confirmed)
	}
	var names []zone.Name
	var texts []string
	for _, id := range ids {
		k, _ := ring(t, n, id).StandbyKey(keys.RSA2048)
		names, texts = append(names, nameOf(t, n, id, k)), append(texts, k.Payload)
	}
	many := make([]zone.Name, 3000)
	for i := range many {
		many[i] = names[i%len(names)]
	}
	told, err := n.Serving.client.QueryTXT(within(t, ample), s.Addresses()[0].String(), many)
	if err != nil {
		t.Fatal(err)
	}
	for i, one := range told {
		if one.Text != texts[i%len(names)] {
			t.Fatalf("%d: %+v", i, one)
		}
	}
}

func TestWildcardListenerIsReachedAtTheNodeLinksHost(t *testing.T) {
	for _, c := range [][3]string{
		{"0.0.0.0:53", "192.0.2.1:7301", "192.0.2.1:53"}, {"[::]:53", "[2001:db8::1]:7301", "[2001:db8::1]:53"},
		{"[::]:53", "node-1.test:7301", "node-1.test:53"}, {"192.0.2.9:53", "192.0.2.1:7301", "192.0.2.9:53"},
	} {
		if got := reached(netip.MustParseAddrPort(c[0]), c[1]); got != c[2] {
			t.Errorf("%s behind %s is asked at %s, want %s", c[0], c[1], got, c[2])
		}
	}
}
