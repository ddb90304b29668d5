package domains

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver/request"
	"authd/internal/dnscheck"
	"authd/internal/dnscheck/dnsprobe"
	"authd/state"
	"authd/zone"
	"authd/zone/dnsdata"
)

// A DNSChecker queries customers' DNS on behalf of requests, within each tenant's limit.
type DNSChecker struct {
	*request.Writer
	leader  Leader
	prober  dnscheck.Prober
	limiter *request.RateLimiter
	now     func() time.Time
}

// Verify has the leader check d, and returns once this node's state has the result. Whatever is wrong
// with the customer's DNS is a problem of the domain, not an error. If ctx ends first, the leader
// still finishes the check.
func (c *DNSChecker) Verify(ctx context.Context, d *state.Domain) error {
	charge, err := c.admitQueries(c.LocalNode.State(), d.Tenant)
	if err != nil {
		return err
	}
	queries, err := c.leader.VerifyDomain(ctx, d.ID)
	if ctx.Err() != nil {
		queries = dnsprobe.MaxQueriesPerCheck // a client must not gain by hanging up
	}
	charge(max(queries, queriesPerAllowedChange)) // each check may write a log entry
	if err == nil {
		return nil
	}
	code := api.CodeOutcomeUnknown
	if errors.Is(err, cluster.ErrNoLeader) {
		code = api.CodeNoLeader
	}
	if request.FromContext(ctx).Caller.IsOutsider() {
		err = errors.New("the platform is temporarily unavailable")
	}
	const format = "the DNS check of %s has no result yet: %v; try again"
	return request.Errorf(http.StatusServiceUnavailable, code, "", format, d.Name.Host(), err).
		WithHeader("Retry-After", "5")
}

// A DNS check queries resolvers and other parties' name servers, and the owner of a zone controls
// how many queries that takes. The queries are therefore charged to the domain's tenant, regardless
// of whose token requested the check. A tenant may cause queriesPerAllowedChange queries for
// each change in its hourly limit, which makes at most 72,000 per hour and 360 per second on one
// node. Most checks take 20 to 60. queryLimitKeyPrefix is the prefix of the rate limiter's keys.
const (
	queriesPerAllowedChange = 20
	queryLimitKeyPrefix     = "questions of "
)

// A QueryBudget counts the queries that one request sends to customers' DNS, and charges them to a
// tenant.
type QueryBudget struct {
	*dnsprobe.QueryBudget
	ReleaseAndCharge func() // releases the budget and charges the tenant
}

// AcquireQueryBudget returns a context in which a request can query customers' DNS on behalf of a
// tenant. The queries have the priority of a pending domain's check for which a user waits. It
// fails if the tenant has exceeded its query limit. Otherwise the caller must call ReleaseAndCharge
// on the budget after its last query.
func (c *DNSChecker) AcquireQueryBudget(
	ctx context.Context, st state.State, tenant string,
) (context.Context, QueryBudget, error) {
	charge, err := c.admitQueries(st, tenant)
	if err != nil {
		return ctx, QueryBudget{}, err
	}
	ctx, budget := dnsprobe.WithQueryBudget(ctx, dnsprobe.PriorityUnprovenInteractive)
	return ctx, QueryBudget{budget, func() {
		budget.Release()
		charge(budget.QueriesUsed())
	}}, nil
}

// admitQueries returns an error if tenant has exceeded its query limit. Otherwise the caller must
// pass the number of its queries to charge.
func (c *DNSChecker) admitQueries(st state.State, tenant string) (charge func(queries int), err error) {
	account, ok := st.Accounts().Tenant(tenant)
	if !ok {
		return func(int) {}, nil // the platform's own queries are not charged
	}
	if wait := c.limiter.SpendTenant(queryLimitKeyPrefix, queriesPerAllowedChange, account, c.now()); wait > 0 {
		c.OnReject("dns_queries")
		const format = "nothing was checked: tenant %q has exceeded its query limit for DNS checks; try again in %s"
		return nil, request.TooManyRequests(wait, format, tenant, wait)
	}
	return func(queries int) {
		c.limiter.ChargeTenantExtra(queryLimitKeyPrefix, queriesPerAllowedChange, account, float64(queries-1))
	}, nil
}

// zoneDiscoveryTimeout limits the query that finds out whether a new domain's records belong in a
// zone below the registered domain. The response to the request that adds the domain waits for it.
const zoneDiscoveryTimeout = 2 * time.Second

// isInSubzone is like [dnscheck.IsInSubzone], within the limits of a request.
func (c *DNSChecker) isInSubzone(ctx context.Context, d *state.Domain) bool {
	ctx, cancel := context.WithTimeout(ctx, zoneDiscoveryTimeout)
	defer cancel()
	st := c.LocalNode.State()
	ctx, budget, err := c.AcquireQueryBudget(ctx, st, d.Tenant)
	if err != nil {
		return false
	}
	defer budget.ReleaseAndCharge()
	return dnscheck.IsInSubzone(ctx, c.prober, st, d)
}

// LookupTXT queries the authoritative servers of name for its TXT records.
func (c *DNSChecker) LookupTXT(ctx context.Context, name string) ([]string, error) {
	return c.LookupTXTChargedTo(ctx, dnsprobe.Requester{}, name)
}

// LookupTXTChargedTo is like [DNSChecker.LookupTXT], but charges the queries to requester.
func (c *DNSChecker) LookupTXTChargedTo(
	ctx context.Context, requester dnsprobe.Requester, name string,
) ([]string, error) {
	n, err := dnsdata.ParseName(name)
	if err != nil {
		return nil, err
	}
	traces, err := c.prober.Trace(ctx, dnsprobe.TraceRequest{
		Questions:      []zone.Question{{Name: n, Type: dnsdata.TypeTXT}},
		ServersPerZone: 1,
		Requester:      requester,
	})
	if err != nil {
		return nil, err
	}
	if len(traces) != 1 || len(traces[0].Views) == 0 || traces[0].Views[0].Outcome == dnsprobe.OutcomeUnknown {
		// The outcome is also unknown if the servers of a CNAME's target do not answer.
		return nil, fmt.Errorf("no response from the name servers of %s", name)
	}
	var texts []string
	for _, r := range traces[0].Views[0].Records {
		if r.Type == dnsdata.TypeTXT {
			texts = append(texts, strings.Join(r.TXTStrings, ""))
		}
	}
	return texts, nil
}

// CheckSoon asks the leader to check a domain's DNS records soon.
func (c *DNSChecker) CheckSoon(ctx context.Context, id state.ID) { c.leader.CheckDNSSoon(ctx, id) }

// KnownAsOf returns the time of the last DNS check that confirmed the stored findings about d, or
// nil if there was none. A check that changes nothing is not stored, so KnownAsOf asks the leader,
// which remembers it. If the leader cannot tell, it returns when the findings last changed.
func (c *DNSChecker) KnownAsOf(ctx context.Context, d *state.Domain) *time.Time {
	return request.UnixTimeOrNil(cmp.Or(c.leader.LastDNSCheck(ctx, d.ID), d.Health().ChangedAt()))
}
