package setup

import (
	"time"

	"authd/cluster/fairqueue"
)

// These are exported for the external tests.
const (
	CustomerLimitKeyPrefix = customerLimitKeyPrefix
	MinCheckInterval       = minCheckInterval
	DefaultColor           = defaultColor
)

var (
	LinkEncoding = linkEncoding
	ParseLink    = parseLink
	SealLink     = sealLink
)

// LimitPreflights allows n concurrent preflight checks, for which pages wait up to waitTimeout.
func (h *API) LimitPreflights(n int64, waitTimeout time.Duration) {
	h.tracker.running = fairqueue.NewSemaphore(n)
	h.tracker.waitTimeout = waitTimeout
}
