package events

import (
	"context"
	"net/http"

	"authd/api"
	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/cluster/state/audit"
	"authd/internal/apiserver/request"
)

// What the tests outside this package see of its inside.
const (
	AdminStreams    = adminStreams
	EventsForChange = eventsForChange
	MaxMessage      = maxMessage
	StreamWrite     = streamWrite
	UnprovenPause   = unprovenPause
	UnprovenWait    = unprovenWait
)

var CustomerEvents = customerEvents

// Follow has an admin's stream say something, and go on after a change.
func (h *API) Follow(w http.ResponseWriter, r *http.Request, after uint64) (said error, goesOn bool) {
	s := &stream{w: w, control: http.NewResponseController(w), who: request.Identity{Scope: accounts.ScopeAdmin}, seq: after}
	return s.say("x"), h.streams().follow(r, s)
}

func (w *Webhooks) Message(m state.State, h *accounts.Webhook, e *audit.Event) api.WebhookMessage {
	return w.message(m, h, e)
}

func (w *Webhooks) Turn(ctx context.Context, m state.State, h *accounts.Webhook) bool {
	return w.turn(ctx, m, h)
}
