package cluster

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/cluster/state"
	"authd/keys"
)

// TestSignersOfAFleetAreFoundWhereverTheyFetched: who fetched an old key from one
// node and the new one from another has the new one.
func TestSignersOfAFleetAreFoundWhereverTheyFetched(t *testing.T) {
	if testing.Short() {
		t.Skip("it has a fleet: make test-all runs it")
	}
	c := newTestCluster(t, 3)
	clock := c.withClock()
	c.startAll()
	leader := c.leader()
	ids := c.fleet(leader, 6)
	c.waitAll(leader.State().Index())
	one, two, three := c.nodes["node-1"], c.nodes["node-2"], c.nodes["node-3"]
	for i, id := range ids {
		one.KeyUsage.RecordDelivery(id, 1, mtaOf("moves-on"))
		three.KeyUsage.RecordDelivery(id, 1, mtaOf(fmt.Sprintf("stays-%d", i%2)))
	}
	two.KeyUsage.RecordDelivery(ids[5], 1, mtaOf("not-in-it"))
	clock.add(time.Minute)
	scope := slices.Clone(ids[:5])
	slices.SortFunc(scope, func(a, b state.ID) int { return strings.Compare(string(a[:]), string(b[:])) })
	id := startRotation(t, leader, state.RotationSpec{Scope: state.RotationScope{Domains: scope}, Emergency: true, OldKeyAction: keys.ActionRevoke, Total: 5})
	eventually(t, "the switch", func() bool { return rotationOf(leader, id).State == state.RotationDone })
	c.waitAll(leader.State().Index())

	on := func(n *Node, want string) {
		t.Helper()
		eventually(t, fmt.Sprintf("%s to say that %q are on old keys", n.c.ID, want), func() bool { // it asks now and then
			found, ok := n.KeyUsage.RotationSigners(within(t, ample), id)
			return ok && tokensOf(found.OnOldKeys) == want && len(found.UnreportedNodes) == 0
		})
	}
	on(two, "moves-on stays-0 stays-1")
	for _, id := range ids {
		two.KeyUsage.RecordDelivery(id, 2, mtaOf("moves-on"))
	}
	one.KeyUsage.RecordDelivery(ids[0], 2, mtaOf("stays-0")) // one of three
	on(two, "stays-0 stays-1")
	one.KeyUsage.RecordDelivery(ids[2], 2, mtaOf("stays-0"))
	two.KeyUsage.RecordDelivery(ids[4], 2, mtaOf("stays-0"))
	on(three, "stays-1")
	clock.add(24 * time.Hour) // signer_hold is over
	on(one, "")

	c.kill("node-3")
	eventually(t, "the word that node-3 did not answer", func() bool {
		found, _ := one.KeyUsage.RotationSigners(within(t, ample), id)
		return strings.Join(found.UnreportedNodes, " ") == "node-3"
	})
	if _, known := one.KeyUsage.RotationSigners(within(t, time.Second), state.ID{9}); known {
		t.Error("an unknown rotation has signers")
	}
}
