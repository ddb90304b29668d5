package cluster

import (
	"context"
	"maps"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"authd/cluster/keyusage"
	"authd/cluster/state"
	"authd/internal/dnsprobe"
	"authd/zone"
)

// parentZone plays the zones above delegated domains, as one node sees them.
type parentZone struct {
	mu        sync.Mutex // guards what follows
	delegates map[zone.Name][]zone.ServerName
	asked     map[string]int // by node
}

// parentSeen is a dnscheck.Prober.
type parentSeen struct {
	*parentZone
	node string
}

func (p parentSeen) Trace(_ context.Context, r dnsprobe.TraceRequest) ([]dnsprobe.Trace, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.asked[p.node]++
	traces := make([]dnsprobe.Trace, len(r.Questions))
	for i, q := range r.Questions {
		v := dnsprobe.ServerView{Server: "ns.parent.test./192.0.2.1", Outcome: dnsprobe.OutcomeNXDomain, TTL: 300}
		if servers := p.delegates[q.Name]; q.Type == zone.TypeNS && len(servers) > 0 {
			v.Outcome = dnsprobe.OutcomeRecords
			for _, s := range servers {
				v.Records = append(v.Records, dnsprobe.RR{Type: zone.TypeNS, Name: s.Name, Value: s.Name.String()})
			}
		}
		traces[i] = dnsprobe.Trace{Question: q, Zone: q.Name.Parent(), Views: []dnsprobe.ServerView{v}}
	}
	return traces, nil
}

func (p parentSeen) ZoneCuts(context.Context, dnsprobe.Requester, zone.Name, zone.Name) ([]zone.Name, error) {
	return nil, nil
}

func (p parentSeen) IsBogus(context.Context, zone.Question) (bool, error) { return false, nil }

// Denial implements dnscheck.Prober.
func (parentSeen) NSECDenialTTL(context.Context, dnsprobe.Requester, zone.Name, zone.Name) (time.Duration, error) {
	return 0, nil
}

func (p *parentZone) delegate(d *state.Domain) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.delegates[d.Name] = d.Servers
}

func (p *parentZone) end(d *state.Domain) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.delegates, d.Name)
}

// askers are the nodes that asked since the last call.
func (p *parentZone) askers() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	ids := slices.Sorted(maps.Keys(p.asked))
	clear(p.asked)
	return ids
}

// A domain's records come and go while leaders do, and two nodes check before it loses its state.
func TestLeadersFollowACustomersDNSWithAnotherNodesEyes(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	synctest.Test(t, func(t *testing.T) {
		v, dns := newVirtual(t, 3, hourly()), &parentZone{delegates: map[zone.Name][]zone.ServerName{}, asked: map[string]int{}}
		leads := v.leads
		v.leads = func(c *LeaderConfig) {
			leads(c)
			c.Customers = parentSeen{dns, c.Node.c.ID}
		}
		v.startAll()
		seed(t, v.waitLeader())
		settle(t, v.waitLeader(), state.SetSettings{Settings: state.Settings{ClusterID: "test"}})
		v.withAuthority()
		leader := v.waitLeader()
		id := claim(t, leader, "send.customer.test.")
		in := func(s state.DomainState) func() bool {
			return func() bool {
				d, ok := leader.State().Domain(id)
				return ok && d.State == s
			}
		}
		time.Sleep(10 * time.Minute)
		for _, node := range v.ids() {
			if at, next, ok := v.leading(v.nodes[node]).LastDNSCheck(within(t, time.Minute), id); !ok || at == 0 || next == 0 {
				t.Errorf("%s says that the last check was at %d, and the next is at %d", node, at, next)
			}
		}
		if who := dns.askers(); len(who) != 3 {
			t.Errorf("the leader finds no records, and only %v have checked", who)
		}
		d, _ := leader.State().Domain(id)
		dns.delegate(d)
		v.wait("the verified domain", 5*time.Minute, in(state.DomainVerified))
		if who := dns.askers(); !slices.Equal(who, []string{leader.c.ID}) {
			t.Errorf("good news took the eyes of %v", who)
		}

		v.kill(leader.c.ID)
		leader = v.waitLeader(v.others(leader.c.ID)...)
		leader.KeyUsage.RecordDelivery(id, 1, keyusage.Signer{Token: "mail"}) // so it is checked hourly
		dns.end(d)
		v.wait("the degraded domain", 90*time.Minute, in(state.DomainDegraded))
		if who := dns.askers(); len(who) != 2 {
			t.Errorf("bad news took the eyes of %v", who)
		}
		dns.delegate(d)
		v.wait("the verified domain", 2*time.Hour, in(state.DomainVerified))
		v.end()
	})
}
