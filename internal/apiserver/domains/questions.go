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
	QuestionsForChange = 20
	QuestionsOf        = "questions of "
)

// Questions are those of one request to customers' DNS.
type Questions struct {
	*dnsprobe.Effort
	Done func() // charges the tenant
}

// Begin lets a request ask customers' DNS for a tenant. proven: a record of the domain was found
// once. It refuses that if the tenant has caused too many questions. Call Done after the last one.
func (h *DNSChecks) Begin(ctx context.Context, m state.Machine, tenant string, proven bool) (context.Context, Questions, error) {
	if h.customers == nil {
		return ctx, Questions{}, request.NotYet("", "this node has no resolver to ask customers' DNS with; ask another node")
	}
	of, charged := m.Accounts().Tenant(tenant) // the platform's own questions are not charged
	if charged {
		if wait := h.allowed.Pay(QuestionsOf, QuestionsForChange, of, 1, false, h.now()); wait > 0 {
			h.Refused("changes")
			return ctx, Questions{}, request.Problem(http.StatusTooManyRequests, api.CodeBusy, "",
				"nothing was checked: DNS checks for tenant %q sent too many queries to other name servers; try again in %s", tenant, wait).
				With("Retry-After", fmt.Sprint(int(wait.Seconds())))
		}
	}
	rank := dnsprobe.ClaimNow
	if proven {
		rank = dnsprobe.ProvenNow
	}
	ctx, effort := dnsprobe.Begin(ctx, rank)
	return ctx, Questions{effort, func() {
		effort.End()
		if charged {
			h.allowed.Owe(QuestionsOf, QuestionsForChange, of, float64(effort.Asked()-1))
		}
	}}, nil
}
