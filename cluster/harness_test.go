package cluster

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"hash/fnv"
	"log/slog"
	"math/big"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"authd/cluster/disk"
	"authd/cluster/peer"
	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/cluster/state/platform"
	"authd/keys"
	"authd/keys/keystest"
	"authd/zone"
)

// A testCA is a certificate authority created for one test.
type testCA struct {
	t    testing.TB
	cert *x509.Certificate
	key  *ecdsa.PrivateKey
	pool *x509.CertPool
}

func newTestCA(t testing.TB) *testCA {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	must(t, err)
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "test CA"},
		NotBefore: time.Now().Add(-365 * 24 * time.Hour), NotAfter: time.Now().Add(10 * 365 * 24 * time.Hour),
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, &key.PublicKey, key)
	must(t, err)
	cert, err := x509.ParseCertificate(der)
	must(t, err)
	pool := x509.NewCertPool()
	pool.AddCert(cert)
	return &testCA{t, cert, key, pool}
}

// tlsConfig returns a mutual TLS configuration with a new certificate for name and extraNames.
func (a *testCA) tlsConfig(name string, extraNames ...string) *tls.Config {
	a.t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	must(a.t, err)
	template := &x509.Certificate{
		SerialNumber: big.NewInt(time.Now().UnixNano()), Subject: pkix.Name{CommonName: name},
		DNSNames:  append([]string{name}, extraNames...),
		NotBefore: time.Now().Add(-time.Hour), NotAfter: a.cert.NotAfter,
		KeyUsage:    x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}
	der, err := x509.CreateCertificate(rand.Reader, template, a.cert, &key.PublicKey, a.key)
	must(a.t, err)
	return &tls.Config{
		Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}},
		RootCAs:      a.pool, ClientCAs: a.pool,
	}
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// errorText returns the message of err, or "" if err is nil.
func errorText(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}

// testTimeout limits waits that are expected to succeed. It is long enough for a heavily loaded
// machine.
const testTimeout = 2 * time.Minute

// timeoutContext returns a context that is canceled after d or at the end of the test.
func timeoutContext(t testing.TB, d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), d)
	t.Cleanup(cancel)
	return ctx
}

// fastTuning returns the production settings with short timers, for tests in which the nodes must
// detect a failure themselves. See [runFastCluster].
func fastTuning() nodeTuning {
	t := defaultTuning()
	t.heartbeatTimeout = 600 * time.Millisecond
	t.electionTimeout = 600 * time.Millisecond
	t.leaderLeaseTimeout = 500 * time.Millisecond
	t.leaderWaitTimeout = 10 * time.Second
	t.diskStallTimeout = 2 * t.heartbeatTimeout
	t.diskCheckInterval = 20 * time.Millisecond
	t.dialBackInterval = 200 * time.Millisecond
	t.certificateCheckInterval = 50 * time.Millisecond
	t.voterPromotionInterval = 50 * time.Millisecond
	t.voterPromotionDelay = 200 * time.Millisecond
	t.consistencyRetryInterval = 200 * time.Millisecond
	t.checksumTimeout = time.Second
	t.restoreChunkSize = 1 << 10 // test snapshots are small
	return t
}

// steadyTimeout is much longer than a busy machine delays a heartbeat. Raft sends heartbeats at a
// tenth of it, so a larger value slows the tests that wait for one.
const steadyTimeout = 10 * time.Second

// steadyTuning is like fastTuning, but a slow machine does not depose the leader. Tests need not
// wait for the long timers, because [testCluster.waitForLeader] starts the elections.
func steadyTuning() nodeTuning {
	t := fastTuning()
	t.heartbeatTimeout = steadyTimeout
	t.electionTimeout = steadyTimeout
	t.leaderLeaseTimeout = steadyTimeout
	t.diskStallTimeout = testTimeout
	t.dialBackInterval = testTimeout
	return t
}

// A testCluster runs several nodes in this process, connected by TLS over loopback.
type testCluster struct {
	t                testing.TB
	ca               *testCA
	dir              string
	sharedNetwork    peer.Network // replaces loopback, if not nil
	tuning           nodeTuning
	members          []Member
	initialMembers   []Member
	bootstrapped     sync.Map // IDs of the nodes that bootstrap has seen
	nodes            map[string]*Node
	keks             keys.KEKStore
	keySource        keys.PairSource // shared by all nodes, so that no key is used twice
	editConfig       func(*Config)   // called on each node's configuration before it opens
	editLeaderConfig func(*LeaderConfig)
	newLeader        func(LeaderConfig) (LeaderUnderTest, error) // replaces NewLeader, if not nil
	leaderJobs       sync.Map                                    // maps *Node to its LeaderUnderTest
}

func newTestCluster(t testing.TB, size int) *testCluster {
	t.Helper()
	if t, ok := t.(*testing.T); ok {
		t.Parallel() // cluster tests mostly wait for timers
	}
	return newNonParallelCluster(t, size)
}

// newNonParallelCluster is like newTestCluster but does not call t.Parallel, so a test can use it
// for a second cluster.
func newNonParallelCluster(t testing.TB, size int) *testCluster {
	t.Helper()
	c := &testCluster{
		t: t, ca: newTestCA(t), dir: t.TempDir(), tuning: steadyTuning(),
		nodes: make(map[string]*Node),
		keks:  keys.NewMemoryKEKs([32]byte{1}), keySource: keystest.NewSource(),
		editConfig: func(*Config) {}, editLeaderConfig: func(*LeaderConfig) {},
	}
	if t, ok := t.(*testing.T); ok {
		c.dir = ramTempDir(t) // heartbeats queue behind syncs, which are slow on a busy disk
	}
	for i, address := range freeAddresses(t, size) {
		c.members = append(c.members, Member{ID: fmt.Sprintf("node-%d", i+1), Address: address, Voter: true})
	}
	c.initialMembers = slices.Clone(c.members)
	t.Cleanup(c.stopAll)
	return c
}

// runFastCluster runs test on a cluster with fastTuning. Time and the network are simulated, so a
// busy machine does not depose the leader.
func runFastCluster(t *testing.T, size int, test func(*testing.T, *testCluster)) {
	synctest.Test(t, func(t *testing.T) {
		c := newNonParallelCluster(t, size)
		c.tuning = fastTuning()
		c.sharedNetwork = newSimNetwork(time.Millisecond).forHost("localhost")
		test(t, c)
	})
}

// usedAddresses holds every result of freeAddresses. The kernel may offer the port of a stopped
// node again, and a test would mistake it for a new address.
var usedAddresses sync.Map

// freeAddresses returns count loopback addresses whose ports were free a moment ago. Each test has
// its own IP address, so that neither other tests nor outgoing connections take a port while its
// node is down.
func freeAddresses(t testing.TB, count int) []string {
	t.Helper()
	h := fnv.New32a()
	h.Write([]byte(t.Name()))
	ip := h.Sum32() | 1
	var addresses []string
	for len(addresses) < count {
		l, err := net.Listen("tcp", fmt.Sprintf("127.%d.%d.%d:0", 1+ip>>24%254, ip>>16&0xff, ip&0xff))
		must(t, err)
		defer l.Close() // keep the port in use until all are found
		if _, used := usedAddresses.LoadOrStore(l.Addr().String(), true); !used {
			addresses = append(addresses, l.Addr().String())
		}
	}
	return addresses
}

func (c *testCluster) member(id string) Member {
	for _, m := range c.members {
		if m.ID == id {
			return m
		}
	}
	c.t.Fatalf("no member %s", id)
	return Member{}
}

func (c *testCluster) dataDir(id string) string { return filepath.Join(c.dir, id) }

// writeCAFile gives a node the test's CA, sealed under c.keks, unless it already has that file.
func (c *testCluster) writeCAFile(id string) (path string) {
	path = filepath.Join(c.dir, id+".pem")
	if _, err := os.Stat(path); err != nil {
		ca, err := sealCA(c.keks, slices.Max(c.keks.Versions()), c.ca.cert.Raw, c.ca.key)
		must(c.t, err)
		must(c.t, os.WriteFile(path, EncodeCA(ca), 0o600))
	}
	return path
}

func (c *testCluster) nodeConfig(id string) Config {
	config := Config{
		Now: time.Now, Random: rand.Reader, ID: id, DataDir: c.dataDir(id), Bind: c.member(id).Address,
		CAFile:      c.writeCAFile(id),
		ReadKEKFile: func() ([]byte, error) { return []byte("1 secret\n"), nil },
		KEKs:        c.keks, KeySource: c.keySource,
		Logger: slog.New(uniqueLogKeysHandler{slog.NewTextHandler(testLogWriter{c.t, id},
			&slog.HandlerOptions{Level: slog.LevelInfo}), c.t, nil}).With("node", id),
	}
	config.Network = c.sharedNetwork
	c.editConfig(&config)
	return config
}

// bootstrap writes the initial Raft configuration before an initial member first opens. That is
// quicker than [Create] followed by joins.
func (c *testCluster) bootstrap(id string) {
	c.t.Helper()
	_, seen := c.bootstrapped.LoadOrStore(id, nil)
	if seen || !containsMember(c.initialMembers, id) || HasStore(c.dataDir(id)) {
		return
	}
	var members raft.Configuration
	for _, m := range c.initialMembers {
		members.Servers = append(members.Servers, toRaftServer(m))
	}
	config := raft.DefaultConfig()
	config.LocalID = raft.ServerID(id)
	s := c.openDisk(id)
	must(c.t, raft.BootstrapCluster(config, s.Log, s.Log, s.Snapshots, nil, members))
	must(c.t, s.Close())
}

// openDisk opens the stores of a stopped node.
func (c *testCluster) openDisk(id string) *disk.Store {
	c.t.Helper()
	logger := slog.New(slog.DiscardHandler)
	s, err := disk.Open(disk.Config{
		Dir:             c.dataDir(id),
		ID:              id,
		Logger:          logger,
		RaftLogger:      newRaftLogger(logger),
		OnFailure:       newFence(c.dataDir(id), logger).trip,
		OnAppend:        func(int, int64) {},
		CheckSpace:      func(int64) error { return nil },
		SnapshotUrgency: func() int { return 0 },
	})
	must(c.t, err)
	return s
}

// A testLogWriter writes a node's log to the test's log.
type testLogWriter struct {
	t  testing.TB
	id string
}

func (l testLogWriter) Write(b []byte) (int, error) {
	l.t.Logf("%s: %s", l.id, strings.TrimSpace(string(b)))
	return len(b), nil
}

// openNode opens a node without starting it.
func (c *testCluster) openNode(id string) *Node {
	c.t.Helper()
	c.bootstrap(id)
	n, err := openWithTuning(c.nodeConfig(id), c.tuning)
	must(c.t, err)
	c.attachLeaderJobs(n)
	c.nodes[id] = n
	return n
}

func (c *testCluster) start(ids ...string) {
	c.t.Helper()
	for _, id := range ids {
		must(c.t, c.openNode(id).Start())
		for _, n := range c.nodes {
			if n.raft() != nil {
				// Do not wait for a heartbeat. A real process's status request has this effect.
				n.raftTransport.unreachablePeers.markReachable(raft.ServerID(id))
			}
		}
	}
}

func (c *testCluster) startAll() {
	c.t.Helper()
	for _, m := range c.members {
		c.start(m.ID)
	}
}

func (c *testCluster) stop(id string) {
	n := c.nodes[id]
	delete(c.nodes, id)
	if err := n.Close(timeoutContext(c.t, 10*time.Second)); err != nil {
		c.t.Logf("closing %s: %v", id, err)
	}
}

// kill stops a node without a leadership transfer, so that it appears to the others to have
// crashed.
func (c *testCluster) kill(id string) {
	n := c.nodes[id]
	n.fence.trip(errors.New("killed by the test"))
	c.stop(id)
}

func (c *testCluster) stopAll() {
	for id := range c.nodes {
		c.stop(id)
	}
}

// eventually polls ok until it returns true, and fails the test after testTimeout.
func eventually(t testing.TB, desc string, ok func() bool) {
	t.Helper()
	deadline := time.Now().Add(testTimeout)
	for !ok() {
		if time.Now().After(deadline) {
			t.Fatalf("timed out waiting for %s", desc)
		}
		time.Sleep(2 * time.Millisecond)
	}
}

// waitOtherLeader waits until a node other than old is the leader.
func (c *testCluster) waitOtherLeader(old *Node) {
	c.t.Helper()
	eventually(c.t, "another leader", func() bool {
		for _, n := range c.nodes {
			if n != old && n.isLeader() {
				return true
			}
		}
		return false
	})
}

// waitForLeader waits until all running nodes agree on a running leader, and returns it.
func (c *testCluster) waitForLeader() *Node {
	c.t.Helper()
	var leader *Node
	eventually(c.t, "a leader", func() bool {
		leader = nil
		for _, n := range c.nodes {
			if n.isLeader() {
				leader = n
			}
		}
		if leader == nil {
			c.startElection()
			return false
		}
		for _, n := range c.nodes {
			if n.Leader() != leader.config.ID {
				return false
			}
		}
		return true
	})
	return leader
}

// startElection makes the voter with the most recent log campaign now. It does nothing unless all
// running nodes are followers with steadyTuning.
func (c *testCluster) startElection() {
	var best *Node
	var bestRank []uint64 // term and index of its last entry, then its current term
	for _, n := range c.nodes {
		if n.raft() == nil || n.fence.err() != nil {
			continue
		}
		if n.tuning.leaderLeaseTimeout != steadyTimeout || n.raft().State() != raft.Follower {
			return
		}
		isVoter := slices.ContainsFunc(n.Members.list(), func(m Member) bool { return m.ID == n.config.ID && m.Voter })
		term, err := strconv.ParseUint(n.raft().Stats()["last_log_term"], 10, 64)
		must(c.t, err)
		rank := []uint64{term, n.raft().LastIndex(), n.raft().CurrentTerm()}
		if isVoter && !n.mustAbstainFromElections() && slices.Compare(rank, bestRank) > 0 {
			best, bestRank = n, rank
		}
	}
	if best == nil {
		return
	}
	done := make(chan raft.RPCResponse, 1)
	req := &raft.TimeoutNowRequest{RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax}}
	best.raftTransport.deliverToRaft(raft.RPC{Command: req, RespChan: done})
	select {
	case <-done:
	case <-best.raftTransport.stop:
	}
}

func (c *testCluster) follower() *Node {
	c.t.Helper()
	leader := c.waitForLeader()
	for _, n := range c.nodes {
		if n != leader {
			return n
		}
	}
	c.t.Fatal("no follower")
	return nil
}

// removeMember removes a member, retrying if the leader changes during the removal.
func (c *testCluster) removeMember(id string) {
	c.t.Helper()
	eventually(c.t, "the removal of "+id, func() bool {
		leader := c.waitForLeader()
		return leader.Members.Remove(timeoutContext(c.t, testTimeout), id) == nil ||
			!containsMember(leader.Members.list(), id)
	})
}

// addTenant adds a tenant through n and returns the log index.
func addTenant(t testing.TB, n *Node, id string) uint64 {
	t.Helper()
	_, index := mustCommit(t, n, accounts.AddTenant{ID: id, Name: id})
	return index
}

// mustCommit commits commands exactly once, and fails the test if any is rejected. It retries with
// an idempotency key, because the leader may change on a busy machine.
func mustCommit(t testing.TB, n *Node, commands ...state.Command) (results []state.Result, index uint64) {
	t.Helper()
	requestID, err := n.Keyring.NewID()
	must(t, err)
	results, index = proposeWithRetry(t, n,
		Actor{ID: "test", Reason: "test", Idempotency: state.NewIdempotency("test", requestID.String())}, commands...)
	for i, r := range results {
		if r.Rejection != nil {
			t.Fatalf("command %T was rejected: %v", commands[i], r.Rejection)
		}
	}
	return results, index
}

// proposeWithRetry proposes commands until the outcome is known, at most five times. The actor
// should have an idempotency key. Rejections are returned in the results.
func proposeWithRetry(t testing.TB, n *Node, actor Actor,
	commands ...state.Command) (results []state.Result, index uint64) {
	t.Helper()
	var err error
	for range 5 {
		if results, index, err = n.Propose(timeoutContext(t, testTimeout), actor, commands...); err == nil {
			return results, index
		}
	}
	t.Fatal(err)
	return nil, 0
}

func (c *testCluster) waitAllApplied(index uint64) {
	c.t.Helper()
	for _, n := range c.nodes {
		must(c.t, n.WaitApplied(timeoutContext(c.t, testTimeout), index))
	}
}

func hasTenant(n *Node, tenant string) bool {
	_, ok := n.State().Accounts().Tenant(tenant)
	return ok
}

func wantTenants(t testing.TB, n *Node, tenants ...string) {
	t.Helper()
	var got []string
	for x := range n.State().Accounts().Tenants("") {
		got = append(got, x.ID)
	}
	if strings.Join(got, " ") != strings.Join(tenants, " ") {
		t.Fatalf("%s at index %d has tenants %v, want %v", n.config.ID, n.State().Index(), got, tenants)
	}
}

// wantZoneIndexConsistent fails the test if the node's zone index differs from one built from its
// state. It retries while an entry is being applied.
func wantZoneIndexConsistent(t testing.TB, n *Node) {
	t.Helper()
	for {
		st := n.State()
		applied := n.disk.Applied.Get().AppliedIndex
		diff := n.ZoneIndex().Diff(st.BuildDNSIndex())
		if diff == nil {
			return
		}
		if applied == st.Index() && n.disk.Applied.Get().AppliedIndex == applied {
			// No entry was being published, because the applied index changes first.
			t.Fatalf("%s: zone index differs from the state at index %d: %v", n.config.ID, st.Index(), diff)
		}
	}
}

func parseName(t testing.TB, text string) zone.Name {
	t.Helper()
	n, err := zone.ParseName(text)
	must(t, err)
	return n
}

// seedPlatform creates a platform zone with two name servers, the pool "default" and the tenant
// "acme".
func seedPlatform(t testing.TB, n *Node) {
	t.Helper()
	apex := parseName(t, "p-dns.test.")
	commands := []state.Command{
		state.SetSettings{Settings: state.Settings{VerificationDisabled: true, ClusterID: "test"}},
		platform.PutZone{Apex: apex, Contact: parseName(t, "hostmaster.p-dns.test.")},
		platform.PutNameServer{Label: "ns1", Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.53")}},
		platform.PutNameServer{Label: "ns2", Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.54")}},
		platform.PutPool{ID: "default", Spec: platform.PoolSpec{
			SPF: []string{"ip4:192.0.2.0/24"}, SPFAll: "~all",
			MX:                []zone.MX{{Preference: 10, Host: parseName(t, "mx1.p-dns.test.")}},
			TrackingAddresses: []netip.Addr{netip.MustParseAddr("192.0.2.80")},
			RotationPolicy:    keys.DefaultPolicy(),
		}},
		accounts.AddTenant{ID: "acme", Name: "Acme"},
	}
	mustCommit(t, n, commands...)
}

// addDomain adds a delegated domain for the tenant "acme" and returns its ID.
func addDomain(t testing.TB, n *Node, name string) state.ID {
	t.Helper()
	id, err := n.Keyring.NewID()
	must(t, err)
	mustCommit(t, n, state.AddDomain{
		ID: id, Name: parseName(t, name), Mode: zone.ModeDelegated, Tenant: "acme", Pool: "default",
		RegisteredDomain: parseName(t, "customer.test."), Keys: newKeys(t, n, id),
	})
	return id
}
