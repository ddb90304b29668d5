package cluster

import (
	"context"
	"io"
	"log/slog"
	"maps"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"authd/internal/dnscheck"
	"authd/internal/dnscheck/dnsprobe"
	"authd/internal/testenv"
	"authd/keys"
	"authd/state"
	"authd/zone"
	"authd/zone/dnsdata"
)

// Tests of whole nodes need the leader's jobs, but internal/leader imports this package. TestMain,
// in package cluster_test, therefore injects them through NewLeader.

// NewLeader creates the leader's jobs for a node and attaches them to it. TestMain sets it.
var NewLeader func(LeaderConfig) LeaderUnderTest

// LeaderConfig holds the fields of leader.Config that tests set.
type LeaderConfig struct {
	Node             *Node
	KEKs             keys.KEKStore
	Prober           dnscheck.Prober
	Logger           *slog.Logger
	Now              func() time.Time
	Random           io.Reader
	MaxRoundInterval time.Duration
	// DeliverWebhook is called for each webhook delivery and returns the HTTP status. If it is nil,
	// nothing is delivered.
	DeliverWebhook func(WebhookDelivery) (status int)
}

// A WebhookDelivery holds the fields of a webhook.Delivery that tests inspect.
type WebhookDelivery struct {
	ID     string
	Domain string
	Seq    uint64
}

// LeaderUnderTest is the part of *leader.Leader that tests use.
type LeaderUnderTest interface {
	PropagationWait() time.Duration
	VerifyDomain(ctx context.Context, id state.ID) (queries int, err error)
}

// enableLeaderJobs makes the nodes that are opened from now on run the leader's jobs.
func (sim *simCluster) enableLeaderJobs() { sim.newLeader = NewLeader }

// attachLeaderJobs creates the leader's jobs, if enabled, for a node that has not started yet.
func (sim *simCluster) attachLeaderJobs(n *Node) {
	sim.t.Helper()
	if sim.newLeader == nil {
		return
	}
	config := LeaderConfig{
		Node:             n,
		KEKs:             n.config.KEKs,
		Logger:           n.logger,
		Now:              n.Now,
		Random:           n.config.Random,
		MaxRoundInterval: sim.tuning.heartbeatTimeout, // minutes in long simulations, seconds otherwise
	}
	sim.editLeaderConfig(&config)
	sim.leaderJobs.Store(n, sim.newLeader(config))
}

// leaderJobsOf returns the jobs attached to n, whether or not n is the leader.
func (sim *simCluster) leaderJobsOf(n *Node) LeaderUnderTest {
	l, _ := sim.leaderJobs.Load(n)
	return l.(LeaderUnderTest)
}

// KEKFile is the content of a KEK file for test clusters.
const KEKFile = firstKEKLine

// A Sim lets tests in package cluster_test break a [simCluster].
type Sim struct {
	c *simCluster
	// These hold the ID of a node.
	fullDisk, unmountedDisk atomic.Value
}

// RunSim runs test in simulated time, on a cluster that has yet to boot. A third node has the
// address of the first name server.
func RunSim(t *testing.T, size int, test func(*testing.T, *Sim)) {
	synctest.Test(t, func(t *testing.T) {
		s := &Sim{c: newSimCluster(t, size, hourScaleTuning())}
		if size >= 3 {
			s.c.members[2].Address = "192.0.2.53:7300"
			s.c.initialMembers[2] = s.c.members[2]
		}
		s.c.tuning.statfs = func(dir string) (free, total uint64, err error) {
			if s.unmountedDisk.Load() == filepath.Base(dir) {
				return 0, 0, syscall.ENOENT
			}
			if s.fullDisk.Load() == filepath.Base(dir) {
				return 0, 1 << 40, nil
			}
			return 1 << 39, 1 << 40, nil
		}
		test(t, s)
	})
}

// UseProductionTiming makes Raft send its messages as often as in production, which costs more CPU
// time. It must be called before [Sim.Boot].
func (s *Sim) UseProductionTiming() { s.c.tuning.commitTimeout = defaultTuning().commitTimeout }

// Boot starts all nodes, and makes node-1 the leader.
func (s *Sim) Boot(newLeader func(LeaderConfig) LeaderUnderTest, edit func(*Config)) {
	s.c.newLeader = newLeader
	s.c.editConfig = edit
	s.c.startAll()
	s.c.settle()
	s.c.installCA()
	for n := s.c.waitLeader(); n != s.Node("node-1"); n = s.c.waitLeader() {
		must(s.c.t, n.Members.TransferLeadership(s.c.t.Context(), "node-1"))
	}
	time.Sleep(time.Minute)
}

func (s *Sim) Node(id string) *Node { return s.c.nodes[id] }
func (s *Sim) Start(ids ...string)  { s.c.start(ids...) }
func (s *Sim) Stop(id string)       { s.c.stop(id) }
func (s *Sim) Kill(id string)       { s.c.kill(id) }
func (s *Sim) Isolate(id string)    { s.c.isolate(id) }
func (s *Sim) Heal()                { s.c.heal() }
func (s *Sim) Replace(id string)    { (&mistakeSim{simCluster: s.c}).replace(id, s.Node("node-1")) }

// SetRoundTrip sets the network's delay between any two nodes.
func (s *Sim) SetRoundTrip(d time.Duration) { s.c.network.setLatency(d / 2) }

// FillDisk leaves no space on the given node's disk, and frees all others.
func (s *Sim) FillDisk(id string) { s.fullDisk.Store(id) }

// UnmountDisk hides the free space of the given node's disk, and of no other.
func (s *Sim) UnmountDisk(id string) { s.unmountedDisk.Store(id) }

// Cut drops the traffic between two nodes.
func (s *Sim) Cut(a, b string) {
	s.c.network.cut(a, b)
	s.c.network.cut(b, a)
}

// Clone starts a copy of a node on another machine.
func (s *Sim) Clone(id string) (stop func()) {
	m := &mistakeSim{simCluster: s.c}
	m.startClone(id, false)
	clone, done := m.clone, make(chan struct{})
	go func() {
		for ; ; time.Sleep(time.Second) {
			select {
			case <-done:
				return
			default:
				_ = clone.CheckMembership() // as authd serve does, which makes it connect
			}
		}
	}()
	stop = sync.OnceFunc(func() {
		close(done)
		time.Sleep(2 * time.Second)
		m.stopClone()
	})
	s.c.t.Cleanup(stop)
	return stop
}

// StallWrites makes a follower's disk hang during a write.
func (s *Sim) StallWrites(id string) (resume func()) {
	_, resume = stallDisk(s.c.t, &s.Node(id).diskFaultHooks.log)
	addTenant(s.c.t, s.Node("node-1"), "stalled")
	return resume
}

func (s *Sim) SetClocks(skew time.Duration, ids ...string) {
	for _, id := range ids {
		s.c.clocks[id].setSkew(skew)
	}
}

// Corrupt changes a node's state, and runs the hourly comparison.
func (s *Sim) Corrupt(id string) {
	corruptState(s.c.t, s.Node(id))
	_, err := s.Node("node-1").checkConsistency(timeoutContext(s.c.t, time.Minute))
	must(s.c.t, err)
}

// FailWrites makes a follower's disk fail during a write.
func (s *Sim) FailWrites(id string) {
	fail := func() error { return syscall.EIO }
	s.Node(id).diskFaultHooks.log.Store(&fail)
	addTenant(s.c.t, s.Node("node-1"), "unwritten")
}

// TakePeerPort listens on the address of a stopped node.
func (s *Sim) TakePeerPort(id string) io.Closer {
	l, err := s.c.network.forHost(id).Listen(s.c.t.Context(), s.c.member(id).Address)
	must(s.c.t, err)
	return l
}

// A fakeParentZone simulates the parent zones of delegated domains.
type fakeParentZone struct {
	mu           sync.Mutex // guards the fields below
	delegations  map[dnsdata.Name][]zone.ServerName
	tracesByNode map[string]int // number of traces, by node ID
}

// A parentZoneProber is the [dnscheck.Prober] through which one node queries a fakeParentZone.
type parentZoneProber struct {
	*fakeParentZone
	node string
}

func (p parentZoneProber) Trace(_ context.Context, r dnsprobe.TraceRequest) ([]dnsprobe.Trace, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.tracesByNode[p.node]++
	traces := make([]dnsprobe.Trace, len(r.Questions))
	for i, q := range r.Questions {
		v := dnsprobe.ServerView{Server: "ns.parent.test./192.0.2.1", Outcome: dnsprobe.OutcomeNXDomain, TTL: 300}
		if servers := p.delegations[q.Name]; q.Type == dnsdata.TypeNS && len(servers) > 0 {
			v.Outcome = dnsprobe.OutcomeRecords
			for _, s := range servers {
				v.Records = append(v.Records,
					dnsprobe.RR{Type: dnsdata.TypeNS, TargetName: s.Name, Value: s.Name.String()})
			}
		}
		traces[i] = dnsprobe.Trace{Question: q, Zone: q.Name.Parent(), Views: []dnsprobe.ServerView{v}}
	}
	return traces, nil
}

func (parentZoneProber) StartAtTLD(ctx context.Context, _ dnsprobe.Requester, _ dnsdata.Name) (context.Context, error) {
	return ctx, nil
}

func (p parentZoneProber) ZoneCuts(context.Context, dnsprobe.Requester, dnsdata.Name, dnsdata.Name) ([]dnsdata.Name, error) {
	return nil, nil
}

func (p parentZoneProber) IsBogus(context.Context, zone.Question) (bool, error) { return false, nil }

// ResolveTXT finds nothing.
func (p parentZoneProber) ResolveTXT(context.Context, dnsdata.Name) []dnsprobe.RR { return nil }

func (parentZoneProber) NSECDenialTTL(context.Context,
	dnsprobe.Requester, dnsdata.Name, dnsdata.Name) (time.Duration, error) {
	return 0, nil
}

func (p *fakeParentZone) delegate(d *state.Domain) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.delegations[d.Name] = d.Servers
}

func (p *fakeParentZone) undelegate(d *state.Domain) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.delegations, d.Name)
}

// takeQueryingNodes returns the sorted IDs of the nodes that sent queries since the last call.
func (p *fakeParentZone) takeQueryingNodes() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	ids := slices.Sorted(maps.Keys(p.tracesByNode))
	clear(p.tracesByNode)
	return ids
}

// A domain's delegation appears and disappears across a change of leader. Only the leader checks
// it, even at the request of a follower.
func TestDNSChecksFollowTheLeader(t *testing.T) {
	testenv.MarkSlow(t)
	synctest.Test(t, func(t *testing.T) {
		v := newSimCluster(t, 3, hourScaleTuning())
		dns := &fakeParentZone{delegations: map[dnsdata.Name][]zone.ServerName{}, tracesByNode: map[string]int{}}
		v.enableLeaderJobs()
		v.checksInvariants = true
		v.editLeaderConfig = func(c *LeaderConfig) {
			c.Prober = parentZoneProber{dns, c.Node.config.ID}
		}
		v.startAll()
		seedPlatform(t, v.settle())
		mustCommit(t, v.settle(), state.SetSettings{Settings: state.Settings{ClusterID: "test"}})
		v.installCA()
		leader := v.settle()
		id := addDomain(t, leader, "send.customer.test.")
		canSend := func() bool {
			d, _ := leader.State().Domain(id)
			return d.Problems().CanSend()
		}
		time.Sleep(time.Minute)
		d, _ := leader.State().Domain(id)
		dns.delegate(d)
		follower := v.nodes[v.memberIDsExcept(leader.config.ID)[0]]
		_, err := v.leaderJobsOf(follower).VerifyDomain(t.Context(), id)
		must(t, err)
		if d, _ := follower.State().Domain(id); d.State != state.DomainVerified {
			t.Errorf("state after VerifyDomain = %s, want verified", d.State)
		}
		v.waitUntil("the first key", 2*time.Second, canSend)
		if queried := dns.takeQueryingNodes(); !slices.Equal(queried, []string{leader.config.ID}) {
			t.Errorf("nodes that checked the records = %v, want only the leader", queried)
		}

		v.kill(leader.config.ID)
		leader = v.waitLeader(v.memberIDsExcept(leader.config.ID)...)
		dns.undelegate(d)
		v.waitUntil("the missing delegation to count", 90*time.Minute, func() bool { return !canSend() })
		dns.delegate(d)
		v.waitUntil("the domain to recover", 2*time.Hour, canSend)
		v.shutdown()
	})
}
