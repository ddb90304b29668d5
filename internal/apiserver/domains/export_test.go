package domains

import (
	"time"

	"authd/internal/apiserver/request"
)

// What the tests outside this package see of its inside.
const (
	DomainsPerChange       = domainsPerChange
	MaxUnconfirmedRemovals = maxUnconfirmedRemovals
	ImportBatchSize        = importBatchSize
	MaxSearchResults       = maxSearchResults
	MaxAttentionDomains    = maxAttentionDomains
	RemovalPeriod          = removalPeriod
)

// Remove lets a token remove a domain.
func (h *API) AllowRemoval(token, tenant string, confirmedCount int, now time.Time) *request.Error {
	return h.removalLimiter.allow(token, tenant, confirmedCount, now)
}

// RemovedToo says that a token has removed what another one has.
func (h *API) ShareRemovalCount(token, other string) {
	h.removalLimiter.byToken[token] = h.removalLimiter.byToken[other]
}
