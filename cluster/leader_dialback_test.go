package cluster

import (
	"context"
	"net"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// A firewallNetwork is a [peer.Network] that blocks incoming connections to some addresses. Nodes
// at those addresses can still connect to others.
type firewallNetwork struct {
	mu               sync.Mutex // guards the fields below
	blockedAddresses map[string]bool
	dropAll          bool // every dial blocks until its context is done
}

func (fw *firewallNetwork) setBlocked(address string, blocked bool) {
	fw.mu.Lock()
	defer fw.mu.Unlock()
	fw.blockedAddresses[address] = blocked
}

// Listen implements peer.Network.
func (fw *firewallNetwork) Listen(_ context.Context, address string) (net.Listener, error) {
	return net.Listen("tcp", address)
}

// Dial implements peer.Network.
func (fw *firewallNetwork) Dial(ctx context.Context, address string) (net.Conn, error) {
	fw.mu.Lock()
	blocked := fw.blockedAddresses[address]
	dropAll := fw.dropAll
	fw.mu.Unlock()
	if dropAll {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	if blocked {
		return nil, syscall.EHOSTUNREACH
	}
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	return firewallConn{conn, fw, address}, err
}

// A firewallConn fails once its address is blocked, even if it was dialed before.
type firewallConn struct {
	net.Conn
	fw      *firewallNetwork
	address string
}

func (c firewallConn) Write(b []byte) (int, error) {
	c.fw.mu.Lock()
	blocked := c.fw.blockedAddresses[c.address]
	c.fw.mu.Unlock()
	if blocked {
		return 0, syscall.EHOSTUNREACH
	}
	return c.Conn.Write(b)
}

func TestUnreachableLeaderTransfersLeadership(t *testing.T) {
	c := newTestCluster(t, 3)
	fw := &firewallNetwork{blockedAddresses: make(map[string]bool)}
	c.tuning.network = fw
	c.startAll()
	c.waitAllApplied(addTenant(t, c.waitForLeader(), "before"))

	old := c.waitForLeader()
	fw.setBlocked(old.config.Bind, true)
	for _, m := range old.Members.listOthers() {
		old.peerTransport.Disconnect(m.ID) // the leader can reconnect, but the others cannot
	}
	c.waitOtherLeader(old)
	if !old.reachability.isAvoidingCandidacy() && issuesWithCode(old, "inbound_peers_blocked") == "" {
		t.Error("old leader neither abstains nor reports that it is unreachable")
	}
	for id, n := range c.nodes {
		if n != old {
			addTenant(t, n, "through-"+id)
		}
	}
	fw.setBlocked(old.config.Bind, false)
	eventually(t, "the old leader to take part in elections again", func() bool { return !old.reachability.isAvoidingCandidacy() })
	addTenant(t, old, "through-the-old-leader")
}

// A reload must not wait for a dial to a node that has moved away.
func TestCloseDoesNotWaitForUnresponsivePeers(t *testing.T) {
	c := newTestCluster(t, 3)
	fw := &firewallNetwork{blockedAddresses: make(map[string]bool)}
	c.tuning.network = fw
	c.startAll()
	c.waitAllApplied(addTenant(t, c.waitForLeader(), "before"))
	n := c.follower()
	fw.mu.Lock()
	fw.dropAll = true
	fw.mu.Unlock()
	eventually(t, "the node to ask for votes", func() bool {
		for _, m := range n.Members.listOthers() {
			// Disconnect on every attempt, because a dial may have been in progress.
			n.peerTransport.Disconnect(m.ID)
			c.nodes[m.ID].peerTransport.Disconnect(n.config.ID)
		}
		return n.raft().State() == raft.Candidate
	})
	start := time.Now()
	if err := n.Close(timeoutContext(t, testTimeout)); err != nil {
		t.Error(err)
	}
	if took := time.Since(start); took > raftRPCTimeout/2 {
		t.Errorf("Close took %s, want at most %s", took, raftRPCTimeout/2)
	}
}

// An unreachable node remains the leader and reports the problem if no other node can lead. If it
// abstains and no leader is elected, it campaigns again.
func TestUnreachableNodeLeadsAsLastResort(t *testing.T) {
	r := new(leaderReachability)
	for round := range 3 {
		if transfer := r.recordRound(true, dialBackResult{numVoters: 5, numReachedBy: 2}); transfer != (round >= maxFailedDialBackRounds-1) {
			t.Errorf("round %d: recordRound() = %t, want %t", round, transfer, !transfer)
		}
	}
	if p := errorText(r.check("192.0.2.1:7301")); !strings.Contains(p, "192.0.2.1:7301") {
		t.Errorf("check() = %q, want it to name the address", p)
	}
	r.startAvoidingCandidacy()
	r.recordRound(false, dialBackResult{numVoters: 5, numReachedBy: 2, hasLeader: true})
	r.recordRound(false, dialBackResult{numVoters: 5, numReachedBy: 2})
	if !r.isAvoidingCandidacy() {
		t.Error("isAvoidingCandidacy() = false after one leaderless round, want true")
	}
	r.recordRound(false, dialBackResult{numVoters: 5, numReachedBy: 2})
	if r.isAvoidingCandidacy() {
		t.Error("isAvoidingCandidacy() = true after two leaderless rounds, want false")
	}
	r.recordRound(true, dialBackResult{numVoters: 5, numReachedBy: 2})
	r.recordRound(true, dialBackResult{numVoters: 5, numReachedBy: 3})
	if err := r.check(""); err != nil {
		t.Errorf("check() after a majority connected = %v, want nil", err)
	}
}

// changeNodeAddresses makes the given nodes listen at new addresses after their next start, without
// telling the other nodes. It returns the addresses by node ID.
func (c *testCluster) changeNodeAddresses(ids ...string) map[string]string {
	addresses := make(map[string]string)
	for i, address := range freeAddresses(c.t, len(ids)) {
		addresses[ids[i]] = address
	}
	c.editConfig = func(config *Config) {
		if address := addresses[config.ID]; address != "" {
			config.Bind = address
		}
	}
	return addresses
}

// waitAddressesKnown waits until every node's Raft configuration has the given addresses.
func (c *testCluster) waitAddressesKnown(addresses map[string]string) {
	c.t.Helper()
	eventually(c.t, "all nodes to know the new addresses", func() bool {
		for _, n := range c.nodes {
			for _, m := range n.Members.list() {
				if address := addresses[m.ID]; address != "" && address != m.Address {
					return false
				}
			}
		}
		return true
	})
}

func TestMovedNodeAnnouncesItsAddress(t *testing.T) {
	for name, role := range map[string]func(*testCluster) *Node{"the leader moves": (*testCluster).waitForLeader, "a follower moves": (*testCluster).follower} {
		t.Run(name, func(t *testing.T) {
			c := newTestCluster(t, 3)
			c.startAll()
			c.waitAllApplied(addTenant(t, c.waitForLeader(), "before"))
			id := role(c).config.ID
			c.stopAll()
			addresses := c.changeNodeAddresses(id)
			c.startAll()
			for id, n := range c.nodes {
				addTenant(t, n, "through-"+id)
			}
			c.waitAddressesKnown(addresses)
		})
	}
}

func TestClusterRecoversAfterNewAddressesAreSupplied(t *testing.T) {
	c := newTestCluster(t, 3)
	c.startAll()
	c.waitAllApplied(addTenant(t, c.waitForLeader(), "before"))
	c.stopAll()
	addresses := c.changeNodeAddresses("node-1", "node-2", "node-3")
	c.startAll()
	n := c.nodes["node-1"]
	if err := n.Members.Add(timeoutContext(t, 2*statusRPCTimeout), Member{ID: "node-2", Address: "127.0.0.1:1", Voter: true}); err == nil {
		t.Error("Add with a wrong address succeeded, want an error")
	}
	for _, id := range []string{"node-2", "node-3"} {
		must(t, n.Members.Add(timeoutContext(t, testTimeout), Member{ID: id, Address: addresses[id], Voter: true}))
	}
	for id, n := range c.nodes {
		addTenant(t, n, "through-"+id)
	}
	c.waitAddressesKnown(addresses)
}

func TestFormerLeaderDropsUnreachableIssue(t *testing.T) {
	c := newTestCluster(t, 3)
	c.start("node-1") // it cannot be elected alone
	n := c.nodes["node-1"]
	for range maxFailedDialBackRounds {
		n.reachability.recordRound(true, dialBackResult{numVoters: 3, numReachedBy: 1})
	}
	n.checkOwnReachability()
	if got := issuesWithCode(n, "inbound_peers_blocked"); got != "" {
		t.Errorf("issue on a node that does not lead = %q, want none", got)
	}
}

// One of the two nodes becomes the leader before the other starts, so only the third node knows
// both addresses.
func TestNodesSwapAddresses(t *testing.T) {
	c := newTestCluster(t, 3)
	c.startAll()
	c.waitAllApplied(addTenant(t, c.waitForLeader(), "before"))
	var followers []string
	for _, m := range c.waitForLeader().Members.listOthers() {
		followers = append(followers, m.ID)
	}
	addresses := map[string]string{followers[0]: c.member(followers[1]).Address, followers[1]: c.member(followers[0]).Address}
	c.stop(followers[0])
	c.stop(followers[1])
	c.editConfig = func(config *Config) { config.Bind = addresses[config.ID] }
	c.start(followers[0])
	eventually(t, "the moved node to lead", func() bool {
		leader := c.waitForLeader()
		return leader.config.ID == followers[0] || leader.Members.transferOwnLeadership(timeoutContext(t, testTimeout), followers[0]) == nil
	})
	c.start(followers[1])
	c.waitAddressesKnown(addresses)
	for id, n := range c.nodes {
		c.waitAllApplied(addTenant(t, n, "through-"+id))
	}
}
