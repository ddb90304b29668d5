package setup

import (
	"time"

	"authd/cluster/fairqueue"
)

// These are exported for the external tests.
const (
	CustomerLimitKeyPrefix = customerLimitKeyPrefix
	MinDNSCheckInterval    = minDNSCheckInterval
	DefaultBrandColor      = defaultBrandColor
	LinkSecretLength       = linkSecretLength
)

var (
	LinkEncoding     = linkEncoding
	ParseLinkSecret  = parseLinkSecret
	SignedLinkSecret = signedLinkSecret
)

// LimitPreflights allows n concurrent preflight checks, for which pages wait up to
// preflightWaitTimeout.
func (h *API) LimitPreflights(n int64, waitTimeout time.Duration) {
	h.pageTracker.preflightSlots = fairqueue.NewSemaphore(n)
	h.pageTracker.preflightWaitTimeout = waitTimeout
}
