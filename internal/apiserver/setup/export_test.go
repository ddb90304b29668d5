package setup

import (
	"time"

	"authd/cluster/fairqueue"
)

// What the tests outside this package see of its inside.
const (
	ChangesOfCustomers = changesOfCustomers
	CheckPause         = checkPause
	UsualColor         = usualColor
)

var (
	LinkText = linkText
	ReadLink = readLink
	SealLink = sealLink
)

// LimitSurveys makes room for n pre-flights, for which pages wait so long.
func (h *API) LimitSurveys(n int64, patience time.Duration) {
	h.visits.flights, h.visits.patience = fairqueue.NewSemaphore(n), patience
}
