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

// These are exported for the tests in package events_test.
const (
	ReservedAdminStreams       = reservedAdminStreams
	ReplayedEventsPerChange    = replayedEventsPerChange
	MaxWebhookMessageSize      = maxWebhookMessageSize
	StreamWriteTimeout         = streamWriteTimeout
	UnprovenTenantSendInterval = unprovenTenantSendInterval
	UnprovenTenantQueueTimeout = unprovenTenantQueueTimeout
)

var CustomerEventTypes = customerEventTypes

// RunStreamOnce writes one byte to an admin's stream, and then sends the events that follow after.
// It returns the error of the write and whether the stream would continue.
func (h *API) RunStreamOnce(w http.ResponseWriter, r *http.Request, after uint64) (writeErr error, continues bool) {
	s := &eventStream{w: w, rc: http.NewResponseController(w), caller: request.Identity{Scope: accounts.ScopeAdmin}, lastExaminedSeq: after}
	return s.writeAndFlush("x"), h.newStreamHandler().sendNewEvents(r, s)
}

func (w *Webhooks) BuildMessage(st state.State, hook *accounts.Webhook, e *audit.Event) api.WebhookMessage {
	return w.buildMessage(st, hook, e)
}

func (w *Webhooks) WaitToSend(ctx context.Context, st state.State, hook *accounts.Webhook) bool {
	return w.waitToSend(ctx, st, hook)
}
