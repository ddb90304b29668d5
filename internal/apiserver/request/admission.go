package request

import (
	"context"
	"errors"
	"net/http"
	"time"

	"authd/api"
	"authd/cluster/fairqueue"
	"authd/cluster/state"
)

// Limits on the requests that are in progress on a node. Each write occupies one place in the
// leader's queue, so a node adds at most maxRequestsInFlight writes to that queue.
const (
	maxRequestsInFlight  = 4096
	maxBodyBytesInFlight = 512 << 20 // total size of the request bodies in memory
)

// AdmissionControl limits the requests in progress, so that no caller can use up the capacity that
// others need.
type AdmissionControl struct {
	RequestSlots *fairqueue.Semaphore
	BodyBytes    *fairqueue.Semaphore // measured in bytes
	DecodeSlots  chan struct{}        // one slot per processor, for decoding large bodies
}

func newAdmission(processors int) *AdmissionControl {
	return &AdmissionControl{fairqueue.NewSemaphore(maxRequestsInFlight), fairqueue.NewSemaphore(maxBodyBytesInFlight), make(chan struct{}, processors)}
}

// Errors of [AdmissionControl.tryAcquire].
var (
	errRequestLimit = errors.New("too many requests in progress")
	errBodyLimit    = errors.New("too many request body bytes in memory")
)

// tryAcquire admits a request with a body of the given size, and returns a function that releases
// its capacity. If it cannot, it returns errRequestLimit or errBodyLimit.
func (a *AdmissionControl) tryAcquire(caller Identity, size int64) (release func(), err error) {
	bucket, reservedQuarters := caller.CapacityQuota()
	if !a.RequestSlots.TryAcquireLeavingReserve(reservedQuarters*a.RequestSlots.Limit()/4, bucket, 1) {
		return nil, errRequestLimit
	}
	if !a.BodyBytes.TryAcquireLeavingReserve(reservedQuarters*a.BodyBytes.Limit()/4, bucket, size) {
		a.RequestSlots.Release(bucket, 1)
		return nil, errBodyLimit
	}
	return func() {
		a.RequestSlots.Release(bucket, 1)
		a.BodyBytes.Release(bucket, size)
	}, nil
}

// A ScanLimiter limits concurrent requests that scan all domains or events.
type ScanLimiter struct {
	Queue    *fairqueue.Queue
	OnReject func(reason string) // called for each rejected request, for metrics
}

// scanQueueTimeout is how long a request waits for permission to scan.
const scanQueueTimeout = 8 * time.Second

// Acquire waits until the request may scan all domains or events. The caller must call release
// before it writes the response.
//
// A scan of a large cluster takes about 100 ms, even if it returns only one tenant's few domains,
// so without a queue one tenant could occupy all processors. The platform's own programs have
// priority, because mail servers use scans to follow key changes.
func (l *ScanLimiter) Acquire(ctx context.Context) (release func(), err error) {
	waitCtx, cancel := context.WithTimeout(ctx, scanQueueTimeout)
	defer cancel()
	if caller := FromContext(ctx).Caller; l.Queue.Acquire(waitCtx, caller.FairQueueFlow(), caller.Tenant == "") != nil {
		l.OnReject("concurrent_lists")
		return nil, Errorf(http.StatusTooManyRequests, api.CodeTooManyRequests, "", "too many list requests are in progress; retry when some have finished").WithHeader("Retry-After", "1")
	}
	return l.Queue.Release, nil
}

// FairQueueFlow returns the fair queuing flow of the caller. All tokens of a tenant share one flow,
// and all its setup links share another. A tenant can create a link for each domain, and its
// customers must not slow down its own programs.
func (i Identity) FairQueueFlow() fairqueue.Flow {
	switch {
	case i.SetupLink != nil:
		return fairqueue.Flow{Bucket: customerBucketPrefix + i.QuotaBucket, Account: i.Tenant}
	case i.Tenant != "":
		return fairqueue.Flow{Bucket: i.QuotaBucket, Account: i.Tenant}
	}
	return fairqueue.Flow{Bucket: i.ID}
}

const customerBucketPrefix = "customers of "

// CapacityQuota returns the bucket that the caller's requests are charged to, and how many quarters
// of a semaphore's capacity they must leave free for others.
func (i Identity) CapacityQuota() (bucket string, reservedQuarters int64) {
	flow := i.FairQueueFlow()
	if i.Tenant == "" {
		return flow.Bucket, 0
	}
	return TenantCapacityQuota(flow.Bucket, i.QuotaBucket, flow.Account)
}

// TenantCapacityQuota is like [Identity.CapacityQuota] for a tenant. Tenants leave half of the
// capacity for the platform's own programs, such as mail servers. Tenants that never verified a
// domain, whose tenantBucket is empty, may all be one attacker. They leave three quarters, and so
// each can safely have its own bucket.
func TenantCapacityQuota(flowBucket, tenantBucket, account string) (bucket string, reservedQuarters int64) {
	if tenantBucket == "" {
		return flowBucket + account, 3 // flowBucket is empty, or the prefix for customers
	}
	return flowBucket, 2
}

// TenantQuotaBucket returns the quota bucket of a tenant, or "" if the tenant does not exist. See
// [accounts.Tenant.QuotaBucketKey].
func TenantQuotaBucket(st state.State, tenant string) string {
	if t, ok := st.Accounts().Tenant(tenant); ok {
		return t.QuotaBucketKey()
	}
	return ""
}
