package cluster

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"authd/keys"
	"authd/state"
	"authd/state/nodes"
	"authd/state/platform"
)

const day = 24 * time.Hour

// startRotation starts a bulk rotation and returns its ID.
func startRotation(t testing.TB, n *Node, spec state.RotationSpec) state.ID {
	t.Helper()
	id, err := n.Keyring.NewID()
	must(t, err)
	mustCommit(t, n, state.StartRotation{ID: id, RotationSpec: spec})
	return id
}

// newKeys returns a sealed RSA key for the domain id.
func newKeys(t testing.TB, n *Node, id state.ID) []keys.Key {
	t.Helper()
	list, err := n.Keyring.GenerateKeys(t.Context(), id, []keys.Algorithm{keys.RSA}, false)
	must(t, err)
	return list
}

// firstSlot returns the slot that held the first key of a domain.
func firstSlot(t testing.TB, n *Node, id state.ID) keys.Slot {
	t.Helper()
	d, ok := n.State().Domain(id)
	if !ok {
		t.Fatalf("%s has no domain %s", n.config.ID, id)
	}
	return d.Rings[0].Slots[0]
}

func countKeys(st state.State, stage keys.Stage) (count int) {
	for d := range st.Domains(state.ID{}) {
		for s := range d.Slots() {
			if s.Stage == stage {
				count++
			}
		}
	}
	return count
}

// wantStandbys checks that all nodes are known to serve a standby key for every domain.
func wantStandbys(t testing.TB, n *Node) {
	t.Helper()
	st := n.State()
	if got := countKeys(st, keys.Standby); got != st.DomainCount() || st.Watermarks().ServersBehind() {
		t.Errorf("%d of %d domains have a standby key with the watermarks %+v, want all keys served",
			got, st.DomainCount(), st.Watermarks())
	}
}

// shortenCaches lets a standby key sign after two minutes. There must be no domains yet.
func shortenCaches(t testing.TB, n *Node) {
	t.Helper()
	settings := n.State().Settings()
	settings.KeyTiming = keys.DefaultTiming()
	settings.KeyTiming.Cache = 120
	mustCommit(t, n, state.SetSettings{Settings: settings})
}

func TestScheduledRotationCompletes(t *testing.T) {
	runLongSim(t, func(t *testing.T, sim *simCluster) {
		leader := sim.settle()
		pool, _ := leader.State().PlatformConfig().Pool("default")
		spec := pool.PoolSpec
		spec.RotationPolicy = keys.Policy{Period: 23 * day, Algorithms: []keys.Algorithm{keys.RSA, keys.Ed25519}}
		addDomain(t, leader, "send.customer.test.")
		mustCommit(t, leader, platform.PutPool{ID: "default", Spec: spec})
		sim.addCNAMEDomain(leader, "slots.test")
		time.Sleep(26 * day)
		for id, n := range sim.nodes {
			for _, stage := range []keys.Stage{keys.Standby, keys.Active, keys.Retired} {
				if got := countKeys(n.State(), stage); got != 4 {
					t.Errorf("%s has %d %s keys, want one per domain and algorithm", id, got, stage)
				}
			}
			for d := range n.State().Domains(state.ID{}) {
				for s := range d.Slots() {
					p, err := n.Keyring.OpenKey(d, s.Key)
					must(t, err)
					must(t, p.SelfTest())
				}
			}
		}
	})
}

// The leader dies as the emergency begins, and stays dead.
func TestEmergencyOutlastsDeadLeader(t *testing.T) {
	runSim(t, hourScaleTuning(), func(t *testing.T, sim *simCluster) {
		const domains = 6
		leader := sim.settle()
		shortenCaches(t, leader)
		for i := range domains {
			addDomain(t, leader, fmt.Sprintf("c%d.customer.test.", i))
		}
		time.Sleep(time.Minute)
		startRotation(t, leader, state.RotationSpec{Scope: state.RotationScope{All: true}, Leak: state.LeakAll})
		sim.kill(leader.config.ID)
		leader = sim.waitLeader(sim.memberIDsExcept(leader.config.ID)...)
		time.Sleep(7*time.Minute + 20*time.Second)
		if got := countKeys(leader.State(), keys.Retired); got != 0 {
			t.Errorf("%d keys were replaced while the leaked standbys were still published, want none", got)
		}
		time.Sleep(10 * time.Minute)
		if got := countKeys(leader.State(), keys.Retired); got != domains {
			t.Errorf("%d keys are retired after grace, timeout and caches, want %d", got, domains)
		}
		time.Sleep(10 * time.Minute)
		if got := countKeys(leader.State(), keys.Retired); got != 0 {
			t.Errorf("%d leaked keys are left after another grace period, want none", got)
		}
	})
}

func TestDeadNodeHoldsPlannedRotation(t *testing.T) {
	for _, outcome := range []string{"back", "removed"} {
		runSim(t, hourScaleTuning(), func(t *testing.T, sim *simCluster) {
			leader := sim.settle()
			shortenCaches(t, leader)
			down := sim.memberIDsExcept(leader.config.ID)[0]
			sim.kill(down)
			id := addDomain(t, leader, "send.customer.test.")
			time.Sleep(time.Minute)
			mustCommit(t, leader, state.RequestRotation{Domain: id})
			time.Sleep(8 * time.Minute)
			hasRotated := func() bool { return firstSlot(t, leader, id).Stage == keys.Retired }
			if issue := issuesOfKind(leader, "rotation_stalled"); hasRotated() || !strings.Contains(issue, down) {
				t.Errorf("rotated = %t with the issue %q, want false and the name %s", hasRotated(), issue, down)
			}
			if outcome == "back" {
				sim.start(down)
			} else {
				sim.removeNode(leader, down)
			}
			sim.waitUntil("the rotation", 5*time.Minute, hasRotated)
			if issue := issuesOfKind(leader, "rotation_stalled"); issue != "" {
				t.Errorf("issue after the node is %s = %q, want none", outcome, issue)
			}
		})
	}
}

// setStaleListener sets whether a node's DNS listener keeps answering from its current state.
func (c *simCluster) setStaleListener(id string, stale bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.staleListeners, id)
	if stale {
		c.staleListeners[id] = c.nodes[id].State()
	}
}

// The node applies all entries, but another process answers on its DNS port.
func TestStaleDNSListenerHoldsWatermark(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.enableLeaderJobs()
		c.startAll()
		leader := c.settle()
		seedPlatform(t, leader)
		c.settle()
		stale := c.follower().config.ID
		c.setStaleListener(stale, true)
		c.addCNAMEDomain(leader, "customer.test")
		c.settle()
		if wait := c.leaderJobsOf(leader).PropagationWait(); wait <= time.Second {
			t.Errorf("PropagationWait() = %s, want more than a second", wait)
		}
		if !leader.State().Watermarks().ServersBehind() {
			t.Error("the watermark has passed a key that one listener does not serve")
		}
		c.setStaleListener(stale, false)
		c.settle()
		wantStandbys(t, leader)
	})
}

// Marking a node down releases everything that waits for it. The node reports the mark as an issue
// when it returns, and changes wait for it again once the mark is removed.
func TestMarkedDownNodeBlocksNothing(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.enableLeaderJobs()
		c.startAll()
		c.settle()
		seedPlatform(t, c.leader())
		down := c.follower().config.ID
		c.kill(down)
		leader := c.settle()
		addDomain(t, leader, "send.customer.test.")
		errc := make(chan error, 1)
		index := addTenant(t, leader, "acme-2")
		go func() { errc <- leader.ServingNodes.WaitPropagated(timeoutContext(t, testTimeout), index) }()
		markDown := func(isDown bool) { mustCommit(t, leader, nodes.MarkDown{Node: down, Down: isDown}) }
		markDown(true)
		must(t, <-errc)
		c.settle()
		wantStandbys(t, leader)

		c.start(down)
		leader = c.settle()
		markDown(false)
		c.kill(down)
		index = addTenant(t, leader, "acme-3")
		err := leader.ServingNodes.WaitPropagated(timeoutContext(t, 300*time.Millisecond), index)
		if err == nil || !strings.Contains(err.Error(), down) {
			t.Errorf("WaitPropagated after the mark was removed = %v, want an error that names the node", err)
		}
		markDown(true)
		c.removeNode(leader, down)
		if marked := c.settle().State().Nodes().DownNodes(); len(marked) > 0 {
			t.Fatalf("DownNodes() = %v after the removal, want none", marked)
		}
	})
}

func TestPendingDomainsExpire(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		c.editConfig = func(config *Config) { config.TrustWallClock = true }
		c.enableLeaderJobs()
		c.startAll()
		n := c.settle()
		seedPlatform(t, n)
		_, _, err := n.Propose(timeoutContext(t, testTimeout), Actor{ID: "test"},
			state.SetSettings{Settings: state.Settings{ClusterID: "test"}})
		must(t, err)
		id := addDomain(t, n, "send.customer.test.")
		if d, _ := n.State().Domain(id); d.State != state.DomainPending {
			t.Fatalf("domain state = %v, want pending", d.State)
		}
		c.setAllClocks(15 * day)
		c.settle()
		if _, exists := n.State().Domain(id); exists {
			t.Fatal("the domain exists after 15 days, want it deleted")
		}
		wantZoneIndexConsistent(t, n)
	})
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
