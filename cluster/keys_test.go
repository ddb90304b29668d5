package cluster

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"authd/keys"
	"authd/keys/keystest"
	"authd/state"
	"authd/state/nodes"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

const day = 24 * time.Hour

// startRotation starts a bulk rotation and returns its ID.
func startRotation(t testing.TB, n *Node, spec state.RotationSpec) state.ID {
	t.Helper()
	id, err := n.Keyring.NewID()
	must(t, err)
	mustCommit(t, n, state.StartRotation{ID: id, RotationSpec: spec})
	return id
}

// newKeys returns a sealed RSA key for the domain id.
func newKeys(t testing.TB, n *Node, id state.ID) []keys.Key {
	t.Helper()
	list, err := n.Keyring.GenerateKeys(t.Context(), id, []keys.Algorithm{keys.RSA}, false)
	must(t, err)
	return list
}

// firstSlot returns the slot that held the first key of a domain.
func firstSlot(t testing.TB, n *Node, id state.ID) keys.Slot {
	t.Helper()
	d, ok := n.State().Domain(id)
	if !ok {
		t.Fatalf("%s has no domain %s", n.config.ID, id)
	}
	return d.Rings[0].Slots[0]
}

func countKeys(st state.State, stage keys.Stage) (count int) {
	for d := range st.Domains(state.ID{}) {
		for s := range d.Slots() {
			if s.Stage == stage {
				count++
			}
		}
	}
	return count
}

// wantStandbys checks that all nodes are known to serve a standby key for every domain.
func wantStandbys(t testing.TB, n *Node) {
	t.Helper()
	st := n.State()
	if got := countKeys(st, keys.NextKey); got != st.DomainCount() || st.Watermarks().ServersBehind() {
		t.Errorf("%d of %d domains have a standby key with the watermarks %+v, want all keys served",
			got, st.DomainCount(), st.Watermarks())
	}
}

// shortenCaches lets a standby key sign after two minutes. There must be no domains yet.
func shortenCaches(t testing.TB, n *Node) {
	t.Helper()
	settings := n.State().Settings()
	settings.KeyTiming = keys.DefaultTiming()
	settings.KeyTiming.Cache = 120
	mustCommit(t, n, state.SetSettings{Settings: settings})
}

func TestScheduledRotationCompletes(t *testing.T) {
	runLongSim(t, func(t *testing.T, sim *simCluster) {
		leader := sim.settle()
		pool, _ := leader.State().PlatformConfig().Pool("default")
		spec := pool.PoolSpec
		spec.RotationPolicy = keys.Policy{Period: 23 * day, Algorithms: []keys.Algorithm{keys.RSA, keys.Ed25519}}
		addDomain(t, leader, "send.customer.test.")
		mustCommit(t, leader, platform.PutPool{ID: "default", Spec: spec})
		sim.addCNAMEDomain(leader, "slots.test")
		time.Sleep(26 * day)
		for id, n := range sim.nodes {
			for _, stage := range []keys.Stage{keys.NextKey, keys.Active, keys.Retired} {
				if got := countKeys(n.State(), stage); got != 4 {
					t.Errorf("%s has %d %s keys, want one per domain and algorithm", id, got, stage)
				}
			}
			for d := range n.State().Domains(state.ID{}) {
				for s := range d.Slots() {
					p, err := n.Keyring.OpenKey(d, s.Key)
					must(t, err)
					must(t, p.SelfTest())
				}
			}
		}
	})
}

// The leader dies as the emergency begins, and stays dead.
func TestEmergencyOutlastsDeadLeader(t *testing.T) {
	runSim(t, hourScaleTuning(), func(t *testing.T, sim *simCluster) {
		const domains = 6
		leader := sim.settle()
		shortenCaches(t, leader)
		for i := range domains {
			addDomain(t, leader, fmt.Sprintf("c%d.customer.test.", i))
		}
		time.Sleep(time.Minute)
		startRotation(t, leader, state.RotationSpec{Scope: state.RotationScope{All: true}, StolenKeys: state.StolenAll})
		sim.kill(leader.config.ID)
		leader = sim.waitLeader(sim.memberIDsExcept(leader.config.ID)...)
		time.Sleep(7*time.Minute + 20*time.Second)
		if got := countKeys(leader.State(), keys.Retired); got != 0 {
			t.Errorf("%d keys were replaced while the leaked standbys were still published, want none", got)
		}
		time.Sleep(10 * time.Minute)
		if got := countKeys(leader.State(), keys.Retired); got != domains {
			t.Errorf("%d keys are retired after grace, timeout and caches, want %d", got, domains)
		}
		time.Sleep(10 * time.Minute)
		if got := countKeys(leader.State(), keys.Retired); got != 0 {
			t.Errorf("%d leaked keys are left after another grace period, want none", got)
		}
	})
}

func TestDeadNodeHoldsPlannedRotation(t *testing.T) {
	for _, outcome := range []string{"back", "removed"} {
		runSim(t, hourScaleTuning(), func(t *testing.T, sim *simCluster) {
			leader := sim.settle()
			shortenCaches(t, leader)
			down := sim.memberIDsExcept(leader.config.ID)[0]
			sim.kill(down)
			id := addDomain(t, leader, "send.customer.test.")
			time.Sleep(time.Minute)
			mustCommit(t, leader, state.RequestRotation{Domain: id})
			time.Sleep(8 * time.Minute)
			hasRotated := func() bool { return firstSlot(t, leader, id).Stage == keys.Retired }
			if issue := issuesOfKind(leader, "rotation_stalled"); hasRotated() || !strings.Contains(issue, down) {
				t.Errorf("rotated = %t with the issue %q, want false and the name %s", hasRotated(), issue, down)
			}
			if outcome == "back" {
				sim.start(down)
			} else {
				sim.removeNode(leader, down)
			}
			sim.waitUntil("the rotation", 5*time.Minute, hasRotated)
			if issue := issuesOfKind(leader, "rotation_stalled"); issue != "" {
				t.Errorf("issue after the node is %s = %q, want none", outcome, issue)
			}
		})
	}
}

// setStaleListener sets whether a node's DNS listener keeps answering from its current state.
func (c *simCluster) setStaleListener(id string, stale bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.staleListeners, id)
	if stale {
		c.staleListeners[id] = c.nodes[id].State()
	}
}

// The node applies all entries, but another process answers on its DNS port.
func TestStaleDNSListenerHoldsWatermark(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.enableLeaderJobs()
		c.startAll()
		leader := c.settle()
		seedPlatform(t, leader)
		c.settle()
		stale := c.follower().config.ID
		c.setStaleListener(stale, true)
		c.addCNAMEDomain(leader, "customer.test")
		c.settle()
		if wait := c.leaderJobsOf(leader).PropagationWait(); wait <= time.Second {
			t.Errorf("PropagationWait() = %s, want more than a second", wait)
		}
		if !leader.State().Watermarks().ServersBehind() {
			t.Error("the watermark has passed a key that one listener does not serve")
		}
		c.setStaleListener(stale, false)
		c.settle()
		wantStandbys(t, leader)
	})
}

// Marking a node down releases everything that waits for it. The node reports the mark as an issue
// when it returns, and changes wait for it again once the mark is removed.
func TestMarkedDownNodeBlocksNothing(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.enableLeaderJobs()
		c.startAll()
		c.settle()
		seedPlatform(t, c.leader())
		down := c.follower().config.ID
		c.kill(down)
		leader := c.settle()
		addDomain(t, leader, "send.customer.test.")
		errc := make(chan error, 1)
		index := addTenant(t, leader, "acme-2")
		go func() { errc <- leader.ServingNodes.WaitPropagated(timeoutContext(t, testTimeout), index) }()
		markDown := func(isDown bool) { mustCommit(t, leader, nodes.MarkDown{Node: down, Down: isDown}) }
		markDown(true)
		must(t, <-errc)
		c.settle()
		wantStandbys(t, leader)

		c.start(down)
		leader = c.settle()
		markDown(false)
		c.kill(down)
		index = addTenant(t, leader, "acme-3")
		err := leader.ServingNodes.WaitPropagated(timeoutContext(t, 300*time.Millisecond), index)
		if err == nil || !strings.Contains(err.Error(), down) {
			t.Errorf("WaitPropagated after the mark was removed = %v, want an error that names the node", err)
		}
		markDown(true)
		c.removeNode(leader, down)
		if marked := c.settle().State().Nodes().DownNodes(); len(marked) > 0 {
			t.Fatalf("DownNodes() = %v after the removal, want none", marked)
		}
	})
}

func TestPendingDomainsExpire(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		c.editConfig = func(config *Config) { config.TrustWallClock = true }
		c.enableLeaderJobs()
		c.startAll()
		n := c.settle()
		seedPlatform(t, n)
		_, _, err := n.Propose(timeoutContext(t, testTimeout), Actor{ID: "test"},
			state.SetSettings{Settings: state.Settings{ClusterID: "test"}})
		must(t, err)
		id := addDomain(t, n, "send.customer.test.")
		if d, _ := n.State().Domain(id); d.State != state.DomainPending {
			t.Fatalf("domain state = %v, want pending", d.State)
		}
		c.setAllClocks(15 * day)
		c.settle()
		if _, exists := n.State().Domain(id); exists {
			t.Fatal("the domain exists after 15 days, want it deleted")
		}
		wantZoneIndexConsistent(t, n)
	})
}

func TestDialableAddress(t *testing.T) {
	for _, c := range [][3]string{
		{"0.0.0.0:53", "192.0.2.1:7301", "192.0.2.1:53"}, {"[::]:53", "[2001:db8::1]:7301", "[2001:db8::1]:53"},
		{"[::]:53", "node-1.test:7301", "node-1.test:53"}, {"192.0.2.9:53", "192.0.2.1:7301", "192.0.2.9:53"},
	} {
		if got := dialableAddress(netip.MustParseAddrPort(c[0]), c[1]); got != c[2] {
			t.Errorf("dialableAddress(%s, %s) = %s, want %s", c[0], c[1], got, c[2])
		}
	}
}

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

// filesContaining returns the relative paths of the files below dir that contain data.
func filesContaining(t *testing.T, dir string, data []byte) (names []string) {
	t.Helper()
	must(t, filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || !d.Type().IsRegular() {
			return err
		}
		text, err := os.ReadFile(path)
		if errors.Is(err, fs.ErrNotExist) {
			return nil // the file was being replaced
		}
		if err == nil && bytes.Contains(text, data) {
			name, _ := filepath.Rel(dir, path)
			names = append(names, name)
		}
		return err
	}))
	return names
}

// The sealed private key of a deleted domain disappears from the state, from new snapshots, from
// the log after compaction, and from the disk when old snapshots are dropped. It may remain in free
// pages of the log file, but a KEK rotation makes those unreadable.
func TestDeletedPrivateKeyIsDestroyed(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		path := filepath.Join(c.dir, "kek")
		must(t, keystest.WriteKEKFile(path))
		var err error
		c.keks, err = keys.OpenKEKFile(path)
		must(t, err)
		c.enableLeaderJobs()
		c.startAll()
		n := c.settle()
		seedPlatform(t, n)
		id := c.addCNAMEDomain(n, "gone.test")
		kept := c.addCNAMEDomain(n, "kept.test")
		d, _ := n.State().Domain(id)
		k := d.SigningKeys()[0].Key
		if len(k.SealedPrivateKey) < 100 {
			t.Fatalf("sealed key has %d bytes, want at least 100", len(k.SealedPrivateKey))
		}
		ciphertext := bytes.Clone(k.SealedPrivateKey[14:]) // skip the KEK version and the nonce
		binding := k.Binding(id.String())
		sealed := bytes.Clone(k.SealedPrivateKey)
		compactions := 0
		compact := func() {
			t.Helper()
			compactions++
			config := n.raft().ReloadableConfig()
			config.TrailingLogs = 1
			must(t, n.raft().ReloadConfig(config))
			must(t, n.raft().Snapshot().Error())
			addTenant(t, n, fmt.Sprintf("after-%d", compactions))
		}
		wantStoredIn := func(name string) {
			t.Helper()
			found := strings.Join(filesContaining(t, c.dataDir("node-1"), ciphertext), " ")
			if !strings.Contains(found, name) {
				t.Fatalf("active key's ciphertext is in %q, want it in %s for the test to prove anything", found, name)
			}
		}
		wantStoredIn("raft.db")
		compact()
		wantStoredIn("snapshots")

		propose := func(command state.Command) {
			t.Helper()
			results, _, err := n.Propose(timeoutContext(t, testTimeout), Actor{ID: "test", Reason: "test"}, command)
			must(t, err)
			if results[0].Rejection != nil {
				t.Fatalf("command %T was rejected: %v", command, results[0].Rejection)
			}
		}
		propose(state.DeleteDomain{ID: id, Immediate: true})
		var snapshot bytes.Buffer
		must(t, n.State().WriteSnapshot(&snapshot))
		if bytes.Contains(snapshot.Bytes(), ciphertext) {
			t.Error("snapshot contains the ciphertext of a deleted key")
		}
		for range 2 {
			// Two snapshots are retained.
			compact()
		}
		first, err := n.disk.Log.FirstIndex()
		must(t, err)
		last, err := n.disk.Log.LastIndex()
		must(t, err)
		for i := first; i <= last; i++ {
			var l raft.Log
			must(t, n.disk.Log.GetLog(i, &l))
			if bytes.Contains(l.Data, ciphertext) {
				t.Errorf("log entry %d contains the ciphertext of a deleted key", i)
			}
		}
		for _, name := range filesContaining(t, c.dataDir("node-1"), ciphertext) {
			if name != "raft.db" {
				t.Errorf("%s contains the ciphertext of a deleted key", name)
				continue
			}
			t.Log("a free page of raft.db still contains the ciphertext")
		}

		// After a KEK rotation and the deletion of the old KEK, the ciphertext cannot be decrypted.
		version, err := keys.AddKEKVersion(path)
		must(t, err)
		propose(state.SetKEK{Version: version})
		wantResealed(t, c.settle(), version)
		if _, err := c.keks.Open(binding, sealed); err != nil {
			t.Fatalf("Open while the old KEK exists = %v, want nil", err)
		}
		text, err := os.ReadFile(path)
		must(t, err)
		lines := strings.SplitAfter(strings.TrimSpace(string(text)), "\n")
		must(t, os.WriteFile(path, []byte(lines[len(lines)-1]), 0o600))
		c.keks.Versions() // reloads the file
		if _, err := c.keks.Open(binding, sealed); err == nil {
			t.Error("Open without the old KEK succeeded, want an error")
		}
		c.activePrivateKey(n, kept)
	})
}
