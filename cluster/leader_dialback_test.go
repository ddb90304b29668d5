package cluster

import (
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

func TestUnreachableLeaderTransfersLeadership(t *testing.T) {
	runSim(t, defaultTuning(), func(t *testing.T, sim *simCluster) {
		old := sim.settle()
		sim.network.setFirewall(old.config.ID, true)
		others := sim.memberIDsExcept(old.config.ID)
		for _, id := range others {
			old.peerTransport.Disconnect(id) // the leader can reconnect, but the others cannot
		}
		time.Sleep((maxFailedDialBackRounds + 1) * sim.tuning.dialBackInterval)
		sim.settle(old)
		if !old.reachability.isAvoidingCandidacy() {
			t.Fatal("the old leader does not abstain")
		}
		for _, id := range others {
			addTenant(t, sim.nodes[id], "through-"+id)
		}

		sim.network.setFirewall(old.config.ID, false)
		time.Sleep(sim.tuning.dialBackInterval)
		sim.settle()
		if old.reachability.isAvoidingCandidacy() {
			t.Fatal("the old leader still abstains after the firewall has gone")
		}
		addTenant(t, old, "through-the-old-leader")
	})
}

// A restart must not wait for a dial to a node that has moved away.
func TestCloseDoesNotWaitForUnresponsivePeers(t *testing.T) {
	runSim(t, defaultTuning(), func(t *testing.T, sim *simCluster) {
		id := sim.memberIDsExcept(sim.settle().config.ID)[0]
		sim.isolate(id)
		for _, other := range sim.memberIDsExcept(id) {
			sim.nodes[id].peerTransport.Disconnect(other)
		}
		sim.waitUntil("the node to ask for votes", time.Minute, func() bool {
			return sim.nodes[id].raft().State() == raft.Candidate
		})
		start := time.Now()
		sim.stop(id)
		if took := time.Since(start); took > raftRPCTimeout/2 {
			t.Errorf("Close took %s, want at most %s", took, raftRPCTimeout/2)
		}
		sim.heal()
	})
}

// An unreachable node remains the leader and reports the problem if no other node can lead. If it
// abstains and no leader is elected, it campaigns again.
func TestUnreachableNodeLeadsAsLastResort(t *testing.T) {
	r := new(leaderReachability)
	for round := range 3 {
		transfer := r.recordRound(true, dialBackResult{numVoters: 5, numReachedBy: 2})
		if transfer != (round >= maxFailedDialBackRounds-1) {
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
func (c *simCluster) changeNodeAddresses(ids ...string) map[string]string {
	addresses := make(map[string]string)
	for _, id := range ids {
		addresses[id] = id + ":7301"
	}
	c.editConfig = func(config *Config) {
		if address := addresses[config.ID]; address != "" {
			config.Bind = address
		}
	}
	return addresses
}

// settleAddresses gives the leader two rounds of dial-backs, and checks that every node's Raft
// configuration then has the given addresses.
func (c *simCluster) settleAddresses(addresses map[string]string) {
	c.t.Helper()
	time.Sleep(2 * c.tuning.dialBackInterval)
	c.settle()
	for id, n := range c.nodes {
		for _, m := range n.Members.list() {
			if want := addresses[m.ID]; want != "" && m.Address != want {
				c.t.Errorf("%s knows %s at %s, want %s", id, m.ID, m.Address, want)
			}
		}
	}
}

func TestMovedNodeAnnouncesItsAddress(t *testing.T) {
	for name, tt := range map[string]struct {
		size, voters int
		role         func(*simCluster) *Node
	}{
		"the leader moves":     {3, 3, (*simCluster).leader},
		"a follower moves":     {3, 3, (*simCluster).follower},
		"the only voter moves": {2, 1, (*simCluster).leader},
	} {
		t.Run(name, func(t *testing.T) {
			runCluster(t, tt.size, func(t *testing.T, c *simCluster) {
				c.startAll()
				c.settleVoters(tt.voters)
				c.settle()
				addTenant(t, c.leader(), "before")
				c.settle()
				id := tt.role(c).config.ID
				c.stopAll()
				addresses := c.changeNodeAddresses(id)
				c.startAll()
				c.settle()
				for id, n := range c.nodes {
					addTenant(t, n, "through-"+id)
				}
				c.settleAddresses(addresses)
			})
		})
	}
}

func TestClusterRecoversAfterNewAddressesAreSupplied(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.startAll()
		c.settle()
		addTenant(t, c.leader(), "before")
		c.settle()
		c.stopAll()
		addresses := c.changeNodeAddresses("node-1", "node-2", "node-3")
		c.startAll()
		n := c.nodes["node-1"]
		err := n.Members.Add(timeoutContext(t, 2*statusRPCTimeout),
			Member{ID: "node-2", Address: "127.0.0.1:1", Voter: true})
		if err == nil {
			t.Error("Add with a wrong address succeeded, want an error")
		}
		for _, id := range []string{"node-2", "node-3"} {
			must(t, n.Members.Add(timeoutContext(t, testTimeout), Member{ID: id, Address: addresses[id], Voter: true}))
		}
		c.settle()
		for id, n := range c.nodes {
			addTenant(t, n, "through-"+id)
		}
		c.settleAddresses(addresses)
	})
}

func TestFormerLeaderDropsUnreachableIssue(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.start("node-1") // it cannot be elected alone
		n := c.nodes["node-1"]
		for range maxFailedDialBackRounds {
			n.reachability.recordRound(true, dialBackResult{numVoters: 3, numReachedBy: 1})
		}
		wantCause(t, n, CausePeerPortBlocked)
		n.reachability.runRound()
		if got := issuesOfKind(n, "node_down"); got != "" {
			t.Errorf("issue on a node that does not lead = %q, want none", got)
		}
	})
}

// One of the two nodes becomes the leader before the other starts, so only the third node knows
// both addresses.
func TestNodesSwapAddresses(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.startAll()
		c.settle()
		addTenant(t, c.leader(), "before")
		c.settle()
		var followers []string
		for _, m := range c.leader().Members.listOthers() {
			followers = append(followers, m.ID)
		}
		addresses := map[string]string{
			followers[0]: c.member(followers[1]).Address,
			followers[1]: c.member(followers[0]).Address,
		}
		c.stop(followers[0])
		c.stop(followers[1])
		c.editConfig = func(config *Config) { config.Bind = addresses[config.ID] }
		c.start(followers[0])
		must(t, c.settle().Members.transferOwnLeadership(timeoutContext(t, testTimeout), followers[0]))
		c.start(followers[1])
		c.settleAddresses(addresses)
		for id, n := range c.nodes {
			addTenant(t, n, "through-"+id)
			c.settle()
		}
	})
}
