package request

import (
	"math"
	"sync"
	"time"

	"authd/state/accounts"
)

const (
	// sustainedCapacitySeconds is how much unused allowance a key can accumulate.
	sustainedCapacitySeconds = 160 * 60
	// The peak rate is minPeakChangesPerSecond changes per second, or peakFractionOfHourlyLimit of
	// the hourly limit per second if that is more.
	minPeakChangesPerSecond   = 20
	peakFractionOfHourlyLimit = 0.001
	// burstSecondsAtPeakRate is the size of a burst, in seconds at the peak rate.
	burstSecondsAtPeakRate = 5
	// minBucketsToPrune is the number of token buckets below which idle ones are not removed.
	minBucketsToPrune = 1024
)

// A RateLimiter limits the work that outsiders can cause on one node: changes by the application
// and with setup links, queries to customers' DNS, and DMARC reports. It is safe for concurrent use.
type RateLimiter struct {
	mu             sync.Mutex // guards the fields below
	buckets        map[string]*tokenBucket
	pruneThreshold int // number of buckets at which prune next runs
}

// A tokenBucket holds what remains of one key's two rate limits: the peak rate and the sustained
// rate. Each allowance is measured in seconds, and grows as time passes. A change costs the time
// that the limit allows between two changes. Nothing that is stored therefore depends on the hourly
// limit, and a new limit takes effect with the next change.
type tokenBucket struct {
	updatedAt                         time.Time
	peakAllowance, sustainedAllowance float64
}

// NewRateLimiter returns a limiter in which every key has its full allowance.
func NewRateLimiter() *RateLimiter {
	return &RateLimiter{buckets: map[string]*tokenBucket{}, pruneThreshold: minBucketsToPrune}
}

// Spend deducts one change from the allowance of key and returns zero. If the allowance is
// exhausted, it deducts nothing and returns how long to wait.
func (l *RateLimiter) Spend(key string, hourlyLimit int, now time.Time) (wait time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	b, ok := l.buckets[key]
	if !ok {
		l.prune(now)
		b = &tokenBucket{now, burstSecondsAtPeakRate, sustainedCapacitySeconds}
		l.buckets[key] = b
	}
	elapsed := max(0, now.Sub(b.updatedAt).Seconds()) // the clock may have been set back
	b.updatedAt = now
	b.peakAllowance = min(burstSecondsAtPeakRate, b.peakAllowance+elapsed)
	b.sustainedAllowance = min(sustainedCapacitySeconds, b.sustainedAllowance+elapsed)

	peakCost, sustainedCost := secondsPerChange(hourlyLimit)
	if deficit := max(peakCost-b.peakAllowance, sustainedCost-b.sustainedAllowance); deficit > 0 {
		return time.Duration(math.Ceil(deficit)) * time.Second
	}
	b.peakAllowance -= peakCost
	b.sustainedAllowance -= sustainedCost
	return 0
}

// Prefixes of limiter keys. They contain spaces, so they cannot collide with tenant IDs.
const (
	sharedAllowanceKeyPrefix    = "share of "
	newTenantAllowanceKeyPrefix = "first of "
	// newTenantChangesPerHour is how many changes a new tenant can make without using the shared
	// allowance. It is enough to set up a few domains.
	newTenantChangesPerHour = 10
)

// SpendTenant is like [RateLimiter.Spend] for one unit of a kind of resource that t uses.
// The tenant gets unitsPerChange units for each change in its hourly limit.
//
// An attacker can create hundreds of accounts, so new tenants with the same
// [accounts.Tenant.QuotaBucketKey] also share one allowance. Only a few changes of each are exempt
// from that.
func (l *RateLimiter) SpendTenant(
	kind string, unitsPerChange int, t *accounts.Tenant, now time.Time,
) (wait time.Duration) {
	wait = l.Spend(kind+t.ID, unitsPerChange*t.HourlyChangeLimit(), now)
	if wait > 0 || !t.HasReducedLimits() {
		return wait
	}
	if l.Spend(kind+newTenantAllowanceKeyPrefix+t.ID, unitsPerChange*newTenantChangesPerHour, now) == 0 {
		return 0
	}
	return l.Spend(kind+sharedAllowanceKeyPrefix+t.QuotaBucketKey(), unitsPerChange*sharedHourlyLimit(t), now)
}

// sharedHourlyLimit returns the hourly limit on changes that t shares with the other new tenants
// that have the same [accounts.Tenant.QuotaBucketKey]. All tenants that never verified a domain
// form one such group. That group is large, so it gets the full limit of an established tenant.
func sharedHourlyLimit(t *accounts.Tenant) int {
	if t.QuotaBucketKey() == "" {
		return accounts.TenantChangesPerHour
	}
	return t.HourlyChangeLimit()
}

// ChargeTenantExtra deducts an additional cost for a request that was admitted and turned out to be
// larger.
func (l *RateLimiter) ChargeTenantExtra(kind string, unitsPerChange int, t *accounts.Tenant, cost float64) {
	l.chargeUnconditionally(kind+t.ID, unitsPerChange*t.HourlyChangeLimit(), cost)
	if t.HasReducedLimits() {
		l.chargeUnconditionally(kind+sharedAllowanceKeyPrefix+t.QuotaBucketKey(), unitsPerChange*sharedHourlyLimit(t),
			cost)
	}
}

// chargeUnconditionally deducts cost changes from the allowance of key, even if that makes it
// negative.
func (l *RateLimiter) chargeUnconditionally(key string, hourlyLimit int, cost float64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if b, ok := l.buckets[key]; ok {
		peakCost, sustainedCost := secondsPerChange(hourlyLimit)
		b.peakAllowance -= cost * peakCost
		b.sustainedAllowance -= cost * sustainedCost
	}
}

// secondsPerChange returns the time needed to earn one change at the peak rate and at the sustained
// rate.
func secondsPerChange(hourlyLimit int) (peakCost, sustainedCost float64) {
	return 1 / max(minPeakChangesPerSecond, peakFractionOfHourlyLimit*float64(hourlyLimit)), 3600 / float64(hourlyLimit)
}

// Len returns the number of token buckets in memory.
func (l *RateLimiter) Len() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.buckets)
}

// prune removes the buckets that have been idle long enough to be full again. The caller must hold
// l.mu.
func (l *RateLimiter) prune(now time.Time) {
	if len(l.buckets) < l.pruneThreshold {
		return
	}
	for key, b := range l.buckets {
		if now.Sub(b.updatedAt) > sustainedCapacitySeconds*time.Second {
			delete(l.buckets, key)
		}
	}
	l.pruneThreshold = max(minBucketsToPrune, 2*len(l.buckets))
}
