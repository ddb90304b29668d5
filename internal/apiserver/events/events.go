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
	Writer   *request.Writer
	Walks    *request.Walks
	Replica  Replica
	Webhooks *Webhooks
	Limits   *request.Limits
	Now      func() time.Time

	// Attempts are the last tries to send something to a webhook. See leader.Leader.
	Attempts func(ctx context.Context, webhook string) ([]leader.Attempt, bool)
	// Identify says who sent a request. A stream asks again and again, because a token may be revoked.
	Identify func(state.Machine, *http.Request) (request.Identity, *request.Failure)

	Streams   *fairqueue.Room // has place for MaxStreams
	Heartbeat time.Duration   // how often a stream without changes sends a sign of life
	Ended     <-chan struct{} // closed when the server stops: then all streams end
}

// Replica is what streams need of a *cluster.Node; see there for the contracts.
type Replica interface {
	Machine() state.Machine
	WaitApplied(ctx context.Context, index uint64) error
}

// Register adds the operations.
func (h *API) Register(to *request.Routes) {
	(&auditLog{h.Walks}).Register(to)
	h.streams().Register(to)
	(&subscriptions{h.Writer, h.Webhooks, h.Attempts, h.Limits, h.Now}).Register(to)
}

func (h *API) streams() *streams {
	return &streams{replica: h.Replica, identify: h.Identify, heartbeat: h.Heartbeat, refused: h.Writer.Refused, ended: h.Ended, places: h.Streams}
}
