package cluster

import (
	"context"
	"errors"
	"strings"
	"sync"
	"testing"
	"time"

	"authd/cluster/fairqueue"
	"authd/cluster/state"
	"authd/cluster/state/platform"
	"authd/keys"
	"authd/zone"
)

// A testClock is a fake clock that advances only when advance is called.
type testClock struct {
	mu      sync.Mutex
	current time.Time
}

func (c *testClock) now() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.current
}

func (c *testClock) advance(d time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.current = c.current.Add(d)
}

const day = 24 * time.Hour

func newTestClock() *testClock {
	return &testClock{current: time.Date(2026, 11, 20, 12, 0, 0, 0, time.UTC)}
}

// useSharedClock makes all nodes use one fake clock, and returns it.
func (c *testCluster) useSharedClock() *testClock {
	clock := newTestClock()
	c.editConfig = func(config *Config) { config.Now, config.TrustWallClock = clock.now, true }
	return clock
}

func keyRing(t testing.TB, n *Node, id state.ID) keys.Ring {
	t.Helper()
	d, ok := n.State().Domain(id)
	if !ok {
		t.Fatalf("%s has no domain %s", n.config.ID, id)
	}
	return d.Ring()
}

func (c *testCluster) waitForKeyRing(desc string, n *Node, id state.ID, ok func(keys.Ring) bool) keys.Ring {
	c.t.Helper()
	var r keys.Ring
	eventually(c.t, desc, func() bool { r = keyRing(c.t, n, id); return ok(r) })
	return r
}

func TestScheduledRotationCompletes(t *testing.T) {
	c := newTestCluster(t, 3)
	clock := c.useSharedClock()
	c.startAll()
	leader := c.waitForLeader()
	seedPlatform(t, leader)
	id := addDomain(t, leader, "send.customer.test.")
	first := c.waitForKeyRing("a confirmed standby", leader, id, func(r keys.Ring) bool {
		k, ok := r.StandbyKey(keys.RSA2048)
		return ok && k.ServedByAllAt > 0
	})
	standby, _ := first.StandbyKey(keys.RSA2048)

	clock.advance(100 * day)
	after := c.waitForKeyRing("the activation and the next standby", leader, id, func(r keys.Ring) bool {
		a, ok := r.ActiveKey(keys.RSA2048)
		s, ok2 := r.StandbyKey(keys.RSA2048)
		return ok && ok2 && a.ID == standby.ID && s.ServedByAllAt > 0
	})
	next, _ := after.StandbyKey(keys.RSA2048)
	if next.ID == standby.ID || after.ActivatableAt(next) < next.ServedByAllAt+keys.UniqueSelectorPublishInterval {
		t.Errorf("next standby = %+v, want a new key that waits for negative caches to expire", next)
	}
	c.waitAllApplied(leader.State().Index())
	for _, n := range c.nodes {
		d, _ := n.State().Domain(id)
		for _, k := range d.Ring().Keys {
			p, err := n.Keyring.OpenKey(d, k)
			if err != nil {
				t.Errorf("%s: OpenKey(%s) = %v, want nil", n.config.ID, k.Selector, err)
			} else if p.Payload() != k.Payload {
				t.Errorf("%s: private key of %s does not match its published record", n.config.ID, k.Selector)
			}
		}
		wantZoneIndexConsistent(t, n)
	}
}

func TestScheduledRotationWithFixedSlots(t *testing.T) {
	c := newTestCluster(t, 1)
	clock := c.useSharedClock()
	c.startAll()
	n := c.waitForLeader()
	seedPlatform(t, n)
	ctx := timeoutContext(t, testTimeout)
	id, err := n.Keyring.NewID()
	must(t, err)
	algorithms := []keys.Algorithm{keys.RSA2048, keys.Ed25519}
	policy := keys.DefaultPolicy()
	policy.Algorithms = algorithms
	putPool := platform.PutPool{ID: "both", Spec: platform.PoolSpec{SPFAll: "~all", SPF: []string{"ip4:192.0.2.0/24"}, RotationPolicy: policy}}
	active, standby, err := n.Keyring.GenerateInitialKeys(ctx, fairqueue.Flow{Bucket: "test"}, id, keys.FixedSlots, algorithms)
	must(t, err)
	results, _, err := n.Propose(ctx, Actor{ID: "test"}, putPool, state.AddDomain{
		ID: id, Name: parseName(t, "customer.test."), Mode: zone.ModeCNAME, Tenant: "acme", Pool: "both",
		RegisteredDomain: parseName(t, "customer.test."), ActiveKeys: active, StandbyKeys: standby,
	})
	must(t, err)
	for _, r := range results {
		if r.Rejection != nil {
			t.Fatalf("adding the pool and the domain was rejected: %v", r.Rejection)
		}
	}
	c.waitForKeyRing("confirmed standbys", n, id, func(r keys.Ring) bool {
		for _, a := range algorithms {
			if k, ok := r.StandbyKey(a); !ok || k.ServedByAllAt == 0 {
				return false
			}
		}
		return true
	})
	clock.advance(100 * day)
	c.waitForKeyRing("both algorithms rotated", n, id, func(r keys.Ring) bool {
		for _, a := range algorithms {
			k, ok := r.ActiveKey(a)
			s, ok2 := r.StandbyKey(a)
			if !ok || !ok2 || k.ActivatedAt < clock.now().Unix()-int64(day/time.Second) || s.ServedByAllAt == 0 {
				return false
			}
		}
		return true
	})
	d, _ := n.State().Domain(id)
	for _, k := range d.Ring().Keys {
		if _, err := n.Keyring.OpenKey(d, k); err != nil {
			t.Errorf("OpenKey(%s) = %v, want nil", k.Selector, err)
		}
	}
}

func TestUnreachableMemberBlocksOnlyStandbyConfirmation(t *testing.T) {
	c := newTestCluster(t, 3)
	clock := c.useSharedClock()
	c.startAll()
	leader := c.waitForLeader()
	seedPlatform(t, leader)
	id := addDomain(t, leader, "send.customer.test.")
	c.waitForKeyRing("a confirmed standby", leader, id, func(r keys.Ring) bool {
		k, ok := r.StandbyKey(keys.RSA2048)
		return ok && k.ServedByAllAt > 0
	})
	down := c.follower().config.ID
	c.kill(down)

	clock.advance(100 * day)
	blocked := c.waitForKeyRing("the activation and an unconfirmed standby", leader, id, func(r keys.Ring) bool {
		k, ok := r.StandbyKey(keys.RSA2048)
		return ok && k.ServedByAllAt == 0
	})
	next, _ := blocked.StandbyKey(keys.RSA2048)
	eventually(t, "an issue that names the node", func() bool { return strings.Contains(issueMessages(leader), "the oldest has waited for "+down) })
	if k, _ := keyRing(t, leader, id).StandbyKey(keys.RSA2048); k.ServedByAllAt != 0 {
		t.Fatalf("standby %s was confirmed without %s", k.Selector, down)
	}
	c.start(down)
	c.waitForKeyRing("the standby to be confirmed", leader, id, func(r keys.Ring) bool {
		k, ok := r.StandbyKey(keys.RSA2048)
		return ok && k.ID == next.ID && k.ServedByAllAt > 0
	})
}

func TestPendingDomainsExpire(t *testing.T) {
	c := newTestCluster(t, 1)
	clock := c.useSharedClock()
	c.startAll()
	n := c.waitForLeader()
	seedPlatform(t, n)
	_, _, err := n.Propose(timeoutContext(t, testTimeout), Actor{ID: "test"}, state.SetSettings{Settings: state.Settings{ClusterID: "test"}})
	must(t, err)
	id := addDomain(t, n, "send.customer.test.")
	if d, _ := n.State().Domain(id); d.State != state.DomainPending {
		t.Fatalf("domain state = %v, want pending", d.State)
	}
	clock.advance(15 * day)
	eventually(t, "the domain to be deleted", func() bool { _, exists := n.State().Domain(id); return !exists })
	wantZoneIndexConsistent(t, n)
}

// A duplicateKeySource supplies a new domain's first key and fails for its standby key, so that the
// leader must generate that one. It then returns the first key three more times before it supplies
// new ones.
type duplicateKeySource struct {
	keys.PairSource
	mu    sync.Mutex // guards the fields below
	first *keys.Pair
	calls int
}

func (s *duplicateKeySource) TakePair(ctx context.Context, a keys.Algorithm) (p *keys.Pair, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.calls++
	switch {
	case s.calls == 1:
		s.first, err = s.PairSource.TakePair(ctx, a)
		return s.first, err
	case s.calls == 2:
		return nil, errors.New("none is ready in time")
	case s.calls <= 5:
		return s.first, nil
	}
	return s.PairSource.TakePair(ctx, a)
}

func TestDuplicateStandbyKeyIsReplacedImmediately(t *testing.T) {
	c := newTestCluster(t, 1)
	c.keySource = &duplicateKeySource{PairSource: c.keySource}
	c.startAll()
	n := c.waitForLeader()
	seedPlatform(t, n)
	id := addDomain(t, n, "send.customer.test.")
	// The leader must not wait for the backoff of a rejected step.
	c.waitForKeyRing("a standby", n, id, func(r keys.Ring) bool {
		_, ok := r.StandbyKey(keys.RSA2048)
		return ok
	})
}
