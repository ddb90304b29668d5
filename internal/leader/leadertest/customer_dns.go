package leadertest

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"authd/internal/dnscheck/dnsprobe"
	"authd/zone"
	"authd/zone/dnsdata"
)

// CustomerDNS simulates the DNS of all customers. Each zone is on two servers of one DNS
// provider.
type CustomerDNS struct {
	mu                      sync.Mutex
	CnameTargetByName       map[dnsdata.Name]dnsdata.Name // target of each CNAME record
	ZonesWithRecordsRemoved map[dnsdata.Name]bool         // zones whose records are removed, by registrable domain
	random                  *rand.Rand
	// TimeoutPercent is the percentage of checks that get no answer. BehaviorOfServer returns the
	// behavior of each server.
	TimeoutPercent   int
	BehaviorOfServer func(server int) ServerBehavior
	// HideAllRecords makes every record appear to be missing.
	HideAllRecords bool
	IsFirewalled   bool // a firewall drops all queries
	Queried        map[dnsdata.Name]bool
	// The servers of tenants whose names start with "slow" take SlowCheckTime for each check.
	NumSlowChecks atomic.Int32
}

const SlowCheckTime = 20 * time.Second

type ServerBehavior uint8

const (
	ServerWorking  ServerBehavior = iota
	ServerRefusing                // does not serve the zone
	ServerOutdated                // has an old copy of the zone, without the records
)

const numFakeProviders = 40

func newCustomerDNS(seed uint64) *CustomerDNS {
	return &CustomerDNS{
		CnameTargetByName: make(map[dnsdata.Name]dnsdata.Name), ZonesWithRecordsRemoved: make(map[dnsdata.Name]bool),
		Queried: make(map[dnsdata.Name]bool),
		random:  rand.New(rand.NewPCG(seed, 1)), BehaviorOfServer: func(int) ServerBehavior { return ServerWorking },
	}
}

// RegistrableDomainOf returns the last two labels of n, which is the registrable domain in these
// tests.
func RegistrableDomainOf(n dnsdata.Name) dnsdata.Name {
	for n.NumLabels() > 2 {
		n = n.Parent()
	}
	return n
}

// FirstProviderServerNumber returns the number of the first of a zone's two consecutive name
// servers.
func FirstProviderServerNumber(z dnsdata.Name) (first int) {
	sum := 0
	for i := range len(z) {
		sum = 31*sum + int(z[i])
	}
	return sum & 0xffff % numFakeProviders * 2
}

func NameServerName(n int) string { return fmt.Sprintf("ns%d.host.test./203.0.113.%d", n, n+1) }

// Trace implements dnscheck.Prober.
func (c *CustomerDNS) Trace(ctx context.Context, r dnsprobe.TraceRequest) ([]dnsprobe.Trace, error) {
	isForRecords := r.ZoneHint == "" && strings.Contains(r.Questions[0].Name.Host(), "._domainkey.")
	if strings.HasPrefix(r.Tenant, "slow") && isForRecords {
		c.NumSlowChecks.Add(1)
		select {
		case <-ctx.Done():
		case <-time.After(SlowCheckTime):
		}
		c.NumSlowChecks.Add(-1)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	z := RegistrableDomainOf(r.Questions[0].Name)
	first := FirstProviderServerNumber(z)
	c.Queried[z] = true
	unreachable := c.IsFirewalled || c.random.IntN(100) < c.TimeoutPercent
	traces := make([]dnsprobe.Trace, len(r.Questions))
	for i, q := range r.Questions {
		t := &traces[i]
		t.Question, t.Zone = q, z
		for server := first; server < first+2; server++ {
			behavior := c.BehaviorOfServer(server)
			if unreachable || behavior == ServerRefusing {
				t.ServerFailures = append(t.ServerFailures, NameServerName(server)+": no answer in time")
				continue
			}
			v := dnsprobe.ServerView{Server: NameServerName(server), Outcome: dnsprobe.OutcomeNXDomain, TTL: 300}
			hidden := c.ZonesWithRecordsRemoved[z] || c.HideAllRecords || behavior == ServerOutdated
			if to, ok := c.CnameTargetByName[q.Name]; ok && !hidden {
				v.Outcome = dnsprobe.OutcomeUnqueriedZone
				v.Aliases = []dnsdata.Name{to}
				v.TTL = 3600
			}
			isSendMX := q.Type == dnsdata.TypeMX && q.Name.FirstLabel() == "send"
			if q.Name.Host() == "_dmarc."+z.Host() || isSendMX {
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
func (c *CustomerDNS) StartAtTLD(ctx context.Context, _ dnsprobe.Requester, _ dnsdata.Name) (context.Context, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.IsFirewalled {
		return ctx, dnsprobe.ErrTLDUnreachable
	}
	return ctx, nil
}

// ZoneCuts implements dnscheck.Prober.
func (c *CustomerDNS) ZoneCuts(context.Context, dnsprobe.Requester, dnsdata.Name, dnsdata.Name) ([]dnsdata.Name, error) {
	return nil, nil
}

// IsBogus implements dnscheck.Prober.
func (c *CustomerDNS) IsBogus(context.Context, zone.Question) (bool, error) { return false, nil }

// ResolveTXT finds nothing.
func (c *CustomerDNS) ResolveTXT(context.Context, dnsdata.Name) []dnsprobe.RR { return nil }

// NSECDenialTTL implements dnscheck.Prober.
func (*CustomerDNS) NSECDenialTTL(context.Context,
	dnsprobe.Requester, dnsdata.Name, dnsdata.Name) (time.Duration, error) {
	return 0, nil
}

func (c *CustomerDNS) Locked(change func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	change()
}
