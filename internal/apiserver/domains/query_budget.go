package domains

import (
	"context"
	"fmt"
	"net/http"

	"authd/api"
	"authd/cluster/state"
	"authd/internal/apiserver/request"
	"authd/internal/dnsprobe"
)

// A DNS check queries resolvers and other parties' name servers, and the owner of a zone controls
// how many queries that takes. The queries are therefore charged to the domain's tenant, regardless
// of whose token requested the check. A tenant may cause DNSQueriesPerAllowedChange queries for
// each change in its hourly limit, which makes at most 72,000 per hour and 360 per second on one
// node. Most checks take 20 to 60. QueryLimitKeyPrefix is the prefix of the rate limiter's keys.
const (
	DNSQueriesPerAllowedChange = 20
	QueryLimitKeyPrefix        = "questions of "
)

// A QueryBudget counts the queries that one request sends to customers' DNS, and charges them to a
// tenant.
type QueryBudget struct {
	*dnsprobe.QueryBudget
	ReleaseAndCharge func() // releases the budget and charges the tenant
}

// AcquireQueryBudget returns a context in which a request can query customers' DNS on behalf of a
// tenant. The proven argument reports whether the domain has ever been verified, which raises the
// priority of the queries. AcquireQueryBudget fails if the tenant has exceeded its query limit.
// Otherwise the caller must call ReleaseAndCharge on the budget after its last query.
func (c *DNSChecker) AcquireQueryBudget(ctx context.Context, st state.State, tenant string, proven bool) (context.Context, QueryBudget, error) {
	if c.prober == nil {
		return ctx, QueryBudget{}, request.NotImplemented("", "this node has no resolver, so it cannot check customers' DNS: use another node")
	}
	account, isCharged := st.Accounts().Tenant(tenant) // the platform's own queries are not charged
	if isCharged {
		if wait := c.limiter.SpendTenant(QueryLimitKeyPrefix, DNSQueriesPerAllowedChange, account, c.now()); wait > 0 {
			c.OnReject("dns_queries")
			return ctx, QueryBudget{}, request.Errorf(http.StatusTooManyRequests, api.CodeTooManyRequests, "",
				"nothing was checked: tenant %q has exceeded its query limit for DNS checks; try again in %s", tenant, wait).
				WithHeader("Retry-After", fmt.Sprint(int(wait.Seconds())))
		}
	}
	priority := dnsprobe.PriorityUnprovenInteractive
	if proven {
		priority = dnsprobe.PriorityProvenInteractive
	}
	ctx, budget := dnsprobe.WithQueryBudget(ctx, priority)
	return ctx, QueryBudget{budget, func() {
		budget.Release()
		if isCharged {
			c.limiter.ChargeTenantExtra(QueryLimitKeyPrefix, DNSQueriesPerAllowedChange, account, float64(budget.QueriesUsed()-1))
		}
	}}, nil
}
