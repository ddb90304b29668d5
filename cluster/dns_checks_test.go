package cluster

import (
	"context"
	"maps"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"authd/internal/dnscheck/dnsprobe"
	"authd/state"
	"authd/zone"
	"authd/zone/dnsdata"
)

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
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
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
