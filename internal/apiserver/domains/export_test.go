package domains

import (
	"time"

	"authd/internal/apiserver/request"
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
	return a.removalLimiter.allow(token, tenant, confirmedCount, now)
}

// ShareRemovalCount makes token share the deletion count of the token other.
func (a *API) ShareRemovalCount(token, other string) {
	a.removalLimiter.windowsByToken[token] = a.removalLimiter.windowsByToken[other]
}
