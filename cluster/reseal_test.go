package cluster

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"authd/cluster/state"
	"authd/cluster/state/nodes"
	"authd/keys"
	"authd/keys/keystest"
	"authd/zone"
)

// Resealing under a new KEK continues after the leader that started it crashes, and every private
// key is unchanged afterwards.
func TestResealContinuesAcrossLeaders(t *testing.T) {
	c := newTestCluster(t, 3)
	path := filepath.Join(c.dir, "kek")
	must(t, keystest.WriteKEKFile(path))
	keks, err := keys.OpenKEKFile(path)
	must(t, err)
	c.keks = keks
	c.startAll()
	leader := c.waitForLeader()
	seedPlatform(t, leader)
	const domains = 12
	before := map[state.ID]string{}
	for n := range domains {
		id := c.addCNAMEDomain(leader, fmt.Sprintf("customer-%d.test", n))
		before[id] = c.activePrivateKey(leader, id)
	}
	derived := waitDerivedKey(t, c)
	version, err := keys.AddKEKVersion(path)
	must(t, err)
	if got, err := leader.Keyring.SealingKEKVersion(); got != 1 {
		t.Fatalf("before the rotation, KEKVersion() = %d, %v, want 1", got, err)
	}
	for _, s := range waitAllHealthy(t, leader) {
		if len(s.KEKVersions) != 2 || s.KEKVersions[1] != version {
			t.Errorf("%s: KEKVersions = %v, want 1 and %d", s.ID, s.KEKVersions, version)
		}
	}
	mustCommit(t, leader, state.SetKEK{Version: version})
	c.kill(leader.config.ID)
	leader = c.waitForLeader()
	eventually(t, "all keys to be resealed", func() bool {
		st := leader.State()
		return st.KEKVersion() == version && st.NumKeysToReseal() == 0 && len(st.SealedCountByKEK()) == 1
	})
	for id, pem := range before {
		if got := c.activePrivateKey(leader, id); got != pem {
			t.Errorf("domain %s: private key changed during resealing", id)
		}
	}
	if got := waitDerivedKey(t, c); got != derived {
		t.Error("derived key changed during resealing, which would invalidate setup links and sessions")
	}
	id := c.addCNAMEDomain(leader, "later.test")
	d, _ := leader.State().Domain(id)
	for s := range d.Slots() {
		k := s.Key
		if keys.SealingKEKVersion(k.SealedPrivateKey) != version {
			t.Errorf("new key is sealed under KEK version %d, want %d",
				keys.SealingKEKVersion(k.SealedPrivateKey), version)
		}
	}
}

// After resealing, the old KEK can be deleted from the file, and nodes can still join.
func TestCAResealedUnderNewKEK(t *testing.T) {
	c := newTestCluster(t, 1)
	path := filepath.Join(c.dir, "kek")
	must(t, keystest.WriteKEKFile(path))
	open := func() {
		keks, err := keys.OpenKEKFile(path)
		must(t, err)
		c.keks = keks
	}
	open()
	c.startAll()
	c.installCA()
	version, err := keys.AddKEKVersion(path)
	must(t, err)
	_, _, err = c.waitForLeader().Propose(timeoutContext(t, testTimeout),
		Actor{ID: "test"}, state.SetKEK{Version: version})
	must(t, err)
	eventually(t, "the CA key and the root secret to be resealed", func() bool {
		counts := c.waitForLeader().State().SealedCountByKEK()
		return len(counts) == 1 && counts[version] == 2
	})
	text, err := os.ReadFile(path)
	must(t, err)
	lines := strings.SplitAfter(strings.TrimSpace(string(text)), "\n")
	must(t, os.WriteFile(path, []byte(lines[len(lines)-1]), 0o600))
	c.kill("node-1")
	open()
	if versions := c.keks.Versions(); len(versions) != 1 || versions[0] != version {
		t.Fatalf("KEK versions = %v, want only the new one for the test to prove anything", versions)
	}
	c.start("node-1")
	c.waitForLeader()
	c.join(t, "node-2", false)
}

// addCNAMEDomain adds a domain in CNAME mode and returns its ID.
func (c *testCluster) addCNAMEDomain(n *Node, domain string) state.ID {
	c.t.Helper()
	name, err := zone.ParseName(domain)
	must(c.t, err)
	id, err := n.Keyring.NewID()
	must(c.t, err)
	add := state.AddDomain{
		ID:               id,
		Name:             name,
		RegisteredDomain: name,
		Mode:             zone.ModeCNAME,
		Tenant:           "acme",
		Pool:             "default",
	}
	add.Keys = newKeys(c.t, n, id)
	mustCommit(c.t, n, add)
	return id
}

// activePrivateKey returns a domain's active RSA key in PKCS #8 format.
func (c *testCluster) activePrivateKey(n *Node, id state.ID) string {
	c.t.Helper()
	d, ok := n.State().Domain(id)
	if !ok {
		c.t.Fatalf("no domain %s", id)
	}
	k := d.SigningKeys()[0].Key
	p, err := n.Keyring.OpenKey(d, k)
	must(c.t, err)
	return string(p.PKCS8())
}

// waitDerivedKey waits until all running nodes derive the same key from the root secret, and
// returns it.
func waitDerivedKey(t *testing.T, c *testCluster) (key [32]byte) {
	t.Helper()
	eventually(t, "all nodes to derive the same key", func() bool {
		seen := map[[32]byte]bool{}
		for _, n := range c.nodes {
			k, err := n.Keyring.DerivedKey("a test")
			if err != nil {
				return false
			}
			key, seen[k] = k, true
		}
		return len(seen) == 1
	})
	return key
}

func TestLeaderWithWrongKEKDoesNotReseal(t *testing.T) {
	parse := func(second string) keys.KEKStore {
		store, err := keys.ParseKEKs([]byte("2 " + strings.Repeat(second, 42) +
			"A=\n1 " + strings.Repeat("B", 42) + "A=\n"))
		must(t, err)
		return store
	}
	correctKEKs, wrongKEKs := parse("C"), parse("D")
	c := newTestCluster(t, 1)
	c.keks = correctKEKs
	c.startAll()
	seedPlatform(t, c.waitForLeader())
	waitDerivedKey(t, c)
	late, err := c.waitForLeader().Keyring.SealSecret("late", []byte("secret"))
	must(t, err)
	mustCommit(t, c.waitForLeader(), state.SetKEK{Version: 2})
	resealed := func() bool { return c.waitForLeader().State().NumKeysToReseal() == 0 }
	eventually(t, "the root secret to be resealed", resealed)

	c.stop("node-1")
	c.keks = wrongKEKs
	opens := new(atomic.Int64)
	c.editConfig = func(config *Config) { config.KEKs = openCountingKEKs{config.KEKs, opens} }
	c.start("node-1")
	mustCommit(t, c.waitForLeader(), nodes.PutSecret{Secret: late})
	before := opens.Load()
	eventually(t, "the leader to attempt a reseal", func() bool { return opens.Load() > before+2 || resealed() })

	c.stop("node-1")
	c.keks = correctKEKs
	c.start("node-1")
	mustCommit(t, c.waitForLeader(), state.SetKEK{Version: 2})
	eventually(t, "the late secret to be resealed", resealed)
	if _, err := c.waitForLeader().Keyring.OpenSecret(late.Name); err != nil {
		t.Errorf("OpenSecret() = %v, want nil", err)
	}
}

// openCountingKEKs is a KEK store that counts the calls of Open.
type openCountingKEKs struct {
	keys.KEKStore
	opens *atomic.Int64
}

func (k openCountingKEKs) Open(b keys.SealBinding, sealed []byte) ([]byte, error) {
	k.opens.Add(1)
	return k.KEKStore.Open(b, sealed)
}
