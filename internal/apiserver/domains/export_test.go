package domains

import (
	"time"

	"authd/api"
	"authd/cluster/state"
	"authd/cluster/state/health"
	"authd/internal/apiserver/request"
	"authd/internal/text/i18n"
	"authd/zone"
)

// These are exported for the external tests.
const (
	MaxUnconfirmedRemovals  = maxUnconfirmedRemovals
	ImportBatchSize         = importBatchSize
	MaxSearchResults        = maxSearchResults
	RemovalLimitPeriod      = removalLimitPeriod
	QueryLimitKeyPrefix     = queryLimitKeyPrefix
	QueriesPerAllowedChange = queriesPerAllowedChange
)

// AllowRemoval counts one deletion by token, or returns the error that asks for confirmation.
func (a *API) AllowRemoval(token, tenant string, confirmedCount int, now time.Time) *request.Error {
	return a.removalLimiter.allow(token, tenant, state.DeleteDomain{}, confirmedCount, now)
}

// ShareRemovalCount makes token share the deletion count of the token other.
func (a *API) ShareRemovalCount(token, other string) {
	a.removalLimiter.windowsByToken[token] = a.removalLimiter.windowsByToken[other]
}

// OperatorProblems returns every problem of the operator, as d would have it for the From name.
func OperatorProblems(d *state.Domain, from zone.Name) (list []api.DomainProblem) {
	for code := range operatorTemplates {
		p := health.OperatorProblem(code, health.Warning)
		list = append(list, describeProblem(p, domainValues(d, from), i18n.English()))
	}
	return list
}
