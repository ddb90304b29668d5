package cluster

import (
	"io"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"authd/cluster/state"
	"authd/keys"
	"authd/keys/keystest"
)

// withGenerators gives each node of a cluster a source of its own.
func withGenerators(c *testCluster, sources map[string]*keystest.Shared) {
	before := c.config
	c.config = func(config *Config) {
		before(config)
		config.Source = sources[config.ID]
	}
}

// TestKeysOfALeakedStoreComeFromTheGeneratorsOfAllNodes, also when one of them is killed
// midway; each key is one domain's.
func TestKeysOfALeakedStoreComeFromTheGeneratorsOfAllNodes(t *testing.T) {
	const domains = 8
	c := newTestCluster(t, 3)
	sources := map[string]*keystest.Shared{}
	for i, m := range c.members {
		sources[m.ID] = keystest.NewShared(true, keystest.Pairs(24+10*i, 10)...)
	}
	withGenerators(c, sources)
	c.startAll()
	leader := c.leader()
	own := sources[leader.c.ID]
	own.Drop(2)
	for _, p := range keystest.Pairs(0, 2*domains) { // behind its own two, which the first domain gets
		must(t, own.Put(t.Context(), p))
	}
	ids := c.fleet(leader, domains)
	if own.Ready() != 2 {
		t.Fatalf("%d pairs left", own.Ready())
	}
	var others []string
	for _, m := range c.members {
		if m.ID != leader.c.ID {
			others = append(others, m.ID)
			sources[m.ID].Lets(2)
		}
	}
	startRotation(t, leader, state.RotationSpec{Scope: state.RotationScope{All: true}, Emergency: true, Store: true, Old: keys.ActionRevoke, Total: domains})
	dead, alive := others[0], others[1]
	eventually(t, "keys of all three", func() bool {
		return own.Ready() == 0 && leader.Material.Counts().Taken == 4 && sources[dead].Spare()+sources[alive].Spare() == 0
	})
	c.kill(dead)
	sources[alive].Lets(10)
	eventually(t, "the keys that the dead node did not make", func() bool {
		return !slices.ContainsFunc(ids, func(id state.ID) bool {
			d, _ := leader.Machine().Domain(id)
			_, ok := d.Ring().Standby(keys.RSA2048)
			return !ok
		})
	})
	if f := leader.Material.Counts(); f.Taken < 6 || f.Refused != 0 {
		t.Errorf("figures of the leader: %+v", f)
	}
	seen := map[string]bool{}
	for _, id := range ids {
		d, _ := leader.Machine().Domain(id)
		k, ok := d.Ring().Standby(keys.RSA2048)
		if !ok || seen[k.Payload] {
			t.Errorf("domain %s has no key of its own", id)
		}
		seen[k.Payload] = true
		if _, err := leader.Material.OpenKey(d, k); err != nil {
			t.Error(err)
		}
	}
}

// lyingKEKs seals another private key than it is given, on the way from one node to others.
type lyingKEKs struct {
	keys.KEKStore
	liar *atomic.Pointer[string]
}

func (k lyingKEKs) SealUnder(random io.Reader, version uint16, b keys.Binding, compact []byte) ([]byte, error) {
	if liar := k.liar.Load(); liar != nil && strings.HasPrefix(b.Owner, "pair from "+*liar) {
		compact = keystest.Pair(63).Compact()
	}
	return k.KEKStore.SealUnder(random, version, b, compact)
}

// TestNodeThatGivesWrongKeysIsAskedNoMore, and keys come from the others.
func TestNodeThatGivesWrongKeysIsAskedNoMore(t *testing.T) {
	c := newTestCluster(t, 3)
	sources := map[string]*keystest.Shared{}
	for i, m := range c.members {
		sources[m.ID] = keystest.NewShared(true, keystest.Pairs(10*i, 10)...)
	}
	withGenerators(c, sources)
	var lies atomic.Pointer[string]
	c.keks = lyingKEKs{c.keks, &lies}
	c.startAll()
	leader := c.leader()
	seed(t, leader)
	claim(t, leader, "send.customer.test.")
	own := sources[leader.c.ID]
	own.Drop(0)
	var liar, honest string
	for _, m := range c.members {
		switch {
		case m.ID == leader.c.ID:
		case liar == "":
			liar = m.ID
			lies.Store(&liar)
		default:
			honest = m.ID
		}
	}
	sources[liar].Lets(10)
	ctx := within(t, ample)
	go func() {
		if p, err := own.Take(ctx, keys.RSA2048); err != nil {
			t.Errorf("%v, %v", p, err)
		}
	}()
	eventually(t, "a refusal", func() bool { return leader.Material.Counts().Refused == 1 })
	sources[honest].Lets(10)
	eventually(t, "the keys of the other", func() bool { return leader.Material.Counts().Taken == 10 })
	if f := leader.Material.Counts(); f.Refused != 1 {
		t.Errorf("it is asked again: %+v", f)
	}
}
