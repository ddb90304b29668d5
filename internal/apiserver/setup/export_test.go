package setup

import (
	"time"

	"authd/internal/fairqueue"
)

// These are exported for the external tests.
const (
	CustomerLimitKeyPrefix = customerLimitKeyPrefix
	MinDNSCheckInterval    = minDNSCheckInterval
	LinkSecretLength       = linkSecretLength
)

var (
	LinkEncoding     = linkEncoding
	ParseLinkSecret  = parseLinkSecret
	SignedLinkSecret = signedLinkSecret
)

// LimitProviderQueries allows n concurrent queries to DNS providers, for which pages wait up to
// waitTimeout.
func (a *API) LimitProviderQueries(n int64, waitTimeout time.Duration) {
	a.oneClick.querySlots = fairqueue.NewSemaphore(n)
	a.oneClick.waitTimeout = waitTimeout
}
