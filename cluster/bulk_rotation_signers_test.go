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

// A signer that fetched the old key from one node and the new key from another counts as having the
// new key.
func TestRotationSignersMergedAcrossNodes(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	c := newTestCluster(t, 3)
	clock := c.useSharedClock()
	c.startAll()
	leader := c.waitForLeader()
	ids := c.addConfirmedDomains(leader, 6)
	c.waitAllApplied(leader.State().Index())
	node1 := c.nodes["node-1"]
	node2 := c.nodes["node-2"]
	node3 := c.nodes["node-3"]
	for i, id := range ids {
		node1.KeyUsage.RecordDelivery(id, 1, signerWithToken("moves-on"))
		node3.KeyUsage.RecordDelivery(id, 1, signerWithToken(fmt.Sprintf("stays-%d", i%2)))
	}
	node2.KeyUsage.RecordDelivery(ids[5], 1, signerWithToken("not-in-it"))
	clock.advance(time.Minute)
	scope := slices.Clone(ids[:5])
	slices.SortFunc(scope, func(a, b state.ID) int { return strings.Compare(string(a[:]), string(b[:])) })
	id := startRotation(t, leader, state.RotationSpec{Scope: state.RotationScope{Domains: scope}, Emergency: true, OldKeyAction: keys.ActionRevoke, Total: 5})
	eventually(t, "the switch", func() bool { return rotationByID(leader, id).State == state.RotationDone })
	c.waitAllApplied(leader.State().Index())

	wantOnOldKeys := func(n *Node, want string) {
		t.Helper()
		eventually(t, fmt.Sprintf("%s to report %q on old keys", n.config.ID, want), func() bool {
			// The node polls its peers only occasionally.
			found, ok := n.KeyUsage.RotationSigners(timeoutContext(t, testTimeout), id)
			return ok && signerTokens(found.OnOldKeys) == want && len(found.UnreportedNodes) == 0
		})
	}
	wantOnOldKeys(node2, "moves-on stays-0 stays-1")
	for _, id := range ids {
		node2.KeyUsage.RecordDelivery(id, 2, signerWithToken("moves-on"))
	}
	node1.KeyUsage.RecordDelivery(ids[0], 2, signerWithToken("stays-0")) // one of its three domains
	wantOnOldKeys(node2, "stays-0 stays-1")
	node1.KeyUsage.RecordDelivery(ids[2], 2, signerWithToken("stays-0"))
	node2.KeyUsage.RecordDelivery(ids[4], 2, signerWithToken("stays-0"))
	wantOnOldKeys(node3, "stays-1")
	clock.advance(24 * time.Hour) // signer_cache_ttl has expired
	wantOnOldKeys(node1, "")

	c.kill("node-3")
	eventually(t, "node-3 to be listed as unreported", func() bool {
		found, _ := node1.KeyUsage.RotationSigners(timeoutContext(t, testTimeout), id)
		return strings.Join(found.UnreportedNodes, " ") == "node-3"
	})
	if _, known := node1.KeyUsage.RotationSigners(timeoutContext(t, time.Second), state.ID{9}); known {
		t.Error("RotationSigners(unknown ID) returned true, want false")
	}
}
