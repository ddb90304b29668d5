package apiserver

import (
	"context"
	"net/http"
	"sync"

	"authd/internal/apiserver/listen"
	"authd/internal/apiserver/request"
)

const (
	// numCatchUpSlots limits the authenticated requests that wait for the leader. One token can
	// hold half of the slots.
	numCatchUpSlots = 4096
	// An HTTP/1 request also occupies a connection, and a load balancer has only 128 for all its
	// requests. With slotsPerConnection, about 100 can wait, and the rest remain for mail.
	slotsPerConnection = 20
	// refusedCatchUpsPerHour limits how often a node catches up for callers whose token is not
	// valid in its own copy of the data.
	refusedCatchUpsPerHour = 5 * 3600
)

// A catchUpAttempt remembers whether this node has tried to catch up with the leader before serving
// a request, and whether that failed. All API calls for one web page share an attempt, so that the
// page waits only once.
type catchUpAttempt struct {
	once   sync.Once
	failed bool
}

// catchUp gives this node a moment to apply the changes that other nodes have confirmed, so that a
// client sees its own writes. It returns true if the node should have caught up, but could not. The
// request is served from the node's own copy of the data either way. caller and isAuthenticated are
// the result of authenticating r with that copy, before catching up.
func (h *Handler) catchUp(r *http.Request, caller request.Identity, isAuthenticated bool) (failed bool) {
	// net/http cancels the context if the client closes the sending half of its connection. That
	// client still reads the response, and could otherwise use a token that was just revoked.
	ctx := context.WithoutCancel(r.Context())
	switch {
	case caller.IsLocalRoot():
		// An export or a mass restore makes a request for each domain, and each would wait.
		return h.localNode.DataCondition().Stale && !h.localNode.TryCatchUp(ctx)
	case isAuthenticated:
		// An application's question before a message, which must not wait, may come with the same
		// token and from the same address. So a waiting request holds neither a slot of admission
		// control nor one for anonymous clients.
		defer listen.MarkAuthenticated(r, caller.FairQueueBucket(), caller.SetupLink != nil)()
		slots := int64(1)
		if r.ProtoMajor == 1 {
			slots = slotsPerConnection
		}
		bucket, reservedQuarters := caller.CapacityQuota()
		if !h.catchUpSlots.TryAcquireLeavingReserve(reservedQuarters*numCatchUpSlots/4, bucket, slots) {
			return true
		}
		defer h.catchUpSlots.Release(bucket, slots)
		return !h.localNode.TryCatchUp(ctx)
	case request.BearerToken(r) != "":
		// The token or setup link may be new. But anyone can send a wrong one, and a flood of those
		// must not reach the leader. The node then catches up several times a second anyway.
		isAllowed := h.rateLimiter.Spend("refused callers", refusedCatchUpsPerHour, h.now()) == 0
		return isAllowed && !h.localNode.TryCatchUp(ctx)
	}
	return false
}
