package request

import (
	"context"
	"net/http"
	"time"

	"authd/api"
	"authd/cluster/fairqueue"
	"authd/cluster/state"
)

// Bounds of what the requests of all clients may hold at once. Each write waits in
// the leader's queue once, so that queue is never longer than maxRequests.
const (
	maxRequests = 4096
	maxBodies   = 512 << 20 // bytes that bodies may have in memory
)

// Rooms let requests in while there is room for others behind them.
type AdmissionControl struct {
	Requests *fairqueue.Semaphore
	Bodies   *fairqueue.Semaphore // in bytes
	Decoding chan struct{}        // large bodies that are being decoded, one a processor
}

func newRooms(processors int) *AdmissionControl {
	return &AdmissionControl{fairqueue.NewSemaphore(maxRequests), fairqueue.NewSemaphore(maxBodies), make(chan struct{}, processors)}
}

// enter lets a request in, or says which room is full.
func (a *AdmissionControl) enter(who Identity, size int64) (leave func(), full string) {
	share, kept := who.Quota()
	if !a.Requests.TryAcquireReserving(kept*a.Requests.Limit()/4, share, 1) {
		return nil, "requests"
	}
	if !a.Bodies.TryAcquireReserving(kept*a.Bodies.Limit()/4, share, size) {
		a.Requests.Release(share, 1)
		return nil, "bodies"
	}
	return func() {
		a.Requests.Release(share, 1)
		a.Bodies.Release(share, size)
	}, ""
}

// Walks are long lists: those that look at all domains or changes.
type ScanLimiter struct {
	Queue    *fairqueue.Queue
	OnReject func(reason string) // counts what is turned away
}

// walkTime is how long a request waits for its turn.
const walkTime = 8 * time.Second

// Walk waits for a turn to look at all domains or changes, which takes a tenth of a second
// where there are many. A tenant's few among them cost as much as all, so without turns one
// tenant's lists would take the processors from everybody. The platform's own programs go first: mail servers
// follow which keys sign by such lists. Call done before the reply.
func (h *ScanLimiter) Acquire(ctx context.Context) (done func(), err error) {
	bounded, cancel := context.WithTimeout(ctx, walkTime)
	defer cancel()
	if who := FromContext(ctx).Caller; h.Queue.Acquire(bounded, who.Flow(), who.Tenant == "") != nil {
		h.OnReject("lists")
		return nil, Errorf(http.StatusTooManyRequests, api.CodeTooManyRequests, "", "too many requests for long lists at the same time: try again when some have ended").WithHeader("Retry-After", "1")
	}
	return h.Queue.Release, nil
}

// Flow says whose part a request uses: all tokens of a tenant have one. All its customers have another: a tenant can make a link for each of
// its domains, and no customer takes anything from the tenant's own programs.
func (i Identity) Flow() fairqueue.Flow {
	switch {
	case i.SetupLink != nil:
		return fairqueue.Flow{Bucket: customersOf + i.Bucket, Account: i.Tenant}
	case i.Tenant != "":
		return fairqueue.Flow{Bucket: i.Bucket, Account: i.Tenant}
	}
	return fairqueue.Flow{Bucket: i.ID}
}

const customersOf = "customers of "

// Part says whose part of a room a request uses, and how many quarters of the room it leaves to others.
func (i Identity) Quota() (share string, quarters int64) {
	flow := i.Flow()
	if i.Tenant == "" {
		return flow.Bucket, 0
	}
	return TenantQuota(flow.Bucket, i.Bucket, flow.Account)
}

// PartOf is Part for a tenant. All tenants together leave half of each room to the platform's own programs, such as mail servers that follow which
// keys sign. Those who never proved a domain leave more: they may all be the same person. So each of them may have a part of its own.
func TenantQuota(flow, share, account string) (part string, quarters int64) {
	if share == "" {
		return account, 3
	}
	return flow, 2
}

// ShareOf is Tenant.Share of a tenant.
func TenantBucket(m state.State, tenant string) string {
	if t, ok := m.Accounts().Tenant(tenant); ok {
		return t.QuotaBucket()
	}
	return ""
}
