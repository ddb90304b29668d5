package signing

import (
	"context"
	"net/http"
	"time"

	"authd/api"
	"authd/internal/apiserver/request"
)

// freshnessTimeout is how long a request waits for the leader to confirm that this node is current.
const freshnessTimeout = 250 * time.Millisecond

// maxUnrefinedAge is the age, in seconds, up to which a better estimate is not worth its cost.
const maxUnrefinedAge = 10

// newLease gives the request the latest state, and returns the lease on its data. It fails if the
// token is no longer valid, or if the data is so old that its keys may be revoked before their mail
// has arrived. That also protects the clients that ignore leases and do not cache.
func (a *API) newLease(ctx context.Context) (api.Lease, *request.Error) {
	req := request.FromContext(ctx)
	ctx, cancel := context.WithTimeout(ctx, freshnessTimeout)
	defer cancel()
	caughtUpAt := a.Replica.LastCaughtUp(ctx) // before the state, which is then at least as new
	st := a.Replica.State()
	if req.Reauthenticate(st, a.Now()) != nil {
		return api.Lease{}, request.Unauthorized()
	}
	age := int64(time.Since(caughtUpAt) / time.Second)
	if age > maxUnrefinedAge {
		// The last log entry may be more recent, as after a restart without a quorum. Cluster time
		// omits a long downtime, which only the wall clock shows.
		now := a.Now().Add(max(0, a.Replica.Stats().ClockOffset))
		age = min(age, max(0, now.Unix()-st.Time()))
	}
	lease := api.Lease{AgeSeconds: age, MaxAgeSeconds: int64(st.KeyTiming().Lease), LogIndex: st.Index()}
	if lease.AgeSeconds >= lease.MaxAgeSeconds {
		return lease, staleNodeError()
	}
	return lease, nil
}

func staleNodeError() *request.Error {
	return request.Errorf(http.StatusServiceUnavailable, api.CodeNoLeader, "",
		"this node cannot reach a leader, and its data may be too old; retry on another node").
		WithHeader("Retry-After", "5")
}
