package cluster

import (
	"context"
	"net"
	"net/netip"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// doors are a network in which nobody can connect to some addresses, as behind a firewall. Whoever is there still connects to others.
type doors struct {
	mu     sync.Mutex // guards what follows
	shut   map[string]bool
	silent bool // whoever connects waits for an answer
}

func (d *doors) set(address string, shut bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.shut[address] = shut
}

// Listen implements peer.Network.
func (d *doors) Listen(_ context.Context, address string) (net.Listener, error) {
	return net.Listen("tcp", address)
}

// Dial implements peer.Network.
func (d *doors) Dial(ctx context.Context, address string) (net.Conn, error) {
	d.mu.Lock()
	shut, silent := d.shut[address], d.silent
	d.mu.Unlock()
	if silent {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	if shut {
		return nil, syscall.EHOSTUNREACH
	}
	return new(net.Dialer).DialContext(ctx, "tcp", address)
}

func TestLeaderThatOthersCannotConnectToHandsOver(t *testing.T) {
	c := newTestCluster(t, 3)
	d := &doors{shut: make(map[string]bool)}
	c.tuning.network = d
	c.startAll()
	c.waitAll(write(t, c.leader(), "before"))

	old := c.leader()
	d.set(old.c.Bind, true)
	for _, m := range old.Members.others() {
		old.link.Disconnect(m.ID) // it connects again, and the others can't
	}
	c.anotherLeads(old)
	if !old.reachable.keepsOut() && wrongOf(old, "leader_unreachable") == "" {
		t.Error("the old leader would lead again")
	}
	for id, n := range c.nodes {
		if n != old {
			write(t, n, "through-"+id)
		}
	}
	d.set(old.c.Bind, false)
	eventually(t, "the old leader to take part in elections again", func() bool { return !old.reachable.keepsOut() })
	write(t, old, "through-the-old-leader")
}

// A reload must not take as long as a connection to a node that has moved away.
func TestClosingDoesNotWaitForNodesThatDontAnswer(t *testing.T) {
	c := newTestCluster(t, 3)
	d := &doors{shut: make(map[string]bool)}
	c.tuning.network = d
	c.startAll()
	c.waitAll(write(t, c.leader(), "before"))
	n := c.follower()
	d.mu.Lock()
	d.silent = true
	d.mu.Unlock()
	eventually(t, "the node to ask for votes", func() bool {
		for _, m := range n.Members.others() { // again, because a connection may have been under way
			n.link.Disconnect(m.ID)
			c.nodes[m.ID].link.Disconnect(n.c.ID)
		}
		return n.raft().State() == raft.Candidate
	})
	began := time.Now()
	if err := n.Close(within(t, ample)); err != nil {
		t.Error(err)
	}
	if took := time.Since(began); took > transportTime/2 {
		t.Errorf("it took %s", took)
	}
}

// A node that few reach leads if there is no other one, and says what is wrong. If it keeps out of elections, and nobody else can lead, it
// stands again.
func TestUnreachableNodeLeadsRatherThanNobody(t *testing.T) {
	r := new(reachable)
	for round := range 3 {
		if handOver := r.learn(true, reachedBy{voters: 5, by: 2}); handOver != (round >= missesAllowed-1) {
			t.Errorf("round %d: hands over: %t", round, handOver)
		}
	}
	if p := r.problem("192.0.2.1:7301"); !strings.Contains(p, "192.0.2.1:7301") {
		t.Errorf("nobody else can lead, and the check says %q", p)
	}
	r.keepOut()
	r.learn(false, reachedBy{voters: 5, by: 2, led: true})
	r.learn(false, reachedBy{voters: 5, by: 2})
	if !r.keepsOut() {
		t.Error("it stands although the next leader may be a moment away")
	}
	r.learn(false, reachedBy{voters: 5, by: 2})
	if r.keepsOut() {
		t.Error("it keeps out although nobody leads")
	}
	r.learn(true, reachedBy{voters: 5, by: 2})
	r.learn(true, reachedBy{voters: 5, by: 3})
	if p := r.problem(""); p != "" {
		t.Errorf("a majority reaches it, and the check says %q", p)
	}
}

// moved has nodes listen at new addresses from their next start on. Nobody else is told.
func (c *testCluster) moved(ids ...string) map[string]string {
	now := make(map[string]string)
	for i, address := range freeAddresses(c.t, len(ids)) {
		now[ids[i]] = address
	}
	c.config = func(config *Config) {
		if address := now[config.ID]; address != "" {
			config.Bind = address
		}
	}
	return now
}

// known waits until all nodes have these addresses in their configuration of Raft.
func (c *testCluster) known(now map[string]string) {
	c.t.Helper()
	eventually(c.t, "all nodes to know the new addresses", func() bool {
		for _, n := range c.nodes {
			for _, m := range n.Members.all() {
				if at := now[m.ID]; at != "" && at != m.Address {
					return false
				}
			}
		}
		return true
	})
}

func TestMovedNodeTellsItsAddressItself(t *testing.T) {
	for name, role := range map[string]func(*testCluster) *Node{"the leader moves": (*testCluster).leader, "a follower moves": (*testCluster).follower} {
		t.Run(name, func(t *testing.T) {
			c := newTestCluster(t, 3)
			c.startAll()
			c.waitAll(write(t, c.leader(), "before"))
			id := role(c).c.ID
			c.stopAll()
			now := c.moved(id)
			c.startAll()
			for id, n := range c.nodes {
				write(t, n, "through-"+id)
			}
			c.known(now)
		})
	}
}

func TestAllNodesMoveAtOnce(t *testing.T) {
	c := newTestCluster(t, 3)
	c.startAll()
	c.waitAll(write(t, c.leader(), "before"))
	c.stopAll()
	now := c.moved("node-1", "node-2", "node-3")
	c.startAll()
	n := c.nodes["node-1"]
	if err := n.Members.Add(within(t, 2*askTime), Member{ID: "node-2", Address: "127.0.0.1:1", Voter: true}); err == nil {
		t.Error("a wrong address was taken")
	}
	for _, id := range []string{"node-2", "node-3"} {
		must(t, n.Members.Add(within(t, ample), Member{ID: id, Address: now[id], Voter: true}))
	}
	for id, n := range c.nodes {
		write(t, n, "through-"+id)
	}
	c.known(now)
}

// A network gets another number twice, and nobody has edited the list of founding members.
func TestAllNodesMoveTwice(t *testing.T) {
	c := newTestCluster(t, 3)
	c.startAll()
	c.waitAll(write(t, c.leader(), "before"))
	for _, ip := range []string{"127.200.1.1", "127.200.2.1"} {
		now := make(map[string]string)
		for id, n := range c.nodes {
			_, port, err := net.SplitHostPort(n.c.Bind)
			must(t, err)
			now[id] = net.JoinHostPort(ip, port)
		}
		c.stopAll()
		c.config = func(config *Config) { config.Bind = now[config.ID] }
		c.startAll()
		for id, n := range c.nodes {
			write(t, n, "through-"+id)
		}
		c.known(now)
	}
}

func TestNetworkWithAnotherNumber(t *testing.T) {
	for _, c := range []struct{ at, was, now, want string }{
		{"10.1.0.12", "10.1.0.11", "10.2.0.11", "10.2.0.12"},
		{"127.0.0.1", "127.0.0.1", "127.0.0.2", "127.0.0.2"},
		{"2001:db8:1::2", "2001:db8:1::1", "2001:db8:2::1", "2001:db8:2::2"},
		{"10.1.0.12", "10.1.0.11", "2001:db8::1", "10.1.0.12"},
	} {
		if got := renumbered(netip.MustParseAddr(c.at), netip.MustParseAddr(c.was), netip.MustParseAddr(c.now)); got.String() != c.want {
			t.Errorf("%s, while %s became %s: %s, want %s", c.at, c.was, c.now, got, c.want)
		}
	}
}
