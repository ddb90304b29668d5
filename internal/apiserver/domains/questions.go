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
func (h *DNSChecker) AcquireBudget(ctx context.Context, m state.State, tenant string, proven bool) (context.Context, QueryBudget, error) {
	if h.customers == nil {
		return ctx, QueryBudget{}, request.NotImplemented("", "this node has no resolver to ask customers' DNS with; ask another node")
	}
	of, charged := m.Accounts().Tenant(tenant) // the platform's own questions are not charged
	if charged {
		if wait := h.allowed.SpendTenant(QueryLimitKeyPrefix, QueriesPerChange, of, 1, false, h.now()); wait > 0 {
			h.OnReject("changes")
			return ctx, QueryBudget{}, request.Errorf(http.StatusTooManyRequests, api.CodeTooManyRequests, "",
				"nothing was checked: DNS checks for tenant %q sent too many queries to other name servers; try again in %s", tenant, wait).
				WithHeader("Retry-After", fmt.Sprint(int(wait.Seconds())))
		}
	}
	rank := dnsprobe.PriorityUnprovenInteractive
	if proven {
		rank = dnsprobe.PriorityProvenInteractive
	}
	ctx, effort := dnsprobe.WithQueryBudget(ctx, rank)
	return ctx, QueryBudget{effort, func() {
		effort.Release()
		if charged {
			h.allowed.ChargeTenant(QueryLimitKeyPrefix, QueriesPerChange, of, float64(effort.QueriesUsed()-1))
		}
	}}, nil
}
