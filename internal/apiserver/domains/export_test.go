package domains

import (
	"time"

	"authd/internal/apiserver/request"
)

// What the tests outside this package see of its inside.
const (
	DomainsForChange = domainsForChange
	FreeRemovals     = freeRemovals
	ImportBatch      = importBatch
	MaxFound         = maxFound
	MaxTroubled      = maxTroubled
	RemovalTime      = removalTime
)

// Remove lets a token remove a domain.
func (h *API) Remove(token, tenant string, meant int, now time.Time) *request.Error {
	return h.removals.allow(token, tenant, meant, now)
}

// RemovedToo says that a token has removed what another one has.
func (h *API) RemovedToo(token, other string) { h.removals.by[token] = h.removals.by[other] }
