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
	maxRequestsInFlight  = 4096
	maxBodyBytesInFlight = 512 << 20 // bytes that bodies may have in memory
)

// Rooms let requests in while there is room for others behind them.
type AdmissionControl struct {
	Requests *fairqueue.Semaphore
	Bodies   *fairqueue.Semaphore // in bytes
	Decoding chan struct{}        // large bodies that are being decoded, one a processor
}

func newAdmission(processors int) *AdmissionControl {
	return &AdmissionControl{fairqueue.NewSemaphore(maxRequestsInFlight), fairqueue.NewSemaphore(maxBodyBytesInFlight), make(chan struct{}, processors)}
}

// enter lets a request in, or says which room is full.
func (a *AdmissionControl) tryAcquire(caller Identity, size int64) (release func(), exhausted string) {
	bucket, reservedQuarters := caller.Quota()
	if !a.Requests.TryAcquireReserving(reservedQuarters*a.Requests.Limit()/4, bucket, 1) {
		return nil, "requests"
	}
	if !a.Bodies.TryAcquireReserving(reservedQuarters*a.Bodies.Limit()/4, bucket, size) {
		a.Requests.Release(bucket, 1)
		return nil, "bodies"
	}
	return func() {
		a.Requests.Release(bucket, 1)
		a.Bodies.Release(bucket, size)
	}, ""
}

// Walks are long lists: those that look at all domains or changes.
type ScanLimiter struct {
	Queue    *fairqueue.Queue
	OnReject func(reason string) // counts what is turned away
}

// walkTime is how long a request waits for its turn.
const scanQueueTimeout = 8 * time.Second

// Walk waits for a turn to look at all domains or changes, which takes a tenth of a second
// where there are many. A tenant's few among them cost as much as all, so without turns one
// tenant's lists would take the processors from everybody. The platform's own programs go first: mail servers
// follow which keys sign by such lists. Call done before the reply.
func (l *ScanLimiter) Acquire(ctx context.Context) (release func(), err error) {
	waitCtx, cancel := context.WithTimeout(ctx, scanQueueTimeout)
	defer cancel()
	if caller := FromContext(ctx).Caller; l.Queue.Acquire(waitCtx, caller.Flow(), caller.Tenant == "") != nil {
		l.OnReject("lists")
		return nil, Errorf(http.StatusTooManyRequests, api.CodeTooManyRequests, "", "too many requests for long lists at the same time: try again when some have ended").WithHeader("Retry-After", "1")
	}
	return l.Queue.Release, nil
}

// Flow says whose part a request uses: all tokens of a tenant have one. All its customers have another: a tenant can make a link for each of
// its domains, and no customer takes anything from the tenant's own programs.
func (i Identity) Flow() fairqueue.Flow {
	switch {
	case i.SetupLink != nil:
		return fairqueue.Flow{Bucket: customerBucketPrefix + i.Bucket, Account: i.Tenant}
	case i.Tenant != "":
		return fairqueue.Flow{Bucket: i.Bucket, Account: i.Tenant}
	}
	return fairqueue.Flow{Bucket: i.ID}
}

const customerBucketPrefix = "customers of "

// Part says whose part of a room a request uses, and how many quarters of the room it leaves to others.
func (i Identity) Quota() (bucket string, reservedQuarters int64) {
	flow := i.Flow()
	if i.Tenant == "" {
		return flow.Bucket, 0
	}
	return TenantQuota(flow.Bucket, i.Bucket, flow.Account)
}

// PartOf is Part for a tenant. All tenants together leave half of each room to the platform's own programs, such as mail servers that follow which
// keys sign. Those who never proved a domain leave more: they may all be the same person. So each of them may have a part of its own.
func TenantQuota(flowBucket, tenantBucket, account string) (bucket string, reservedQuarters int64) {
	if tenantBucket == "" {
		return account, 3
	}
	return flowBucket, 2
}

// ShareOf is Tenant.Share of a tenant.
func TenantBucket(st state.State, tenant string) string {
	if t, ok := st.Accounts().Tenant(tenant); ok {
		return t.QuotaBucket()
	}
	return ""
}
