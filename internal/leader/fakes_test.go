package leader

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"authd/cluster"
	"authd/internal/dnscheck/dnsprobe"
	"authd/keys"
	"authd/state"
	"authd/state/accounts"
	"authd/state/health"
	"authd/state/nodes"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// fakeCustomerDNS simulates the DNS of all customers. Each zone is on two servers of one DNS
// provider.
type fakeCustomerDNS struct {
	mu                      sync.Mutex
	cnameTargetByName       map[dnsdata.Name]dnsdata.Name // target of each CNAME record
	zonesWithRecordsRemoved map[dnsdata.Name]bool         // zones whose records are removed, by registrable domain
	random                  *rand.Rand
	// timeoutPercent is the percentage of checks that get no answer. behaviorOfServer returns the
	// behavior of each server.
	timeoutPercent   int
	behaviorOfServer func(server int) serverBehavior
	// hideAllRecords makes every record appear to be missing.
	hideAllRecords bool
	isFirewalled   bool // a firewall drops all queries
	queried        map[dnsdata.Name]bool
	// The servers of tenants whose names start with "slow" take slowCheckTime for each check.
	numSlowChecks atomic.Int32
}

const slowCheckTime = 20 * time.Second

type serverBehavior uint8

const (
	serverWorking  serverBehavior = iota
	serverRefusing                // does not serve the zone
	serverOutdated                // has an old copy of the zone, without the records
)

const numFakeProviders = 40

func newFakeCustomerDNS(seed uint64) *fakeCustomerDNS {
	return &fakeCustomerDNS{
		cnameTargetByName: make(map[dnsdata.Name]dnsdata.Name), zonesWithRecordsRemoved: make(map[dnsdata.Name]bool),
		queried: make(map[dnsdata.Name]bool),
		random:  rand.New(rand.NewPCG(seed, 1)), behaviorOfServer: func(int) serverBehavior { return serverWorking },
	}
}

// registrableDomainOf returns the last two labels of n, which is the registrable domain in these
// tests.
func registrableDomainOf(n dnsdata.Name) dnsdata.Name {
	for n.NumLabels() > 2 {
		n = n.Parent()
	}
	return n
}

// firstProviderServerNumber returns the number of the first of a zone's two consecutive name
// servers.
func firstProviderServerNumber(z dnsdata.Name) (first int) {
	sum := 0
	for i := range len(z) {
		sum = 31*sum + int(z[i])
	}
	return sum & 0xffff % numFakeProviders * 2
}

func fakeNameServerName(n int) string { return fmt.Sprintf("ns%d.host.test./203.0.113.%d", n, n+1) }

// Trace implements dnscheck.Prober.
func (c *fakeCustomerDNS) Trace(ctx context.Context, r dnsprobe.TraceRequest) ([]dnsprobe.Trace, error) {
	isForRecords := r.ZoneHint == "" && strings.Contains(r.Questions[0].Name.Host(), "._domainkey.")
	if strings.HasPrefix(r.Tenant, "slow") && isForRecords {
		c.numSlowChecks.Add(1)
		select {
		case <-ctx.Done():
		case <-time.After(slowCheckTime):
		}
		c.numSlowChecks.Add(-1)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	z := registrableDomainOf(r.Questions[0].Name)
	first := firstProviderServerNumber(z)
	c.queried[z] = true
	unreachable := c.isFirewalled || c.random.IntN(100) < c.timeoutPercent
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
			hidden := c.zonesWithRecordsRemoved[z] || c.hideAllRecords || behavior == serverOutdated
			if to, ok := c.cnameTargetByName[q.Name]; ok && !hidden {
				v.Outcome = dnsprobe.OutcomeUnqueriedZone
				v.Aliases = []dnsdata.Name{to}
				v.TTL = 3600
			}
			if q.Name.Host() == "_dmarc."+z.Host() || q.Type == dnsdata.TypeMX && q.Name.FirstLabel() == "send" {
				v.Outcome = dnsprobe.OutcomeRecords
				v.Records = []dnsprobe.RR{{Type: q.Type, TargetName: z, TXTStrings: []string{"v=DMARC1; p=none"}}}
			}
			t.Views = append(t.Views, v)
			if len(t.Views) == r.ServersPerZone {
				break
			}
		}
	}
	return traces, nil
}

// StartAtTLD implements dnscheck.Prober.
func (c *fakeCustomerDNS) StartAtTLD(ctx context.Context, _ dnsprobe.Requester, _ dnsdata.Name) (context.Context, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.isFirewalled {
		return ctx, dnsprobe.ErrTLDUnreachable
	}
	return ctx, nil
}

// ZoneCuts implements dnscheck.Prober.
func (c *fakeCustomerDNS) ZoneCuts(context.Context, dnsprobe.Requester, dnsdata.Name, dnsdata.Name) ([]dnsdata.Name, error) {
	return nil, nil
}

// IsBogus implements dnscheck.Prober.
func (c *fakeCustomerDNS) IsBogus(context.Context, zone.Question) (bool, error) { return false, nil }

// ResolveTXT finds nothing.
func (c *fakeCustomerDNS) ResolveTXT(context.Context, dnsdata.Name) []dnsprobe.RR { return nil }

// NSECDenialTTL implements dnscheck.Prober.
func (*fakeCustomerDNS) NSECDenialTTL(context.Context,
	dnsprobe.Requester, dnsdata.Name, dnsdata.Name) (time.Duration, error) {
	return 0, nil
}

func (c *fakeCustomerDNS) locked(change func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	change()
}

// These methods of fakeNode support DNS checks.

func (n *fakeNode) WaitApplied(context.Context, uint64) error { return nil }

// These methods of fakeNode support the key jobs. They generate no keys or secrets.

func (n *fakeNode) NewRootSecret(io.Reader) (c nodes.PutSecret, err error) {
	return c, errors.New("fakeNode does not create secrets")
}

func (n *fakeNode) GenerateKeys(context.Context, state.ID, []keys.Algorithm, bool) ([]keys.Key, error) {
	return nil, errors.New("fakeNode does not generate keys")
}

func (n *fakeNode) CallHelperNode(context.Context, any, any) bool { return false }

func (n *fakeNode) Propose(ctx context.Context, _ cluster.Actor,
	commands ...state.Command) ([]state.Result, uint64, error) {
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

// A testCluster is a leader whose DNS checks run in virtual time.
type testCluster struct {
	*fakeNode
	t           testing.TB
	customerDNS *fakeCustomerDNS
	leader      *Leader
	cancelTerm  context.CancelFunc
	termDone    chan struct{}
}

// newTestCluster returns a cluster with two platform zones, a pool and no domains. The leader
// queries dns.
func newTestCluster(t testing.TB, dns *fakeCustomerDNS) *testCluster {
	t.Helper()
	l, n := newTestLeader(t, func(c *Config) { c.Prober, c.Now = dns, time.Now })
	l.term.Store(nil)
	policy := keys.DefaultPolicy()
	n.apply(
		state.SetSettings{Settings: state.Settings{ClusterID: "test", Brand: "acme"}},
		platform.PutZone{Apex: parseName(t, "p-dns.example."), Contact: parseName(t, "hostmaster.p-dns.test.")},
		platform.PutPool{ID: "default", Spec: platform.PoolSpec{
			SPF: []string{"ip4:192.0.2.0/24"}, SPFAll: "~all", RotationPolicy: policy,
			MX: []zone.MX{{Preference: 10, Host: parseName(t, "mx.p-dns.test.")}},
		}},
	)
	return &testCluster{fakeNode: n, t: t, customerDNS: dns, leader: l}
}

// addDomains adds count domains in CNAME mode to tenant, each below its own registrable domain. If
// verified is set, they are verified and have all their records.
func (tc *testCluster) addDomains(tenant string, count int, verified bool) (ids []state.ID) {
	tc.t.Helper()
	return tc.addNamedDomains(tenant, count, verified, func(i int) string {
		return fmt.Sprintf("send.%s%d.test.", tenant, i)
	})
}

// addNamedDomains is like addDomains, with names chosen by nameOf. The IDs are spread evenly, as in
// production.
func (tc *testCluster) addNamedDomains(tenant string, count int,
	verified bool, nameOf func(i int) string) (ids []state.ID) {
	tc.t.Helper()
	if tc.cancelTerm != nil {
		synctest.Wait() // the leader must not see the temporary settings
	}
	if _, ok := tc.State().Accounts().Tenant(tenant); !ok {
		tc.apply(accounts.AddTenant{ID: tenant, Name: tenant})
	}
	// Without verification, a new domain's records count as found, and its key signs at once.
	settings := tc.State().Settings()
	defer tc.apply(state.SetSettings{Settings: settings})
	settings.VerificationDisabled = verified
	tc.apply(state.SetSettings{Settings: settings})
	for i := range count {
		var id state.ID
		binary.BigEndian.PutUint64(id[:8], uint64(tc.State().DomainCount()+1)*0x9e3779b97f4a7c15)
		binary.BigEndian.PutUint64(id[8:], uint64(i)+1)
		name := parseName(tc.t, nameOf(i))
		tc.apply(state.AddDomain{
			ID: id, Name: name, Mode: zone.ModeCNAME, Tenant: tenant, Pool: "default",
			RegisteredDomain: registrableDomainOf(name), PurchasedDomain: registrableDomainOf(name),
			Keys: []keys.Key{{Payload: "v=DKIM1; k=rsa; p=" + id.String(), SealedPrivateKey: []byte("sealed")}},
		})
		ids = append(ids, id)
		if verified {
			tc.addCustomerRecords(id)
			answered := []health.Finding{{Subject: health.Servers, Result: health.Good}, {Subject: health.Policy, Result: health.Good}}
			tc.apply(state.NewDNSCheck(tc.domain(id), health.Check{Findings: answered}))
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

func (tc *testCluster) domain(id state.ID) *state.Domain {
	d, _ := tc.State().Domain(id)
	return d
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
	tm.keyJob = newKeyJob(tm)
	tc.leader.term.Store(tm)
	tc.cancelTerm, tc.termDone = cancel, make(chan struct{})
	tm.wg.Go(tm.dnsChecker.run)
	if tm.QueryParentZone != nil {
		tm.wg.Go(tm.parentChecker.run)
	}
	go func() {
		defer close(tc.termDone)
		tm.wg.Wait()
		tc.leader.term.Store(nil)
	}()
}

func (tc *testCluster) endTerm() {
	tc.cancelTerm()
	<-tc.termDone
}
