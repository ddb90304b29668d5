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

// pacedSource gives Ed25519 pairs, each after some time.
type pacedSource struct {
	keys.PairSource
	pace func() time.Duration
}

func (s *pacedSource) TakePair(ctx context.Context, a keys.Algorithm) (*keys.Pair, error) {
	select {
	case <-time.After(s.pace()):
		return s.PairSource.TakePair(ctx, a)
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// claimMany adds delegated domains that sign with Ed25519, whose keys cost nothing.
func claimMany(t testing.TB, n *Node, count int) { t.Helper(); claimManyFor(t, n, "acme", count) }

func claimManyFor(t testing.TB, n *Node, tenant string, count int) {
	t.Helper()
	label := "customer"
	if tenant != "acme" {
		label = tenant
	}
	var batch []state.Command
	for i := range count {
		id, err := n.Keyring.NewID()
		must(t, err)
		active, standby, err := n.Keyring.GenerateInitialKeys(n.ctx, fairqueue.Flow{Bucket: "test"}, id, keys.UniqueSelectors, []keys.Algorithm{keys.Ed25519})
		must(t, err)
		batch = append(batch, state.AddDomain{
			ID: id, Name: parseName(t, fmt.Sprintf("send.%s-%d.test.", label, i)), Mode: zone.ModeDelegated, Tenant: tenant, Pool: "default",
			RegisteredDomain: parseName(t, fmt.Sprintf("%s-%d.test.", label, i)), Active: active, Standby: standby,
		})
	}
	for share := range slices.Chunk(batch, 100) {
		settle(t, n, share...)
	}
}

// found starts a cluster with so many domains whose standbys are confirmed.
func (v *virtual) found(domains int) (leader *Node) {
	v.t.Helper()
	v.many = true
	v.startAll()
	leader = v.waitLeader()
	seed(v.t, leader)
	pool, _ := leader.State().PlatformConfig().Pool("default")
	says := pool.PoolSpec
	says.Policy.Algorithms = []keys.Algorithm{keys.Ed25519}
	v.say(leader, platform.PutPool{ID: "default", Spec: says})
	claimMany(v.t, leader, domains)
	v.wait("confirmed standbys", 2*time.Hour, func() bool { return countKeys(leader, keys.Standby) == domains })
	return leader
}

// countKeys is how many keys are at a stage; of standbys, how many are confirmed.
func countKeys(n *Node, stage keys.Stage) (count int) {
	for d := range n.State().Domains(state.ID{}) {
		for _, k := range d.Ring().Keys {
			if k.Stage == stage && (stage != keys.Standby || k.ConfirmedAt != 0) {
				count++
			}
		}
	}
	return count
}

// TestDomainsSwitchWhileKeysOfOthersAreMade: of a leaked store each domain signs
// with its new key as soon as caches allow, not when the last has its key.
func TestDomainsSwitchWhileKeysOfOthersAreMade(t *testing.T) {
	if testing.Short() {
		t.Skip("it has a fleet: make test-all runs it")
	}
	const domains, pace = 700, 600 * time.Millisecond // with 420 s longer than caches hold what was there
	synctest.Test(t, func(t *testing.T) {
		v := newVirtual(t, 3, hourly())
		quick := time.Duration(0)
		v.source = &pacedSource{keystest.NewSource(), func() time.Duration { return quick }}
		leader := v.found(domains)

		quick = pace
		spec := state.RotationSpec{Scope: state.RotationScope{All: true}, Emergency: true, StoreCompromised: true, OldKeyAction: keys.ActionRevoke, Total: domains}
		id := startRotation(t, leader, spec)
		began := time.Now()
		var first time.Duration
		v.wait("the end", time.Hour, func() bool {
			r := rotationOf(leader, id)
			if first == 0 && r.Switched > 0 {
				first = time.Since(began)
			}
			return r.State == state.RotationDone
		})
		r := rotationOf(leader, id)
		if most := time.Duration(keys.UniquePublishInterval)*time.Second + 20*time.Second; first > most {
			t.Errorf("the first domain switched after %s, want %s", first, most)
		}
		if r.Switched != domains {
			t.Errorf("%+v", r)
		}
		v.end()
	})
}

// TestDeadNodeDelaysNoDeadline: ten minutes after the switch the old keys of an
// emergency are revoked whatever anybody saw of them, so nobody is waited for.
func TestDeadNodeDelaysNoDeadline(t *testing.T) {
	if testing.Short() {
		t.Skip("it has a fleet: make test-all runs it")
	}
	const domains = 2*keyusage.MaxKeysPerRequest + 1
	const asking = 5 * time.Second // for what a dead node knows of keys
	synctest.Test(t, func(t *testing.T) {
		v := newVirtual(t, 3, hourly())
		leader := v.found(domains)
		v.isolate(v.others(leader.c.ID)[0])
		id := startRotation(t, leader, state.RotationSpec{Scope: state.RotationScope{All: true}, Emergency: true, OldKeyAction: keys.ActionRevokeWhenSwitched, Total: domains})
		v.wait("the switch", time.Minute, func() bool { return rotationOf(leader, id).State == state.RotationDone })
		switched := time.Now()
		v.wait("the end of the old keys", time.Hour, func() bool { return countKeys(leader, keys.Revoked) == domains })
		if took := time.Since(switched); took > keys.DefaultPolicy().EmergencyTimeout+asking+2*time.Second {
			t.Errorf("the last old key was revoked %s after the switch", took)
		}
		v.end()
	})
}
