package cluster

import (
	"fmt"
	"testing"
	"time"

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

// With a wrong clock, a planned bulk rotation waits but an emergency rotation proceeds.
func TestEmergencyBulkRotationIgnoresClockSkew(t *testing.T) {
	c := newTestCluster(t, 1)
	clock := c.useSharedClock()
	c.startAll()
	n := c.waitForLeader()
	c.addConfirmedDomains(n, 2)
	clock.advance(-time.Hour)
	n.fsm.notifyChanged()
	eventually(t, "the clock to be distrusted", func() bool { return !n.clock.isTrustedForScheduling(n.State().Time()) })
	spec := state.RotationSpec{Scope: state.RotationScope{All: true}, OldKeyAction: keys.ActionRetire, Total: 2}
	planned := startRotation(t, n, spec)
	spec.Emergency = true
	spec.OldKeyAction = keys.ActionRevoke
	emergency := startRotation(t, n, spec)
	eventually(t, "the emergency rotation to finish", func() bool { return rotationByID(n, emergency).State == state.RotationDone })
	if r := rotationByID(n, emergency); r.Switched != 2 {
		t.Errorf("emergency rotation = %+v, want 2 switched", r)
	}
	if r := rotationByID(n, planned); r.NumDomainsStarted != 0 {
		t.Errorf("planned rotation with a wrong clock = %+v, want none started", r)
	}
}
