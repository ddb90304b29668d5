package setup

import (
	"time"

	"authd/cluster/fairqueue"
)

// What the tests outside this package see of its inside.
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

// LimitSurveys makes room for n pre-flights, for which pages wait so long.
func (h *API) LimitPreflights(n int64, waitTimeout time.Duration) {
	h.tracker.running, h.tracker.waitTimeout = fairqueue.NewSemaphore(n), waitTimeout
}
