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

// fakeCustomerDNS simulates the DNS of all customers. Each zone is on two servers of one DNS
// provider.
type fakeCustomerDNS struct {
	mu                      sync.Mutex
	cnameTargetByName       map[zone.Name]zone.Name // target of each CNAME record
	zonesWithRecordsRemoved map[zone.Name]bool      // zones whose records are removed, by registrable domain
	random                  *rand.Rand
	// timeoutPercent is the percentage of checks that get no answer. behaviorOfServer returns the
	// behavior of each server.
	timeoutPercent   int
	behaviorOfServer func(server int) serverBehavior
	// hideAllRecords makes every record appear to be missing. unreachableZones holds the zones that
	// no server answers for.
	hideAllRecords   bool
	unreachableZones map[zone.Name]bool
	traceCalls       []traceCall // one for each call of Trace
	// slowTenant is a tenant whose customers' servers take a minute to answer.
	slowTenant string
}

type serverBehavior uint8

const (
	serverWorking  serverBehavior = iota
	serverRefusing                // does not serve the zone
	serverOutdated                // has an old copy of the zone, without the records
)

type traceCall struct {
	at                time.Time
	tenant            string
	zone              zone.Name
	queriedAllServers bool // all servers were queried
}

const numFakeProviders = 40

func newFakeCustomerDNS(seed uint64) *fakeCustomerDNS {
	return &fakeCustomerDNS{
		cnameTargetByName: make(map[zone.Name]zone.Name), zonesWithRecordsRemoved: make(map[zone.Name]bool), unreachableZones: make(map[zone.Name]bool),
		random: rand.New(rand.NewPCG(seed, 1)), behaviorOfServer: func(int) serverBehavior { return serverWorking },
	}
}

// registrableDomainOf returns the last two labels of n, which is the registrable domain in these
// tests.
func registrableDomainOf(n zone.Name) zone.Name {
	for n.NumLabels() > 2 {
		n = n.Parent()
	}
	return n
}

// firstProviderServerNumber returns the number of the first of a zone's two consecutive name
// servers.
func firstProviderServerNumber(z zone.Name) (first int) {
	sum := 0
	for i := range len(z) {
		sum = 31*sum + int(z[i])
	}
	return sum & 0xffff % numFakeProviders * 2
}

func fakeNameServerName(n int) string { return fmt.Sprintf("ns%d.host.test./192.0.2.%d", n, n+1) }

// Trace implements dnscheck.Prober.
func (c *fakeCustomerDNS) Trace(ctx context.Context, r dnsprobe.TraceRequest) ([]dnsprobe.Trace, error) {
	if c.slowTenant != "" && r.Tenant == c.slowTenant {
		select {
		case <-ctx.Done():
		case <-time.After(time.Minute):
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	z := registrableDomainOf(r.Questions[0].Name)
	first := firstProviderServerNumber(z)
	c.traceCalls = append(c.traceCalls, traceCall{time.Now(), r.Tenant, z, r.ServersPerZone == 0})
	unreachable := c.unreachableZones[z] || c.random.IntN(100) < c.timeoutPercent
	traces := make([]dnsprobe.Trace, len(r.Questions))
	for i, q := range r.Questions {
		t := &traces[i]
		t.Question, t.Zone = q, z
		for server := first; server < first+2; server++ {
			behavior := c.behaviorOfServer(server)
			if unreachable || behavior == serverRefusing {
				t.ServerFailures = append(t.ServerFailures, fakeNameServerName(server)+": no answer in time")
				continue
			}
			v := dnsprobe.ServerView{Server: fakeNameServerName(server), Outcome: dnsprobe.OutcomeNXDomain, TTL: 300}
			if to, ok := c.cnameTargetByName[q.Name]; ok && !c.zonesWithRecordsRemoved[z] && !c.hideAllRecords && behavior != serverOutdated {
				v.Outcome = dnsprobe.OutcomeOwnZone
				v.Aliases = []zone.Name{to}
				v.TTL = 3600
			}
			t.Views = append(t.Views, v)
			if len(t.Views) == r.ServersPerZone {
				break
			}
		}
	}
	return traces, nil
}

// ZoneCuts implements dnscheck.Prober.
func (c *fakeCustomerDNS) ZoneCuts(context.Context, dnsprobe.Requester, zone.Name, zone.Name) ([]zone.Name, error) {
	return nil, nil
}

// IsBogus implements dnscheck.Prober.
func (c *fakeCustomerDNS) IsBogus(context.Context, zone.Question) (bool, error) { return false, nil }

// NSECDenialTTL implements dnscheck.Prober.
func (*fakeCustomerDNS) NSECDenialTTL(context.Context, dnsprobe.Requester, zone.Name, zone.Name) (time.Duration, error) {
	return 0, nil
}

func (c *fakeCustomerDNS) locked(change func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	change()
}

// These methods of fakeNode support DNS checks.

func (n *fakeNode) WaitApplied(context.Context, uint64) error { return nil }

// These methods of fakeNode support the rotator. They generate no keys or secrets.

func (n *fakeNode) NewRootSecret(io.Reader) (c nodes.PutSecret, err error) {
	return c, errors.New("fakeNode does not create secrets")
}

func (n *fakeNode) GenerateNextKeys(context.Context, fairqueue.Flow, state.ID, []keys.Algorithm) ([]keys.Material, error) {
	return nil, errors.New("fakeNode does not generate keys")
}

func (n *fakeNode) DomainsWithKeyFetches(_ context.Context, first, until int, _ int64) (ids []state.ID) {
	for _, id := range n.domainsWithFetchedKeys {
		if shard := int(id[0]); first <= shard && shard < until {
			ids = append(ids, id)
		}
	}
	return ids
}

// CallHelperNode calls one of the other nodes, encoding the request and reply as CBOR like a real
// node.
func (n *fakeNode) CallHelperNode(ctx context.Context, helperIndex int, req, reply any) bool {
	if len(n.otherNodes) == 0 {
		return false
	}
	body, err := cbor.Marshal(req)
	must(n.t, err)
	resp, err := n.otherNodes[helperIndex%len(n.otherNodes)].HandleHelperCall(ctx, body)
	if err != nil {
		return false
	}
	out, err := cbor.Marshal(resp)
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
	if n.noQuorum {
		return nil, 0, errors.New("no quorum")
	}
	n.numProposed += len(commands)
	entries := make([]state.Entry, len(commands))
	for i, c := range commands {
		entries[i] = state.Entry{At: time.Now().Unix(), Actor: ActorDNSChecks, Command: c}
	}
	st, results, _ := n.st.Apply(n.st.Index()+1, entries)
	n.st = st
	return results, st.Index(), nil
}

// proposedCommandCount returns the number of commands proposed so far.
func (n *fakeNode) proposedCommandCount() int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.numProposed
}

// A testCluster is a leader whose DNS checks run in virtual time, together with the nodes that
// confirm its results.
type testCluster struct {
	*fakeNode
	t           testing.TB
	customerDNS *fakeCustomerDNS
	leader      *Leader
	cancelTerm  context.CancelFunc
	termDone    chan struct{}
}

// newTestCluster returns a cluster with two platform zones, a pool and no domains. The leader
// queries dns, and there is one other node for each prober in helpers.
func newTestCluster(t testing.TB, dns *fakeCustomerDNS, helpers []dnscheck.Prober) *testCluster {
	t.Helper()
	l, n := newTestLeader(t, func(c *Config) { c.Prober, c.Now = dns, time.Now })
	l.term.Store(nil)
	policy := keys.DefaultPolicy()
	n.apply(
		state.SetSettings{Settings: state.Settings{ClusterID: "test", Brand: "acme"}},
		platform.PutZone{Apex: parseName(t, "p-dns.example."), Contact: parseName(t, "hostmaster.p-dns.test.")},
		platform.PutPool{ID: "default", Spec: platform.PoolSpec{SPF: []string{"ip4:192.0.2.0/24"}, SPFAll: "~all", RotationPolicy: policy}},
	)
	for _, prober := range helpers {
		helper, err := New(Config{Node: n, Serving: n, Keyring: n, KeyUsage: n, KEKs: l.cfg.KEKs, Logger: l.cfg.Logger, Now: l.cfg.Now, Random: l.cfg.Random, Prober: prober})
		must(t, err)
		n.otherNodes = append(n.otherNodes, helper)
	}
	return &testCluster{fakeNode: n, t: t, customerDNS: dns, leader: l}
}

// addDomains adds count domains in CNAME mode to tenant, each below its own registrable domain. If
// verified is set, they are verified and have all their records.
func (tc *testCluster) addDomains(tenant string, count int, verified bool) (ids []state.ID) {
	tc.t.Helper()
	return tc.addNamedDomains(tenant, count, verified, func(i int) string { return fmt.Sprintf("send.%s%d.test.", tenant, i) })
}

// addNamedDomains is like addDomains, with names chosen by nameOf. The IDs are spread evenly, as in
// production.
func (tc *testCluster) addNamedDomains(tenant string, count int, verified bool, nameOf func(i int) string) (ids []state.ID) {
	tc.t.Helper()
	if _, ok := tc.State().Accounts().Tenant(tenant); !ok {
		tc.apply(accounts.AddTenant{ID: tenant, Name: tenant})
	}
	for i := range count {
		var id state.ID
		binary.BigEndian.PutUint64(id[:8], uint64(tc.State().DomainCount()+1)*0x9e3779b97f4a7c15)
		binary.BigEndian.PutUint64(id[8:], uint64(i)+1)
		name := parseName(tc.t, nameOf(i))
		tc.apply(state.AddDomain{ID: id, Name: name, Mode: zone.ModeCNAME, Tenant: tenant, Pool: "default", RegisteredDomain: registrableDomainOf(name), PurchasedDomain: registrableDomainOf(name), ActiveKeys: []keys.Material{{
			Algorithm: keys.RSA2048, SealedForKeyID: 1, Payload: "v=DKIM1; k=rsa; p=" + id.String(), SealedPrivateKey: []byte("sealed key of " + id.String()),
		}}})
		ids = append(ids, id)
		tc.apply(state.StepKey{Domain: id, Step: keys.Step{Kind: keys.StepConfirm, Algorithm: keys.RSA2048, KeyID: 1}})
		if verified {
			tc.addCustomerRecords(id)
			tc.apply(tc.allFoundObservation(id))
		}
	}
	return ids
}

// addCustomerRecords simulates the customer adding all required records.
func (tc *testCluster) addCustomerRecords(id state.ID) {
	d, _ := tc.State().Domain(id)
	tc.customerDNS.locked(func() {
		for _, r := range d.CustomerRecords() {
			tc.customerDNS.cnameTargetByName[r.Owner] = r.Target
		}
		delete(tc.customerDNS.zonesWithRecordsRemoved, registrableDomainOf(d.Name))
	})
}

// allFoundObservation returns the command for a check that found all of a domain's records.
func (tc *testCluster) allFoundObservation(id state.ID) state.RecordDNSCheck {
	d, _ := tc.State().Domain(id)
	c := state.RecordDNSCheck{ID: id, Records: make([]state.ObservedRecord, d.NumRecordsToCheck()), SigningScopeLabelCount: uint8(d.RegisteredDomain.NumLabels())}
	for i := range c.Records {
		c.Records[i] = state.ObservedRecord{Status: state.StatusFound, ProvesOwnership: i < len(d.Targets.Keys)}
	}
	return c
}

// removeCustomerRecords simulates the customer removing all records.
func (tc *testCluster) removeCustomerRecords(id state.ID) {
	d, _ := tc.State().Domain(id)
	tc.customerDNS.locked(func() { tc.customerDNS.zonesWithRecordsRemoved[registrableDomainOf(d.Name)] = true })
}

func (tc *testCluster) stateOf(id state.ID) state.DomainState {
	d, ok := tc.State().Domain(id)
	if !ok {
		return 0
	}
	return d.State
}

// startTerm starts a term in which only the DNS checks run, and the parent checks if they are
// configured.
func (tc *testCluster) startTerm() {
	ctx, cancel := context.WithCancel(context.Background())
	tm := &term{Config: tc.leader.cfg, leader: tc.leader, ctx: ctx}
	tm.dnsChecker = newDNSChecker(tm)
	tm.parentChecker = &parentChecker{term: tm}
	tm.rotator = newRotator(tm)
	tc.leader.term.Store(tm)
	tc.cancelTerm, tc.termDone = cancel, make(chan struct{})
	tm.wg.Go(tm.dnsChecker.run)
	if tm.QueryParentZone != nil {
		tm.wg.Go(tm.parentChecker.run)
	}
	go func() {
		defer close(tc.termDone)
		tm.wg.Wait()
		tc.leader.endTerm(tm)
	}()
}

func (tc *testCluster) endTerm() {
	tc.cancelTerm()
	<-tc.termDone
}
