// Package events serves the audit log and webhook subscriptions, and builds the messages that
// webhooks receive.
//
// Start with [API], which registers the operations. [Webhooks] builds, signs and posts messages.
//
// The package does not decide when an event is delivered to a webhook. Package leader does; read it
// next.
package events

import (
	"context"
	"time"

	"authd/cluster/state"
	"authd/internal/apiserver/request"
	"authd/internal/leader"
)

// An API serves the operations for events and webhooks. Its fields are its dependencies.
type API struct {
	Writer      *request.Writer
	ScanLimiter *request.ScanLimiter
	Replica     Replica
	Webhooks    *Webhooks
	Now         func() time.Time

	// RecentDeliveryAttempts returns the latest delivery attempts for a webhook. See
	// [leader.Leader.RecentWebhookAttempts].
	RecentDeliveryAttempts func(ctx context.Context, webhookID string) ([]leader.WebhookAttempt, bool)
}

// Replica is the subset of [cluster.Node] that the audit log uses. The methods are documented there.
type Replica interface {
	State() state.State
	WaitApplied(ctx context.Context, index uint64) error
	LastCaughtUp(ctx context.Context) time.Time
}

// Register adds the operations for events and webhooks to routes.
func (h *API) Register(routes *request.Routes) {
	(&auditHandler{h.ScanLimiter, h.Replica}).Register(routes)
	(&webhookHandler{h.Writer, h.Webhooks, h.RecentDeliveryAttempts, h.Now}).Register(routes)
}
