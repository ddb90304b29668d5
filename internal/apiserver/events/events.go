// Package events answers requests about what happened, and has webhooks told of it.
//
//   - audit.go has the list of all changes.
//   - streams.go has clients that follow the changes while they happen.
//   - webhooks.go has the addresses to which events are posted, and messages.go what is posted there.
//
// It does not decide when a webhook gets an event: the leader does. Read internal/leader next.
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

// API answers these requests. Its fields are what it needs.
type API struct {
	Writer      *request.Writer
	ScanLimiter *request.ScanLimiter
	Replica     Replica
	Webhooks    *Webhooks
	RateLimiter *request.RateLimiter
	Now         func() time.Time

	// Attempts are the last tries to send something to a webhook. See leader.Leader.
	RecentDeliveryAttempts func(ctx context.Context, webhookID string) ([]leader.DeliveryAttempt, bool)
	// Identify says who sent a request. A stream asks again and again, because a token may be revoked.
	Authenticate func(state.State, *http.Request) (request.Identity, *request.Error)

	StreamSlots       *fairqueue.Semaphore // has place for MaxStreams
	HeartbeatInterval time.Duration        // how often a stream without changes sends a sign of life
	Done              <-chan struct{}      // closed when the server stops: then all streams end
}

// Replica is what streams need of a *cluster.Node; see there for the contracts.
type Replica interface {
	State() state.State
	WaitApplied(ctx context.Context, index uint64) error
}

// Register adds the operations.
func (h *API) Register(routes *request.Routes) {
	(&auditHandler{h.ScanLimiter}).Register(routes)
	h.newStreamHandler().Register(routes)
	(&webhookHandler{h.Writer, h.Webhooks, h.RecentDeliveryAttempts, h.RateLimiter, h.Now}).Register(routes)
}

func (h *API) newStreamHandler() *streamHandler {
	return &streamHandler{replica: h.Replica, authenticate: h.Authenticate, heartbeatInterval: h.HeartbeatInterval, onReject: h.Writer.OnReject, done: h.Done, slots: h.StreamSlots}
}
