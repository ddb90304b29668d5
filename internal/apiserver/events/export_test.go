package events

import (
	"context"

	"authd/api"
	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/cluster/state/audit"
)

// These are exported for the tests in package events_test.
const (
	ReplayedEventsPerChange    = replayedEventsPerChange
	MaxWebhookMessageSize      = maxWebhookMessageSize
	UnprovenTenantSendInterval = unprovenTenantSendInterval
	UnprovenTenantQueueTimeout = unprovenTenantQueueTimeout
)

var CustomerEventTypes = customerEventTypes

func (w *Webhooks) BuildMessage(st state.State, hook *accounts.Webhook, e *audit.Event) api.WebhookMessage {
	return w.buildMessage(st, hook, e)
}

func (w *Webhooks) WaitToSend(ctx context.Context, st state.State, hook *accounts.Webhook) bool {
	return w.waitToSend(ctx, st, hook)
}
