package domains

import (
	"authd/api"
	"authd/internal/i18n"
	"authd/state"
	"authd/state/health"
	"authd/zone/dnsdata"
)

// These are exported for the external tests.
const (
	ImportBatchSize         = importBatchSize
	MaxSearchResults        = maxSearchResults
	QueryLimitKeyPrefix     = queryLimitKeyPrefix
	QueriesPerAllowedChange = queriesPerAllowedChange
)

// OperatorProblems returns every problem of the operator, as d would have it for the From name.
func OperatorProblems(d *state.Domain, from dnsdata.Name) (list []api.DomainProblem) {
	for code := range operatorTemplates {
		p := health.OperatorProblem(code, health.Warning)
		list = append(list, describeProblem(p, domainValues(d, from), i18n.English()))
	}
	return list
}
