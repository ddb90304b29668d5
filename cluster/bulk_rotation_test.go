package cluster

import (
	"fmt"
	"testing"

	"authd/cluster/state"
	"authd/keys"
)

// addConfirmedDomains seeds the platform, adds n domains and waits until their standby keys are
// confirmed.
func (c *testCluster) addConfirmedDomains(leader *Node, n int) []state.ID {
	c.t.Helper()
	seedPlatform(c.t, leader)
	var ids []state.ID
	for i := range n {
		ids = append(ids, addDomain(c.t, leader, fmt.Sprintf("c%d.customer.test.", i)))
	}
	for _, id := range ids {
		c.waitForKeyRing("a confirmed standby", leader, id, func(r keys.Ring) bool {
			k, ok := r.StandbyKey(keys.RSA2048)
			return ok && k.ServedByAllAt > 0
		})
	}
	return ids
}

func rotationByID(n *Node, id state.ID) state.BulkRotation {
	r, ok := n.State().Rotations().Get(id)
	if !ok {
		return state.BulkRotation{}
	}
	return *r
}

// startRotation starts a bulk rotation and returns its ID.
func startRotation(t testing.TB, n *Node, spec state.RotationSpec) state.ID {
	t.Helper()
	id, err := n.Keyring.NewID()
	must(t, err)
	mustCommit(t, n, state.StartRotation{ID: id, RotationSpec: spec})
	return id
}

// A bulk rotation continues under a new leader, and switches each domain exactly once.
func TestBulkRotationSurvivesLeaderCrash(t *testing.T) {
	c := newTestCluster(t, 3)
	c.startAll()
	leader := c.waitForLeader()
	ids := c.addConfirmedDomains(leader, 12)
	id := startRotation(t, leader, state.RotationSpec{
		Scope: state.RotationScope{All: true}, Emergency: true, OldKeyAction: keys.ActionRevoke,
		CanaryStagePercents: []uint8{25, 100}, Total: 12,
	})
	eventually(t, "the first stage", func() bool { return rotationByID(leader, id).State == state.RotationPaused })
	if r := rotationByID(leader, id); r.Switched != 3 || r.NumDomainsStarted != 3 {
		t.Fatalf("rotation after the first stage = %+v, want 3 started and switched", r)
	}
	c.waitAllApplied(leader.State().Index())
	c.kill(leader.config.ID)
	next := c.waitForLeader()
	mustCommit(t, next, state.ControlRotation{ID: id, Verb: state.RotationVerbResume})
	eventually(t, "the rotation to finish", func() bool { return rotationByID(next, id).State == state.RotationDone })
	if r := rotationByID(next, id); r.Switched != 12 || r.NumDomainsStarted != 12 {
		t.Fatalf("finished rotation = %+v, want 12 started and switched", r)
	}
	for _, id := range ids {
		r := keyRing(t, next, id)
		if k, _ := r.KeyByID(1); k.Stage != keys.Revoked {
			t.Errorf("domain %s: leaked key is %s, want revoked", id, k.Stage)
		}
	}
	// The dead node blocks confirmation of the new standby keys, but not their publication.
	c.start(leader.config.ID)
	eventually(t, "a new standby key for every domain", func() bool { return rotationByID(next, id).NumWithNewStandby == 12 })
	c.waitAllApplied(next.State().Index())
	for _, n := range c.nodes {
		wantZoneIndexConsistent(t, n)
	}
}
