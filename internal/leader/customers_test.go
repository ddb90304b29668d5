package leader

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/fxamacker/cbor/v2"

	"authd/cluster"
	"authd/cluster/fairqueue"
	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/cluster/state/nodes"
	"authd/cluster/state/platform"
	"authd/internal/dnscheck"
	"authd/internal/dnsprobe"
	"authd/keys"
	"authd/zone"
)

// customers plays the customers' DNS. Each zone is on two servers of a DNS host.
type customers struct {
	mu     sync.Mutex
	leads  map[zone.Name]zone.Name // where their aliases lead
	gone   map[zone.Name]bool      // zones without the aliases, by registrable name
	random *rand.Rand
	// timeouts is how many of a hundred checks get no answer. lame has, for each server, what is
	// wrong with it.
	timeouts int
	lame     func(server int) lameness
	// blind: all aliases seem to be gone. dead: the zones that nobody serves any more.
	blind  bool
	dead   map[zone.Name]bool
	checks []asked // that asked for keys
	// slow is a tenant whose customers' servers never answer in time.
	slow string
}

type lameness uint8

const (
	working  lameness = iota
	refusing          // it does not serve the zone
	outdated          // it has an old copy of the zone, without the aliases
)

type asked struct {
	at     time.Time
	tenant string
	zone   zone.Name
	whole  bool // all servers
}

const fakeHosts = 40

func newCustomers(seed uint64) *customers {
	return &customers{
		leads: make(map[zone.Name]zone.Name), gone: make(map[zone.Name]bool), dead: make(map[zone.Name]bool),
		random: rand.New(rand.NewPCG(seed, 1)), lame: func(int) lameness { return working },
	}
}

// zoneOf is the registrable name, of two labels.
func zoneOf(n zone.Name) zone.Name {
	for n.NumLabels() > 2 {
		n = n.Parent()
	}
	return n
}

// serversOf are the two servers of a zone.
func serversOf(z zone.Name) (first int) {
	sum := 0
	for i := range len(z) {
		sum = 31*sum + int(z[i])
	}
	return sum & 0xffff % fakeHosts * 2
}

func serverName(n int) string { return fmt.Sprintf("ns%d.host.test./192.0.2.%d", n, n+1) }

// Trace implements dnscheck.Prober.
func (c *customers) Trace(ctx context.Context, r dnsprobe.TraceRequest) ([]dnsprobe.Trace, error) {
	if c.slow != "" && r.Tenant == c.slow {
		select {
		case <-ctx.Done():
		case <-time.After(time.Minute):
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	z := zoneOf(r.Questions[0].Name)
	first := serversOf(z)
	c.checks = append(c.checks, asked{time.Now(), r.Tenant, z, r.ServersPerZone == 0})
	silent := c.dead[z] || c.random.IntN(100) < c.timeouts
	traces := make([]dnsprobe.Trace, len(r.Questions))
	for i, q := range r.Questions {
		t := &traces[i]
		t.Question, t.Zone = q, z
		for server := first; server < first+2; server++ {
			how := c.lame(server)
			if silent || how == refusing {
				t.Failures = append(t.Failures, serverName(server)+": no answer in time")
				continue
			}
			v := dnsprobe.ServerView{Server: serverName(server), Outcome: dnsprobe.OutcomeNXDomain, TTL: 300}
			if to, ok := c.leads[q.Name]; ok && !c.gone[z] && !c.blind && how != outdated {
				v.Outcome, v.Aliases, v.TTL = dnsprobe.OutcomeOwnZone, []zone.Name{to}, 3600
			}
			if t.Views = append(t.Views, v); len(t.Views) == r.ServersPerZone {
				break
			}
		}
	}
	return traces, nil
}

// Cuts implements dnscheck.Prober.
func (c *customers) ZoneCuts(context.Context, dnsprobe.Requester, zone.Name, zone.Name) ([]zone.Name, error) {
	return nil, nil
}

// Bogus implements dnscheck.Prober.
func (c *customers) IsBogus(context.Context, zone.Question) (bool, error) { return false, nil }

// Denial implements dnscheck.Prober.
func (*customers) NSECDenialTTL(context.Context, dnsprobe.Requester, zone.Name, zone.Name) (time.Duration, error) {
	return 0, nil
}

func (c *customers) set(change func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	change()
}

// Of fakeNode, what DNS checks need.

func (n *fakeNode) WaitApplied(context.Context, uint64) error { return nil }

// Of fakeNode, what rotations need. It makes no keys and no secrets.

func (n *fakeNode) ClockTrusted() bool { return true }

func (n *fakeNode) NewRootSecret(io.Reader) (c nodes.PutSecret, err error) {
	return c, errors.New("nothing is sealed here")
}

func (n *fakeNode) GenerateNextKeys(context.Context, fairqueue.Flow, state.ID, []keys.Algorithm) ([]keys.Material, error) {
	return nil, errors.New("no key is made here")
}

func (n *fakeNode) FetchedDomains(_ context.Context, first, until int, _ int64) (ids []state.ID) {
	for _, id := range n.active {
		if share := int(id[0]); first <= share && share < until {
			ids = append(ids, id)
		}
	}
	return ids
}

// AskHelper asks one of the other nodes, through CBOR as between real ones.
func (n *fakeNode) CallHelper(ctx context.Context, turn int, ask, reply any) bool {
	if len(n.others) == 0 {
		return false
	}
	body, err := cbor.Marshal(ask)
	must(n.t, err)
	said, err := n.others[turn%len(n.others)].HandleHelperCall(ctx, body)
	if err != nil {
		return false
	}
	out, err := cbor.Marshal(said)
	must(n.t, err)
	must(n.t, cbor.Unmarshal(out, reply))
	return true
}

func (n *fakeNode) Propose(ctx context.Context, _ cluster.Actor, commands ...state.Command) ([]state.Result, uint64, error) {
	if err := ctx.Err(); err != nil {
		return nil, 0, err
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.stuck {
		return nil, 0, errors.New("no majority")
	}
	n.entries += len(commands)
	entries := make([]state.Entry, len(commands))
	for i, c := range commands {
		entries[i] = state.Entry{At: time.Now().Unix(), Actor: ActorDNSChecks, Command: c}
	}
	m, results, _ := n.machine.Apply(n.machine.Index()+1, entries)
	n.machine = m
	return results, m.Index(), nil
}

// entryCount returns the number of commands proposed so far.
func (n *fakeNode) entryCount() int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.entries
}

// testCluster is a leader whose DNS checks run in a bubble of virtual time, with others that help it.
type testCluster struct {
	*fakeNode
	t      testing.TB
	dns    *customers
	leader *Leader
	end    context.CancelFunc
	done   chan struct{}
}

// newPlatform has domains in mode cname, as many of each tenant as are given. All of them are verified
// and have all records, unless they are pending. Each helper sees DNS with eyes of its own.
func newPlatform(t testing.TB, dns *customers, helpers []dnscheck.Prober) *testCluster {
	t.Helper()
	l, n := newLeader(t, func(c *Config) { c.Prober, c.Now = dns, time.Now })
	l.term.Store(nil)
	policy := keys.DefaultPolicy()
	n.apply(
		state.SetSettings{Settings: state.Settings{ClusterID: "test", Brand: "acme"}},
		platform.PutZone{Apex: parseName(t, "p-dns.example."), Contact: parseName(t, "hostmaster.p-dns.test.")},
		platform.PutPool{ID: "default", Spec: platform.PoolSpec{SPF: []string{"ip4:192.0.2.0/24"}, SPFAll: "~all", Policy: policy}},
	)
	for _, eyes := range helpers {
		helper, err := New(Config{Node: n, Serving: n, Keyring: n, KeyUsage: n, KEKs: l.c.KEKs, Logger: l.c.Logger, Now: l.c.Now, Random: l.c.Random, Prober: eyes})
		must(t, err)
		n.others = append(n.others, helper)
	}
	return &testCluster{fakeNode: n, t: t, dns: dns, leader: l}
}

// add gives a tenant more domains, each below a registered one of its own.
func (p *testCluster) add(tenant string, count int, verified bool) (ids []state.ID) {
	p.t.Helper()
	return p.addNamed(tenant, count, verified, func(i int) string { return fmt.Sprintf("send.%s%d.test.", tenant, i) })
}

// addNamed gives a tenant more domains. IDs are spread as those of production.
func (p *testCluster) addNamed(tenant string, count int, verified bool, called func(i int) string) (ids []state.ID) {
	p.t.Helper()
	if _, ok := p.State().Accounts().Tenant(tenant); !ok {
		p.apply(accounts.AddTenant{ID: tenant, Name: tenant})
	}
	for i := range count {
		var id state.ID
		binary.BigEndian.PutUint64(id[:8], uint64(p.State().DomainCount()+1)*0x9e3779b97f4a7c15)
		binary.BigEndian.PutUint64(id[8:], uint64(i)+1)
		name := parseName(p.t, called(i))
		p.apply(state.AddDomain{ID: id, Name: name, Mode: zone.ModeCNAME, Tenant: tenant, Pool: "default", RegisteredDomain: zoneOf(name), PaidDomain: zoneOf(name), Active: []keys.Material{{
			Algorithm: keys.RSA2048, ID: 1, Payload: "v=DKIM1; k=rsa; p=" + id.String(), Sealed: []byte("sealed key of " + id.String()),
		}}})
		ids = append(ids, id)
		p.apply(state.StepKey{Domain: id, Step: keys.Step{Kind: keys.StepConfirm, Algorithm: keys.RSA2048, KeyID: 1}})
		if verified {
			p.point(id)
			p.apply(p.found(id))
		}
	}
	return ids
}

// point has a customer add all records.
func (p *testCluster) point(id state.ID) {
	d, _ := p.State().Domain(id)
	p.dns.set(func() {
		for _, r := range d.CustomerRecords() {
			p.dns.leads[r.Owner] = r.Target
		}
		delete(p.dns.gone, zoneOf(d.Name))
	})
}

// found is a check that found all records.
func (p *testCluster) found(id state.ID) state.RecordDNSCheck {
	d, _ := p.State().Domain(id)
	c := state.RecordDNSCheck{ID: id, Records: make([]state.ObservedRecord, d.ObservedCount()), ScopeLabels: uint8(d.RegisteredDomain.NumLabels())}
	for i := range c.Records {
		c.Records[i] = state.ObservedRecord{Status: state.StatusFound, ProvesOwnership: i < len(d.Targets.Keys)}
	}
	return c
}

// unpoint has a customer remove all records.
func (p *testCluster) unpoint(id state.ID) {
	d, _ := p.State().Domain(id)
	p.dns.set(func() { p.dns.gone[zoneOf(d.Name)] = true })
}

func (p *testCluster) stateOf(id state.ID) state.DomainState {
	d, ok := p.State().Domain(id)
	if !ok {
		return 0
	}
	return d.State
}

// lead begins a term, in which only DNS checks run.
func (p *testCluster) lead() {
	ctx, end := context.WithCancel(context.Background())
	of := &term{Config: p.leader.c, leader: p.leader, ctx: ctx}
	of.dnsChecks, of.parents, of.rotator = newDNSChecks(of), &parentChecks{term: of}, newRotator(of)
	p.leader.term.Store(of)
	p.end, p.done = end, make(chan struct{})
	of.wg.Go(of.dnsChecks.run)
	if of.QueryParent != nil {
		of.wg.Go(of.parents.run)
	}
	go func() {
		defer close(p.done)
		of.wg.Wait()
		p.leader.ended(of)
	}()
}

func (p *testCluster) fall() {
	p.end()
	<-p.done
}
