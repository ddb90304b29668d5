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

// A DNS check asks resolvers and strangers' name servers, and whoever has a zone decides how many questions that takes.
// So the questions are charged to the tenant whose domain it is, whoever's token asks for the check. A tenant may cause
// QuestionsForChange questions for each change that it may make: 72,000 an hour through one node, and 360 at once. Most
// checks take 20 to 60.
const (
	QueriesPerChange    = 20
	QueryLimitKeyPrefix = "questions of "
)

// Questions are those of one request to customers' DNS.
type QueryBudget struct {
	*dnsprobe.QueryBudget
	Done func() // charges the tenant
}

// Begin lets a request ask customers' DNS for a tenant. proven: a record of the domain was found
// once. It refuses that if the tenant has caused too many questions. Call Done after the last one.
func (c *DNSChecker) AcquireBudget(ctx context.Context, st state.State, tenant string, proven bool) (context.Context, QueryBudget, error) {
	if c.prober == nil {
		return ctx, QueryBudget{}, request.NotImplemented("", "this node has no resolver to ask customers' DNS with; ask another node")
	}
	account, isCharged := st.Accounts().Tenant(tenant) // the platform's own questions are not charged
	if isCharged {
		if wait := c.limiter.SpendTenant(QueryLimitKeyPrefix, QueriesPerChange, account, 1, false, c.now()); wait > 0 {
			c.OnReject("changes")
			return ctx, QueryBudget{}, request.Errorf(http.StatusTooManyRequests, api.CodeTooManyRequests, "",
				"nothing was checked: DNS checks for tenant %q sent too many queries to other name servers; try again in %s", tenant, wait).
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
			c.limiter.ChargeTenant(QueryLimitKeyPrefix, QueriesPerChange, account, float64(budget.QueriesUsed()-1))
		}
	}}, nil
}
