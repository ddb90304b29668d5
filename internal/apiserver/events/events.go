// Package events serves the audit log, event streams and webhook subscriptions, and builds the
// messages that webhooks receive.
//
// Start with [API], which registers the operations. [Webhooks] builds, signs and posts messages.
//
// The package does not decide when an event is delivered to a webhook. Package leader does; read it
// next.
package events

import (
	"context"
	"net/http"
	"time"

	"authd/cluster/fairqueue"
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
	RateLimiter *request.RateLimiter
	Now         func() time.Time

	// RecentDeliveryAttempts returns the latest delivery attempts for a webhook. See
	// [leader.Leader.RecentWebhookAttempts].
	RecentDeliveryAttempts func(ctx context.Context, webhookID string) ([]leader.WebhookAttempt, bool)
	// Authenticate identifies the sender of a request. A stream calls it repeatedly, because the
	// token may be revoked while the stream is open.
	Authenticate func(state.State, *http.Request) (request.Identity, *request.Error)

	StreamSlots       *fairqueue.Semaphore // has a capacity of MaxStreams
	HeartbeatInterval time.Duration        // time between heartbeats on an idle stream
	Shutdown          <-chan struct{}      // closed on shutdown, which ends all streams
}

// Replica is the subset of [cluster.Node] that event streams use. The methods are documented there.
type Replica interface {
	State() state.State
	WaitApplied(ctx context.Context, index uint64) error
}

// Register adds the operations for events and webhooks to routes.
func (h *API) Register(routes *request.Routes) {
	(&auditHandler{h.ScanLimiter}).Register(routes)
	h.newStreamHandler().Register(routes)
	(&webhookHandler{h.Writer, h.Webhooks, h.RecentDeliveryAttempts, h.RateLimiter, h.Now}).Register(routes)
}

func (h *API) newStreamHandler() *streamHandler {
	return &streamHandler{replica: h.Replica, authenticate: h.Authenticate, heartbeatInterval: h.HeartbeatInterval, onReject: h.Writer.OnReject, shutdown: h.Shutdown, streamSlots: h.StreamSlots}
}
