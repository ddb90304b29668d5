package cluster

import (
	"log/slog"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"authd/cluster/state"
	"authd/keys"
	"authd/zone"
)

// listenDNS starts a DNS server for n on a loopback port.
func (c *testCluster) listenDNS(n *Node) *zone.Server {
	c.t.Helper()
	s, err := zone.Listen(zone.ServerConfig{
		Listen: []netip.AddrPort{netip.MustParseAddrPort("127.0.0.1:0")}, Workers: 1,
		Index: n.ZoneIndex(), Logger: slog.New(slog.DiscardHandler),
	})
	must(c.t, err)
	c.t.Cleanup(func() { s.Close(timeoutContext(c.t, 5*time.Second)) })
	return s
}

// queryTXT sends a TXT query for name to s over UDP and returns the raw response.
func queryTXT(t testing.TB, s *zone.Server, name zone.Name) []byte {
	t.Helper()
	conn, err := net.Dial("udp", s.Addresses()[0].String())
	must(t, err)
	defer conn.Close()
	must(t, conn.SetDeadline(time.Now().Add(10*time.Second)))
	query := append([]byte{0, 1, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0}, name...)
	_, err = conn.Write(append(query, 0, 16, 0, 1))
	must(t, err)
	reply := make([]byte, zone.MaxUDPSize)
	n, err := conn.Read(reply)
	must(t, err)
	return reply[:n]
}

// clusterWithRetiredKey returns a cluster of three with one domain, whose first key was retired at
// the clock's current time.
func clusterWithRetiredKey(t *testing.T, tuning nodeTuning) (c *testCluster, clock *testClock, id state.ID, old keys.Key) {
	c = newTestCluster(t, 3)
	c.tuning = tuning
	clock = c.useSharedClock()
	c.useShortRejectionBackoff()
	c.startAll()
	leader := c.waitForLeader()
	seedPlatform(t, leader)
	id = addDomain(t, leader, "send.customer.test.")
	c.waitForKeyRing("a confirmed standby", leader, id, func(r keys.Ring) bool {
		k, ok := r.StandbyKey(keys.RSA2048)
		return ok && k.ServedByAllAt > 0
	})
	clock.advance(100 * day)
	r := c.waitForKeyRing("the activation", leader, id, func(r keys.Ring) bool {
		a, ok := r.ActiveKey(keys.RSA2048)
		return ok && a.ID != 1
	})
	old, _ = r.KeyByID(1)
	if old.Stage != keys.Retired {
		t.Fatalf("first key = %+v, want it retired", old)
	}
	return c, clock, id, old
}

func keyRecordName(t testing.TB, n *Node, id state.ID, k keys.Key) zone.Name {
	t.Helper()
	d, _ := n.State().Domain(id)
	name, err := d.KeyRecordName(k)
	must(t, err)
	return name
}

func keyInStage(id uint32, want keys.Stage) func(keys.Ring) bool {
	return func(r keys.Ring) bool { k, ok := r.KeyByID(id); return ok && k.Stage == want }
}

func TestUnreachableNodeBlocksOnlyKeyRevocation(t *testing.T) {
	c, clock, id, old := clusterWithRetiredKey(t, steadyTuning())
	leader := c.waitForLeader()
	down := c.follower().config.ID
	clock.advance(day)
	c.waitAllApplied(addTenant(t, leader, "later"))
	c.kill(down)
	leader = c.waitForLeader()
	clock.advance(29 * day) // beyond the maximum retirement period
	eventually(t, "an issue that names the unreachable node", func() bool {
		return strings.Contains(issueMessages(leader), down+" is unreachable; ")
	})
	addTenant(t, leader, "meanwhile")
	if k, _ := keyRing(t, leader, id).KeyByID(old.ID); k.Stage != keys.Retired {
		t.Fatalf("key %s without a report from %s = %+v, want it still retired", k.Selector, down, k)
	}
	c.start(down)
	c.waitForLeader()
	// The node's key usage before the crash is unknown, but the maximum retirement period has
	// passed.
	c.waitForKeyRing("the revocation", leader, id, keyInStage(old.ID, keys.Revoked))
	if text := issueMessages(leader); strings.Contains(text, "cannot be revoked until") {
		t.Errorf("issues after the revocation = %q, want no waiting keys", text)
	}
}

// useShortRejectionBackoff makes the leader retry rejected or blocked steps quickly.
func (c *testCluster) useShortRejectionBackoff() {
	c.editLeaderConfig = func(l *LeaderConfig) { l.RejectionBackoff = 100 * time.Millisecond }
}

func TestRotationPausesWithoutQuorum(t *testing.T) {
	c, clock, domainID, old := clusterWithRetiredKey(t, fastTuning())
	leader := c.waitForLeader()
	c.waitForKeyRing("the next standby", leader, domainID, func(r keys.Ring) bool {
		k, ok := r.StandbyKey(keys.RSA2048)
		return ok && k.ServedByAllAt > 0
	})
	clock.advance(time.Hour)
	c.waitAllApplied(addTenant(t, leader, "later"))
	survivor := c.follower()
	for id, n := range c.nodes {
		if n != survivor {
			c.kill(id)
		}
	}
	before := keyRing(t, survivor, domainID)
	dns := c.listenDNS(survivor)
	clock.advance(120 * day) // an activation, a revocation and a publication are due
	eventually(t, "the loss of the leader", func() bool { return survivor.Leader() == "" })
	survivor.fsm.notifyChanged()       // would make a leader look for due steps
	time.Sleep(500 * time.Millisecond) // long enough to find some
	d, _ := survivor.State().Domain(domainID)
	if after := d.Ring(); string(after.AppendEncoded(nil)) != string(before.AppendEncoded(nil)) {
		t.Errorf("the keys changed without a quorum:\n%+v\n%+v", before.Keys, after.Keys)
	}
	for _, k := range before.Keys {
		if reply := queryTXT(t, dns, keyRecordName(t, survivor, domainID, k)); reply[3]&0x0f != 0 || reply[7] != 1 || !strings.Contains(string(reply), k.Payload[:40]) {
			t.Errorf("response for %s key %s = %x, want its TXT record", k.Stage, k.Selector, reply)
		}
	}
	active, _ := before.ActiveKey(keys.RSA2048)
	if _, err := survivor.Keyring.OpenKey(d, active); err != nil {
		t.Errorf("OpenKey without a quorum = %v, want nil", err)
	}
	survivor.KeyUsage.RecordDelivery(domainID, active.ID, signerWithToken("signer"))

	for _, m := range c.members {
		if c.nodes[m.ID] == nil {
			c.start(m.ID)
		}
	}
	leader = c.waitForLeader()
	eventually(t, "the rotation to resume", func() bool {
		r := keyRing(t, leader, domainID)
		current, _ := r.ActiveKey(keys.RSA2048)
		k, ok := r.KeyByID(old.ID)
		return current.ID != active.ID && (!ok || k.Stage == keys.Revoked)
	})
}
