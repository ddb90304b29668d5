package cluster

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"authd/cluster/peer"
	"authd/internal/testenv"
	"authd/keys"
	"authd/keys/keystest"
	"authd/state"
	"authd/state/accounts"
	"authd/state/apply"
	"authd/zone"
	"authd/zone/dnsdata"
)

// A synctest bubble does not count a goroutine that waits for a mutex as blocked. A node must
// therefore never hold a lock while it waits for the network.

// A simCluster runs a whole cluster in a [testing/synctest] bubble. The nodes and their stores are
// real, the network is simulated, and time advances whenever all goroutines are blocked.
//
// A test acts, calls [simCluster.settle], and asserts once. Goroutines still run in any order and
// elections are random, so it must not assume which node leads or how many elections took place.
// Most tests start with [runCluster]. Simulations of the whole system start with [runSim].
type simCluster struct {
	t              testing.TB
	ca             *testCA
	dir            string
	members        []Member // all hosts, including those that are not members yet
	initialMembers []Member
	bootstrapped   sync.Map         // IDs of the nodes that bootstrap has seen
	nodes          map[string]*Node // the open nodes
	leaderJobs     sync.Map         // maps *Node to its LeaderUnderTest

	// A test may change these fields before it opens a node.
	tuning           nodeTuning
	keks             keys.KEKStore
	keySource        keys.PairSource // shared by all nodes, so that no key is used twice
	editConfig       func(*Config)   // called on each node's configuration before it opens
	editLeaderConfig func(*LeaderConfig)
	newLeader        func(LeaderConfig) LeaderUnderTest // if nil, no leader jobs run
	checksInvariants bool                               // check every state that a node publishes

	network          *simNetwork // nil in real time
	clocks           map[string]*skewedClock
	log              *simLog
	logViolationOnce sync.Once // logs the context of the first key violation
	startTime        time.Time
	rotatesOften     atomic.Bool // see addRotatingDomains

	// mu guards the fields below.
	mu                      sync.Mutex
	splitBrain              bool          // there are two clusters, so states are no longer compared
	maxTimeAhead            time.Duration // how far cluster time may be ahead, besides maxClockSkew
	expectedMembers         []string      // the nodes that the operator regards as members
	nodeByDNSAddress        map[netip.AddrPort]string
	running                 map[string]*Node
	staleListeners          map[string]state.State // from which a node's DNS listener answers instead
	lastSerials             map[nodeZone]uint32
	checksumsByIndexAndNode map[uint64]map[string]apply.Checksum // by index and node ID
	highestIndexByNode      map[string]uint64                    // highest index observed, by node ID
	keyHistories            map[string]*keyHistory
	ackedIndexByTenant      map[string]uint64 // log index of each acknowledged write, by tenant
	notCommittedTenants     map[string]bool   // tenants whose write was reported as not committed
	undoneTenants           map[string]bool   // acknowledged tenants that the last restore removed
	backgroundOps           sync.WaitGroup
	invariantWatchers       sync.WaitGroup
	counts                  simCounts
}

// simCounts holds the statistics of a simulation.
type simCounts struct {
	elections, restarts, snapshotInstalls, faults                            int
	ackedWrites, writesServedInDNS, notCommittedWrites, unknownOutcomeWrites int
	statesChecked, keysActivated, keysRevoked, answersChecked                int
}

type nodeZone struct {
	node string
	zone dnsdata.Name
}

// A keyHistory records the observed life cycle of a key, in true simulated time rather than by any
// node's clock.
type keyHistory struct {
	servedSinceByNode  map[string]time.Time // when each node began to serve the record
	activated, revoked bool
	lastLeaseStart     time.Time // of the last lease that any node has granted
	lastIndex          uint64    // of the newest state that had the key
	stolen             bool
	domain             state.ID
	restoredFromBackup bool // it signed in a restored backup, so its activation is not checked
}

// keyHistory returns the history of k. The caller must hold sim.mu.
func (sim *simCluster) keyHistory(k keys.Key) *keyHistory {
	if sim.keyHistories[k.Payload] == nil {
		sim.keyHistories[k.Payload] = &keyHistory{servedSinceByNode: make(map[string]time.Time)}
	}
	return sim.keyHistories[k.Payload]
}

// A skewedClock is a node's wall clock with an adjustable error.
type skewedClock struct {
	mu                        sync.Mutex
	skew, skewAtLastJumpCheck time.Duration
}

func (c *skewedClock) now() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	return time.Now().Add(c.skew)
}

func (c *skewedClock) setSkew(skew time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.skew = skew
}

// jumpBetween returns the change in skew since the last call. It stands in for the monotonic clock,
// which simulated time lacks.
func (c *skewedClock) jumpBetween(_, _ time.Time) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	d := c.skew - c.skewAtLastJumpCheck
	c.skewAtLastJumpCheck = c.skew
	return d
}

// monthScaleTuning returns the production settings with long timers, so that months of idle
// simulated time are cheap.
func monthScaleTuning() nodeTuning {
	t := defaultTuning()
	t.heartbeatTimeout = 10 * time.Minute
	t.electionTimeout = 10 * time.Minute
	t.leaderLeaseTimeout = 5 * time.Minute
	t.commitTimeout = 10 * time.Minute
	t.leaderWaitTimeout = time.Minute
	t.consistencyCheckInterval = 6 * time.Hour
	t.consistencyRetryInterval = 10 * time.Minute
	t.diskCheckInterval = 10 * time.Minute
	t.snapshotCheckInterval = 10 * time.Minute
	t.certificateCheckInterval = time.Hour
	t.voterPromotionInterval = time.Hour
	t.dialBackInterval = time.Hour
	t.peerCheckInterval = 10 * time.Minute
	t.storageVersionPollInterval = time.Hour
	t.minTrailingLogs = 16
	t.noSync = true
	return t
}

// runLongSim runs test on a simulated cluster of three with monthScaleTuning. It marks the test as
// slow.
func runLongSim(t *testing.T, test func(t *testing.T, sim *simCluster)) {
	runLongSimOfSize(t, 3, test)
}

func runLongSimOfSize(t *testing.T, size int, test func(t *testing.T, sim *simCluster)) {
	testenv.MarkSlow(t)
	runSimOfSize(t, size, monthScaleTuning(), test)
}

// runCluster runs test on a cluster with production timers. No node has been started yet, and no
// leader jobs run unless the test calls [simCluster.enableLeaderJobs].
func runCluster(t *testing.T, size int, test func(t *testing.T, c *simCluster)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) { test(t, newSimCluster(t, size, defaultTuning())) })
}

// runSim runs test on the whole system: a running cluster of three with a platform zone, a CA and
// the leader's jobs. It checks the invariants throughout, and at the end that the cluster recovers.
func runSim(t *testing.T, tuning nodeTuning, test func(t *testing.T, sim *simCluster)) {
	t.Helper()
	runSimOfSize(t, 3, tuning, test)
}

func runSimOfSize(t *testing.T, size int, tuning nodeTuning, test func(t *testing.T, sim *simCluster)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		sim := newSimCluster(t, size, tuning)
		sim.enableLeaderJobs()
		sim.checksInvariants = true
		sim.startAll()
		seedPlatform(t, sim.waitLeader())
		sim.installCA()
		test(t, sim)
		sim.shutdown()
	})
}

// newSimCluster returns a cluster whose nodes have not been started. It panics outside a bubble.
func newSimCluster(t *testing.T, size int, tuning nodeTuning) *simCluster {
	t.Helper()
	synctest.Wait()
	sim := newCluster(t, size, tuning, ramTempDir(t))
	sim.network = newSimNetwork(time.Millisecond)
	return sim
}

// newCluster returns a cluster without a network, which keeps its data in dir.
func newCluster(t testing.TB, size int, tuning nodeTuning, dir string) *simCluster {
	t.Helper()
	sim := &simCluster{
		t:                       t,
		ca:                      newTestCA(t),
		dir:                     dir,
		nodes:                   make(map[string]*Node),
		tuning:                  tuning,
		keks:                    keystest.NewKEKs([32]byte{1}),
		keySource:               keystest.NewSource(),
		editConfig:              func(*Config) {},
		editLeaderConfig:        func(*LeaderConfig) {},
		clocks:                  make(map[string]*skewedClock),
		nodeByDNSAddress:        make(map[netip.AddrPort]string),
		log:                     &simLog{},
		startTime:               time.Now(),
		lastSerials:             make(map[nodeZone]uint32),
		running:                 make(map[string]*Node),
		staleListeners:          make(map[string]state.State),
		checksumsByIndexAndNode: make(map[uint64]map[string]apply.Checksum),
		highestIndexByNode:      make(map[string]uint64),
		keyHistories:            make(map[string]*keyHistory),
		ackedIndexByTenant:      make(map[string]uint64),
		notCommittedTenants:     make(map[string]bool),
	}
	for i := range size + numSpareHosts {
		id := sim.newHost()
		if i < size {
			sim.expectedMembers = append(sim.expectedMembers, id)
		}
	}
	sim.initialMembers = slices.Clone(sim.members[:size])
	t.Cleanup(func() {
		sim.stopAll()
		sim.invariantWatchers.Wait()
		if t.Failed() {
			t.Log(sim.log.String())
		}
	})
	return sim
}

// newHost adds a host that is not a member, and returns the unused ID of its node.
func (sim *simCluster) newHost() string {
	sim.mu.Lock()
	defer sim.mu.Unlock()
	id := fmt.Sprintf("node-%d", len(sim.members)+1)
	sim.nodeByDNSAddress[simDNSAddress(len(sim.members))] = id
	sim.members = append(sim.members, Member{ID: id, Address: id + ":7300", Voter: true})
	sim.clocks[id] = &skewedClock{}
	return id
}

// newHostAt is like newHost, but the host takes the peer address of the node old.
func (sim *simCluster) newHostAt(old string) string {
	id := sim.newHost()
	sim.members[len(sim.members)-1].Address = sim.member(old).Address
	return id
}

// ramTempDir returns a temporary directory, in /dev/shm if that has enough space. Months of
// simulated time involve many syncs, which take real time on a disk.
func ramTempDir(t *testing.T) string {
	const minFree = 256 << 20
	free, _, err := statfs("/dev/shm")
	if err != nil || free < minFree {
		return t.TempDir()
	}
	dir, err := os.MkdirTemp("/dev/shm", "authd-virtual-")
	if err != nil {
		return t.TempDir()
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	return dir
}

// numSpareHosts is the number of simulated hosts that are not initial members and can join later.
const numSpareHosts = 2

func simDNSAddress(i int) netip.AddrPort {
	return netip.AddrPortFrom(netip.AddrFrom4([4]byte{192, 0, 2, byte(101 + i)}), 53)
}

// openNode opens a node without starting it.
func (sim *simCluster) openNode(id string) *Node {
	sim.t.Helper()
	sim.bootstrap(id)
	n, err := sim.openOnHost(id, sim.nodeConfig(id))
	must(sim.t, err)
	sim.nodes[id] = n
	return n
}

// openOnHost opens a node that uses the network and the clock of the given host.
func (sim *simCluster) openOnHost(host string, config Config) (*Node, error) {
	config.Network = sim.networkOf(host)
	tuning := sim.tuning
	clock := sim.clocks[host]
	clock.jumpBetween(time.Time{}, time.Time{}) // a new process has not seen earlier jumps
	tuning.clockJumpBetween = clock.jumpBetween
	n, err := openWithTuning(config, tuning)
	if err == nil {
		sim.attachLeaderJobs(n)
	}
	return n, err
}

// networkOf returns the network as seen from host. In real time it returns nil, which means TCP.
func (sim *simCluster) networkOf(host string) peer.Network {
	if sim.network == nil {
		return nil
	}
	return sim.network.forHost(host)
}

// start opens and starts nodes, as authd serve does.
func (sim *simCluster) start(ids ...string) {
	sim.t.Helper()
	for _, id := range ids {
		n := sim.openNode(id)
		sim.mu.Lock()
		if index := n.State().Index(); index < sim.highestIndexByNode[id] {
			sim.t.Errorf("%s: %s restarted at index %d, want at least its earlier index %d",
				sim.elapsed(), id, index, sim.highestIndexByNode[id])
		}
		sim.mu.Unlock()
		must(sim.t, n.Start())
		sim.register(n)
	}
}

// register adds a started node to the running ones.
func (sim *simCluster) register(n *Node) {
	id := n.config.ID
	for i, m := range sim.members {
		if m.ID == id && sim.network != nil {
			n.ServingNodes.SetDNSAddresses(simDNSAddress(i), simDNSAddress(i))
		}
	}
	sim.nodes[id] = n
	sim.mu.Lock()
	sim.running[id] = n
	sim.mu.Unlock()
	if sim.checksInvariants {
		sim.invariantWatchers.Go(func() { sim.watchInvariants(n) })
		sim.invariantWatchers.Go(func() { sim.useKeysHourly(n) })
	}
	sim.invariantWatchers.Go(func() { sim.markListeningWhenCaughtUp(n) })
}

// markListeningWhenCaughtUp marks the node's DNS listeners as open once it has caught up with its
// peers.
func (sim *simCluster) markListeningWhenCaughtUp(n *Node) {
	if required := n.QueryCatchUpIndex(n.ctx); required != NeverReachedIndex && n.WaitApplied(n.ctx, required) == nil {
		n.ServingNodes.SetListening(true)
	}
}

func (sim *simCluster) startAll() { sim.start(sim.memberIDs()...) }

// stop shuts a node down cleanly.
func (sim *simCluster) stop(id string) {
	sim.mu.Lock()
	delete(sim.running, id)
	sim.mu.Unlock()
	n := sim.nodes[id]
	delete(sim.nodes, id)
	if err := n.Close(timeoutContext(sim.t, 10*time.Second)); err != nil {
		sim.t.Logf("closing %s: %v", id, err)
	}
}

// kill stops a node without a leadership transfer, so that it appears to the others to have
// crashed.
func (sim *simCluster) kill(id string) {
	sim.nodes[id].fence.trip(errors.New("killed by the test"))
	sim.stop(id)
}

func (sim *simCluster) stopAll() {
	for id := range sim.nodes {
		sim.stop(id)
	}
}

// settle advances time until the started nodes, apart from the given ones, agree on a leader and
// have applied the same entries, and until nothing has changed for longer than the leader's jobs
// and the disk monitor pause. It returns the leader. A test that depends on a slower timer sleeps
// for that timer first.
func (sim *simCluster) settle(except ...*Node) *Node {
	sim.t.Helper()
	step := sim.tuning.heartbeatTimeout / 8
	quietPeriod := sim.tuning.heartbeatTimeout + 2*step
	var last agreement
	start, quietSince := time.Now(), time.Now()
	for ; ; synctest.Sleep(step) {
		current, err := sim.findAgreement(except)
		if err == nil && current != last {
			err = fmt.Errorf("the leader %s is still writing, at index %d", current.leader.config.ID, current.index)
		}
		last = current
		switch {
		case err == nil && time.Since(quietSince) >= quietPeriod:
			return current.leader
		case err != nil && time.Since(start) > 2*sim.maxElectionDuration():
			sim.t.Fatalf("%s: the cluster does not settle: %v", sim.elapsed(), err)
		case err != nil:
			quietSince = time.Now()
		}
	}
}

// An agreement is the leader that all nodes follow, and the index that all have applied.
type agreement struct {
	leader *Node
	index  uint64
}

// findAgreement returns the agreement of the started nodes, apart from the given ones, or an error
// that says why there is none.
func (sim *simCluster) findAgreement(except []*Node) (agreement, error) {
	nodes := slices.DeleteFunc(slices.Collect(maps.Values(sim.nodes)), func(n *Node) bool {
		return n.raft() == nil || slices.Contains(except, n)
	})
	i := slices.IndexFunc(nodes, (*Node).isLeader)
	if i < 0 {
		return agreement{}, errors.New("there is no leader")
	}
	leader, index := nodes[i], nodes[i].State().Index()
	for _, n := range nodes {
		if n.Leader() != leader.config.ID || n.State().Index() != index {
			return agreement{}, fmt.Errorf("%s follows %q at index %d with fence %v, want %s at index %d",
				n.config.ID, n.Leader(), n.State().Index(), n.fence.err(), leader.config.ID, index)
		}
	}
	return agreement{leader, index}, nil
}

// leader returns the node that leads now. It does not wait for an election.
func (sim *simCluster) leader() *Node {
	sim.t.Helper()
	for _, n := range sim.nodes {
		if n.isLeader() {
			return n
		}
	}
	sim.t.Fatalf("%s: there is no leader", sim.elapsed())
	return nil
}

// follower returns an open node that is not the leader.
func (sim *simCluster) follower() *Node {
	sim.t.Helper()
	leader := sim.leader()
	for _, n := range sim.nodes {
		if n != leader {
			return n
		}
	}
	sim.t.Fatalf("%s: there is no follower", sim.elapsed())
	return nil
}

// shutdown runs the final checks, stops all nodes and logs the statistics. A leaked goroutine fails
// the test.
func (sim *simCluster) shutdown() {
	sim.t.Helper()
	if !sim.splitBrain {
		sim.healAndVerify()
	}
	sim.stopAll()
	sim.invariantWatchers.Wait()
	c := sim.totals()
	sim.t.Logf("%s of simulated time: %d faults, %d elections, %d restarts, %d snapshot installs; writes: %d acknowledged, %d of them served by all, %d not committed, %d unknown; keys: %d activated, %d revoked, %d answers; %d states compared",
		time.Since(sim.startTime).Round(time.Minute), c.faults, c.elections, c.restarts, c.snapshotInstalls,
		c.ackedWrites, c.writesServedInDNS, c.notCommittedWrites,
		c.unknownOutcomeWrites, c.keysActivated, c.keysRevoked, c.answersChecked, c.statesChecked)
}

func (sim *simCluster) totals() simCounts {
	sim.mu.Lock()
	defer sim.mu.Unlock()
	c := sim.counts
	c.elections = sim.log.countOf("this node is now the leader")
	c.snapshotInstalls = sim.log.countOf("state replaced by a snapshot")
	return c
}

func (sim *simCluster) elapsed() string { return "after " + time.Since(sim.startTime).String() }

// waitUntil checks that ok becomes true within timeout, and stops the clock at that second. It is
// for events that take minutes or hours, for passing states, and for simulations whose faults never
// let the cluster settle. Other tests use [simCluster.settle].
func (sim *simCluster) waitUntil(desc string, timeout time.Duration, ok func() bool) {
	sim.t.Helper()
	for start := time.Now(); !ok(); time.Sleep(time.Second) {
		if time.Since(start) > timeout {
			sim.t.Fatalf("%s: timed out after %s waiting for %s", sim.elapsed(), timeout, desc)
		}
	}
}

// maxElectionDuration returns how long an election may take when a majority is connected.
func (sim *simCluster) maxElectionDuration() time.Duration { return 12 * sim.tuning.electionTimeout }

// leaderAmong returns the leader on which the running nodes among ids agree, or nil if there is
// none.
func (sim *simCluster) leaderAmong(ids ...string) *Node {
	var leader *Node
	for _, id := range ids {
		if n := sim.nodes[id]; n != nil && n.isLeader() {
			leader = n
		}
	}
	for _, id := range ids {
		if n := sim.nodes[id]; leader != nil && n != nil && n.Leader() != leader.config.ID {
			return nil
		}
	}
	return leader
}

// memberIDs returns the IDs of the nodes that take part in the cluster.
func (sim *simCluster) memberIDs() []string {
	sim.mu.Lock()
	defer sim.mu.Unlock()
	return slices.Clone(sim.expectedMembers)
}

func (sim *simCluster) memberIDsExcept(id string) []string {
	return slices.DeleteFunc(sim.memberIDs(), func(other string) bool { return other == id })
}

// waitLeader waits until the given nodes, or all if none are given, agree on a leader, and returns
// it.
func (sim *simCluster) waitLeader(ids ...string) (leader *Node) {
	sim.t.Helper()
	if len(ids) == 0 {
		ids = sim.memberIDs()
	}
	sim.waitUntil("a leader among "+strings.Join(ids, ", "), sim.maxElectionDuration(), func() bool {
		sim.wantNoneFenced()
		leader = sim.leaderAmong(ids...)
		return leader != nil
	})
	return leader
}

// isolate partitions a node from all others.
func (sim *simCluster) isolate(id string) {
	sim.partition(id, true, true)
}

func (sim *simCluster) heal() {
	for _, a := range sim.members {
		for _, b := range sim.members {
			sim.network.heal(a.ID, b.ID)
		}
	}
}

// trackedWrite adds a tenant through n, and records the reported outcome for later verification.
func (sim *simCluster) trackedWrite(n *Node, tenant string, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	results, index, err := n.Propose(ctx, Actor{ID: "test"}, accounts.AddTenant{ID: tenant, Name: tenant})
	sim.mu.Lock()
	defer sim.mu.Unlock()
	switch {
	case err == nil && results[0].Rejection != nil:
		sim.t.Errorf("%s: adding tenant %s was rejected: %v", sim.elapsed(), tenant, results[0].Rejection)
	case err == nil:
		sim.counts.ackedWrites++
		sim.ackedIndexByTenant[tenant] = index
	case errors.Is(err, ErrOutcomeUnknown):
		sim.counts.unknownOutcomeWrites++
	case errors.Is(err, ErrNotCommitted), errors.Is(err, ErrNoLeader):
		sim.counts.notCommittedWrites++
		sim.notCommittedTenants[tenant] = true
	default:
		sim.t.Errorf("%s: adding tenant %s = %v, want ErrOutcomeUnknown, ErrNotCommitted or ErrNoLeader",
			sim.elapsed(), tenant, err)
	}
	return err
}

// healAndVerify ends all faults and restarts all nodes. It then checks every node against the
// reported outcomes of all writes and restores.
func (sim *simCluster) healAndVerify() {
	sim.t.Helper()
	sim.heal()
	for _, id := range sim.memberIDs() {
		sim.clocks[id].setSkew(0)
		if sim.nodes[id] == nil {
			sim.start(id)
		}
	}
	sim.waitLeader()
	sim.backgroundOps.Wait()
	sim.waitUntil("a write", sim.maxElectionDuration(), func() bool {
		return sim.trackedWrite(sim.waitLeader(), fmt.Sprintf("settled-%d",
			len(sim.ackedIndexByTenant)), sim.maxElectionDuration()) == nil
	})
	sim.waitUntil("all nodes to serve the write", sim.maxElectionDuration(), func() bool {
		leader := sim.waitLeader()
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		return leader.ServingNodes.WaitPropagated(ctx, leader.State().Index()) == nil
	})
	synctest.Wait()
	sim.mu.Lock()
	defer sim.mu.Unlock()
	for id, n := range sim.nodes {
		wantZoneIndexConsistent(sim.t, n)
		if reasons := n.consistencyChecker.divergenceReasons(); len(reasons) > 0 {
			sim.t.Errorf("%s: %s reports %v, want no divergence", sim.elapsed(), id, reasons)
		}
		sim.wantKeysServed(id, n)
		sim.wantTenantsMatchOutcomes(id, n)
	}
}

// querySOA is the equivalent of [zone.Client.QuerySOA] on the simulated network.
func (sim *simCluster) querySOA(ctx context.Context, caller, server string, apex dnsdata.Name) (uint32, error) {
	address, err := netip.ParseAddrPort(server)
	if err != nil {
		return 0, err
	}
	sim.mu.Lock()
	id := sim.nodeByDNSAddress[address]
	sim.mu.Unlock()
	for sim.network.isCut(caller, id) {
		select {
		case <-time.After(time.Second):
		case <-ctx.Done():
			return 0, ctx.Err()
		}
	}
	sim.mu.Lock()
	n := sim.running[id]
	st, isStale := sim.staleListeners[id]
	sim.mu.Unlock()
	if n == nil || !n.ServingNodes.listening.Load() {
		return 0, syscall.ECONNREFUSED
	}
	if !isStale {
		st = n.State()
	}
	serial, _ := st.PlatformConfig().SerialOf(apex)
	return serial, nil
}

// lookupTXT passes a TXT query for name to dns in wire format, and parses the response (RFC 1035,
// section 4). It returns "" unless there is one record.
func lookupTXT(dns *zone.Responder, name dnsdata.Name) string {
	q := []byte{0, 1, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0}
	for label := range strings.SplitSeq(strings.TrimSuffix(name.String(), "."), ".") {
		q = append(append(q, byte(len(label))), label...)
	}
	q = append(q, 0, 0, 16, 0, 1) // TXT IN
	r := dns.Reply(nil, q, true)
	if rcode := r[3] & 15; rcode != 0 || binary.BigEndian.Uint16(r[6:]) != 1 {
		return ""
	}
	const fixed = 2 + 2 + 2 + 4 // compressed name, type, class and TTL
	r = r[len(q)+fixed:]
	var text strings.Builder
	for data := r[2 : 2+int(binary.BigEndian.Uint16(r))]; len(data) > 0; {
		n := 1 + int(data[0])
		text.Write(data[1:n])
		data = data[n:]
	}
	return text.String()
}
