package apiserver

import (
	"net/http"

	"authd/internal/apiserver/listen"
	"authd/internal/apiserver/request"
)

const (
	// maxRequestsCatchingUp limits the authenticated requests that wait for the leader.
	maxRequestsCatchingUp = 4096
	// refusedCatchUpsPerHour limits how often a node catches up for callers whom its own copy refuses.
	refusedCatchUpsPerHour = 5 * 3600
)

// catchUp gives this node a moment to apply the changes that other nodes have confirmed. caller and
// isAuthenticated are what the node's own copy says about r. If a limit is reached or the leader
// does not respond, catchUp only returns, and the request is served from that copy.
func (h *Handler) catchUp(r *http.Request, caller request.Identity, isAuthenticated bool) {
	switch {
	case caller.IsLocalRoot():
		// An export or a mass restore makes a request for each domain, and each would wait.
	case isAuthenticated:
		// The sender request may come with the same token and from the same address, so a waiting
		// request holds neither a slot of admission control nor one for anonymous clients.
		defer listen.MarkAuthenticated(r, caller.FairQueueBucket(), caller.SetupLink != nil)()
		bucket, reservedQuarters := caller.CapacityQuota()
		if h.catchUpSlots.TryAcquireLeavingReserve(reservedQuarters*maxRequestsCatchingUp/4, bucket, 1) {
			defer h.catchUpSlots.Release(bucket, 1)
			h.replica.TryCatchUp(r.Context())
		}
	case request.BearerToken(r) != "":
		// The token or setup link may be new. But anyone can send a wrong one, and a flood of those
		// must not reach the leader.
		if h.rateLimiter.Spend("refused callers", refusedCatchUpsPerHour, h.now()) == 0 {
			h.replica.TryCatchUp(r.Context())
		}
	}
}
