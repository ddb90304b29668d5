package request

import (
	"context"
	"errors"
	"time"

	"authd/internal/fairqueue"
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
	return &AdmissionControl{
		RequestSlots: fairqueue.NewSemaphore(maxRequestsInFlight),
		BodyBytes:    fairqueue.NewSemaphore(maxBodyBytesInFlight),
		DecodeSlots:  make(chan struct{}, processors),
	}
}

// The errors of tryAcquire are also the reasons in the metric for rejections.
var (
	errRequestLimit = errors.New("concurrent_requests")
	errBodyLimit    = errors.New("request_body_bytes")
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
// A scan of a large cluster takes about 100 ms, even if it returns only a few domains, so without a
// queue one caller could occupy all processors.
func (l *ScanLimiter) Acquire(ctx context.Context) (release func(), err error) {
	waitCtx, cancel := context.WithTimeout(ctx, scanQueueTimeout)
	defer cancel()
	if l.Queue.Acquire(waitCtx, FromContext(ctx).Caller.FairQueueBucket(), false) != nil {
		l.OnReject("concurrent_lists")
		return nil, TooManyRequests(time.Second,
			"too many list requests are in progress; retry when some have finished")
	}
	return l.Queue.Release, nil
}

// FairQueueBucket returns the key under which the caller waits in queues that serve all keys in
// turn. Each token has its own key. All setup links of a tenant share one, because a tenant can get
// a link for each domain.
func (i Identity) FairQueueBucket() string {
	if i.SetupLink != nil {
		return customerBucketPrefix + i.QuotaBucket
	}
	return i.ID
}

const customerBucketPrefix = "customers of "

// CapacityQuota returns the bucket that the caller's requests are charged to, and how many quarters
// of a semaphore's capacity they must leave free for others.
func (i Identity) CapacityQuota() (bucket string, reservedQuarters int64) {
	if i.SetupLink == nil {
		return i.ID, 0
	}
	bucket, reservedQuarters = TenantCapacityQuota(i.QuotaBucket, i.ActsFor.Tenant)
	return customerBucketPrefix + bucket, reservedQuarters
}

// TenantCapacityQuota says how the customers of a tenant share a limited resource with others. It
// returns the bucket to which their requests are charged, and how many quarters of the capacity
// they must leave free. tenantBucket is the tenant's [accounts.Tenant.QuotaBucketKey].
//
// Customers leave half of the capacity for the platform's own programs, such as mail servers.
// Tenants that never verified a domain, whose tenantBucket is empty, may all be one attacker. They
// must leave three quarters, so it is safe to give each its own bucket.
func TenantCapacityQuota(tenantBucket, tenant string) (bucket string, reservedQuarters int64) {
	if tenantBucket == "" {
		return tenant, 3
	}
	return tenantBucket, 2
}
