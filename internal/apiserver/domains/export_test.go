package domains

import (
	"crypto/rand"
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

// AllowRemoval counts token's deletion of a new domain, or returns an error that asks to confirm it.
func (a *API) AllowRemoval(token, tenant string, confirmedCount int, now time.Time) *request.Error {
	var c state.DeleteDomain
	rand.Read(c.ID[:])
	return a.removalLimiter.allow(token, tenant, c, confirmedCount, now)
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
