package cluster

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"authd/cluster/fairqueue"
	"authd/cluster/keyusage"
	"authd/cluster/state"
	"authd/cluster/state/platform"
	"authd/keys"
	"authd/keys/keystest"
	"authd/zone"
)

// A slowKeySource supplies each key pair after a delay.
type slowKeySource struct {
	keys.PairSource
	delay func() time.Duration
}

func (s *slowKeySource) TakePair(ctx context.Context, a keys.Algorithm) (*keys.Pair, error) {
	select {
	case <-time.After(s.delay()):
		return s.PairSource.TakePair(ctx, a)
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// addManyDomains adds delegated domains with Ed25519 keys, which are cheap to generate.
func addManyDomains(t testing.TB, n *Node, count int) {
	t.Helper()
	var batch []state.Command
	for i := range count {
		id, err := n.Keyring.NewID()
		must(t, err)
		active, standby, err := n.Keyring.GenerateInitialKeys(n.ctx, fairqueue.Flow{Bucket: "test"}, id, keys.UniqueSelectors, []keys.Algorithm{keys.Ed25519})
		must(t, err)
		batch = append(batch, state.AddDomain{
			ID: id, Name: parseName(t, fmt.Sprintf("send.customer-%d.test.", i)), Mode: zone.ModeDelegated, Tenant: "acme", Pool: "default",
			RegisteredDomain: parseName(t, fmt.Sprintf("customer-%d.test.", i)), ActiveKeys: active, StandbyKeys: standby,
		})
	}
	for chunk := range slices.Chunk(batch, 100) {
		mustCommit(t, n, chunk...)
	}
}

// bootstrapWithDomains starts the cluster, adds domains, and waits until their standby keys are
// confirmed.
func (sim *simCluster) bootstrapWithDomains(domains int) (leader *Node) {
	sim.t.Helper()
	sim.skipInvariants = true
	sim.startAll()
	leader = sim.waitLeader()
	seedPlatform(sim.t, leader)
	pool, _ := leader.State().PlatformConfig().Pool("default")
	spec := pool.PoolSpec
	spec.RotationPolicy.Algorithms = []keys.Algorithm{keys.Ed25519}
	sim.mustPropose(leader, platform.PutPool{ID: "default", Spec: spec})
	addManyDomains(sim.t, leader, domains)
	sim.waitUntil("confirmed standbys", 2*time.Hour, func() bool { return countKeys(leader, keys.Standby) == domains })
	return leader
}

// countKeys returns the number of keys in stage. Standby keys count only if they are confirmed.
func countKeys(n *Node, stage keys.Stage) (count int) {
	for d := range n.State().Domains(state.ID{}) {
		for _, k := range d.Ring().Keys {
			if k.Stage == stage && (stage != keys.Standby || k.ServedByAllAt != 0) {
				count++
			}
		}
	}
	return count
}

// After a leak of the key store, each domain switches to its new key as soon as caches allow,
// without waiting until all domains have one.
func TestBulkRotationSwitchesDuringKeyGeneration(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	const domains, keyDelay = 700, 600 * time.Millisecond // 420 s in total, which is longer than the wait for caches
	synctest.Test(t, func(t *testing.T) {
		sim := newSimCluster(t, 3, hourScaleTuning())
		delay := time.Duration(0)
		sim.keySource = &slowKeySource{keystest.NewSource(), func() time.Duration { return delay }}
		leader := sim.bootstrapWithDomains(domains)

		delay = keyDelay
		spec := state.RotationSpec{Scope: state.RotationScope{All: true}, Emergency: true, KeyStoreCompromised: true, OldKeyAction: keys.ActionRevoke, Total: domains}
		id := startRotation(t, leader, spec)
		start := time.Now()
		var first time.Duration
		sim.waitUntil("the rotation to finish", time.Hour, func() bool {
			r := rotationByID(leader, id)
			if first == 0 && r.Switched > 0 {
				first = time.Since(start)
			}
			return r.State == state.RotationDone
		})
		r := rotationByID(leader, id)
		if limit := time.Duration(keys.UniqueSelectorPublishInterval)*time.Second + 20*time.Second; first > limit {
			t.Errorf("the first domain switched after %s, want at most %s", first, limit)
		}
		if r.Switched != domains {
			t.Errorf("rotation = %+v, want %d switched", r, domains)
		}
		sim.shutdown()
	})
}

// Ten minutes after an emergency switch, the old keys are revoked regardless of their usage, so a
// dead node must not delay that.
func TestDeadNodeDoesNotDelayEmergencyRevocation(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	const domains = 2*keyusage.MaxKeysPerRequest + 1
	const usageQueryTimeout = 5 * time.Second // spent waiting for the dead node's key usage
	synctest.Test(t, func(t *testing.T) {
		sim := newSimCluster(t, 3, hourScaleTuning())
		leader := sim.bootstrapWithDomains(domains)
		sim.isolate(sim.memberIDsExcept(leader.config.ID)[0])
		id := startRotation(t, leader, state.RotationSpec{Scope: state.RotationScope{All: true}, Emergency: true, OldKeyAction: keys.ActionRevokeAfterSignersSwitch, Total: domains})
		sim.waitUntil("the switch", time.Minute, func() bool { return rotationByID(leader, id).State == state.RotationDone })
		switched := time.Now()
		sim.waitUntil("all old keys to be revoked", time.Hour, func() bool { return countKeys(leader, keys.Revoked) == domains })
		if took := time.Since(switched); took > keys.DefaultPolicy().EmergencyTimeout+usageQueryTimeout+2*time.Second {
			t.Errorf("the last old key was revoked %s after the switch, want about the emergency timeout", took)
		}
		sim.shutdown()
	})
}
