package cluster

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"authd/keys"
	"authd/keys/keystest"
	"authd/state"
	"authd/state/nodes"
	"authd/zone"
	"authd/zone/dnsdata"
)

// Resealing under a new KEK continues after the leader that started it crashes, and every private
// key is unchanged afterwards.
func TestResealContinuesAcrossLeaders(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		path := filepath.Join(c.dir, "kek")
		must(t, keystest.WriteKEKFile(path))
		keks, err := keys.OpenKEKFile(path)
		must(t, err)
		c.keks = keks
		c.enableLeaderJobs()
		c.startAll()
		leader := c.settle()
		seedPlatform(t, leader)
		const domains = 12
		before := map[state.ID]string{}
		for n := range domains {
			id := c.addCNAMEDomain(leader, fmt.Sprintf("customer-%d.test", n))
			before[id] = c.activePrivateKey(leader, id)
		}
		derived := c.derivedKey()
		version, err := keys.AddKEKVersion(path)
		must(t, err)
		if got, err := leader.Keyring.SealingKEKVersion(); got != 1 {
			t.Fatalf("before the rotation, KEKVersion() = %d, %v, want 1", got, err)
		}
		for _, s := range wantAllHealthy(t, leader) {
			if len(s.KEKVersions) != 2 || s.KEKVersions[1] != version {
				t.Errorf("%s: KEKVersions = %v, want 1 and %d", s.ID, s.KEKVersions, version)
			}
		}
		mustCommit(t, leader, state.SetKEK{Version: version})
		c.kill(leader.config.ID)
		leader = c.settle()
		wantResealed(t, leader, version)
		for id, pem := range before {
			if got := c.activePrivateKey(leader, id); got != pem {
				t.Errorf("domain %s: private key changed during resealing", id)
			}
		}
		if got := c.derivedKey(); got != derived {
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
	})
}

// After resealing, the old KEK can be deleted from the file, and nodes can still join.
func TestCAResealedUnderNewKEK(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		path := filepath.Join(c.dir, "kek")
		must(t, keystest.WriteKEKFile(path))
		open := func() {
			keks, err := keys.OpenKEKFile(path)
			must(t, err)
			c.keks = keks
		}
		open()
		c.enableLeaderJobs()
		c.startAll()
		c.settle()
		c.installCA()
		version, err := keys.AddKEKVersion(path)
		must(t, err)
		_, _, err = c.leader().Propose(timeoutContext(t, testTimeout),
			Actor{ID: "test"}, state.SetKEK{Version: version})
		must(t, err)
		if counts := c.settle().State().SealedCountByKEK(); len(counts) != 1 || counts[version] != 2 {
			t.Fatalf("SealedCountByKEK() = %v, want the CA key and the root secret under version %d", counts, version)
		}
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
		c.settle()
		c.join(t, "node-2", false)
	})
}

// addCNAMEDomain adds a domain in CNAME mode and returns its ID.
func (c *simCluster) addCNAMEDomain(n *Node, domain string) state.ID {
	c.t.Helper()
	name, err := dnsdata.ParseName(domain)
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
func (c *simCluster) activePrivateKey(n *Node, id state.ID) string {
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

// derivedKey returns the key that all running nodes must derive from the root secret.
func (c *simCluster) derivedKey() [32]byte {
	c.t.Helper()
	want, err := c.leader().Keyring.DerivedKey("a test")
	must(c.t, err)
	for id, n := range c.nodes {
		if got, err := n.Keyring.DerivedKey("a test"); got != want {
			c.t.Errorf("%s derives another key than the leader (error %v)", id, err)
		}
	}
	return want
}

// wantResealed checks that everything is sealed under the given KEK version.
func wantResealed(t testing.TB, n *Node, version uint16) {
	t.Helper()
	st := n.State()
	counts := st.SealedCountByKEK()
	if st.KEKVersion() != version || st.NumKeysToReseal() != 0 || len(counts) != 1 {
		t.Fatalf("KEK version %d with %d keys to reseal and the counts %v, want only version %d",
			st.KEKVersion(), st.NumKeysToReseal(), counts, version)
	}
}

func TestLeaderWithWrongKEKDoesNotReseal(t *testing.T) {
	parse := func(second string) keys.KEKStore {
		store, err := keys.ParseKEKs([]byte("2 " + strings.Repeat(second, 42) +
			"A=\n1 " + strings.Repeat("B", 42) + "A=\n"))
		must(t, err)
		return store
	}
	correctKEKs, wrongKEKs := parse("C"), parse("D")
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		c.keks = correctKEKs
		c.enableLeaderJobs()
		c.startAll()
		c.settle()
		seedPlatform(t, c.leader())
		late, err := c.leader().Keyring.SealSecret("late", []byte("secret"))
		must(t, err)
		mustCommit(t, c.leader(), state.SetKEK{Version: 2})
		wantResealed(t, c.settle(), 2)

		c.stop("node-1")
		c.keks = wrongKEKs
		opens := new(atomic.Int64)
		c.editConfig = func(config *Config) { config.KEKs = openCountingKEKs{config.KEKs, opens} }
		c.start("node-1")
		c.settle()
		before := opens.Load()
		mustCommit(t, c.leader(), nodes.PutSecret{Secret: late})
		c.settle()
		if opens.Load() == before {
			t.Fatal("the leader has not attempted a reseal, so the test proves nothing")
		}

		c.stop("node-1")
		c.keks = correctKEKs
		c.start("node-1")
		c.settle()
		mustCommit(t, c.leader(), state.SetKEK{Version: 2})
		wantResealed(t, c.settle(), 2)
		if _, err := c.leader().Keyring.OpenSecret(late.Name); err != nil {
			t.Errorf("OpenSecret() = %v, want nil", err)
		}
	})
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
