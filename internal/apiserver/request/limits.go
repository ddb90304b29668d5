package request

import (
	"math"
	"sync"
	"time"

	"authd/cluster/state/accounts"
)

// What the tokens of one tenant change is bounded, because every change is kept: in the
// log, in the audit files of all nodes, and in the window of changes that all tenants
// share. It is counted here, before a body is read or a key is made, so a refused request
// costs next to nothing. Each node counts by itself: through three nodes a tenant makes
// three times as many changes.
//
// The leader could count for all nodes, but it learns of a new domain only after its keys were
// made. Without this bound, one token pushed the whole history out of the window of changes in
// 100 seconds.
const (
	// savedSeconds is for how long a tenant that changes nothing saves its changes up:
	// three hours, enough to move in with all the domains that it may have.
	sustainedCapacitySeconds = 3 * 3600
	// quickChanges is how many changes a tenant makes in a second at most, so that others'
	// writes find the leader idle; a large tenant makes quickShare of its hour.
	minPeakRate      = 20
	peakRateFraction = 0.001
	// quickSeconds is how many seconds' changes may come at once.
	peakCapacitySeconds = 5
	// emergencySeconds is the part of them that is kept for keys that must go: whoever stole a
	// token could otherwise keep the tenant from revoking them.
	emergencyReserveSeconds = sustainedCapacitySeconds / 10
	// changeSize is how large the body of one change is, and querySize its query, whose
	// reason the window keeps; a request with more counts for several changes.
	bodyBytesPerChange  = 4 << 10
	queryBytesPerChange = 256
	// fewLimiters is how many tenants are remembered before those are forgotten who have
	// saved all they can.
	minPruneThreshold = 1024
)

// Limits are those of the tenants that made changes of late.
type RateLimiter struct {
	mu             sync.Mutex // guards what follows
	buckets        map[string]*tokenBucket
	pruneThreshold int // how many there are when some are forgotten
}

// limiter is for how long a tenant has saved its changes up, in seconds. A change takes
// as much as it took to earn, so another bound of the tenant counts from the next one on.
type tokenBucket struct {
	updatedAt       time.Time
	peak, sustained float64
}

// NewLimits has none yet.
func NewRateLimiter() *RateLimiter {
	return &RateLimiter{buckets: map[string]*tokenBucket{}, pruneThreshold: minPruneThreshold}
}

// Spend takes changes from what a tenant has saved up, or says how long there will be none.
func (l *RateLimiter) Spend(key string, hourlyLimit int, cost float64, emergency bool, now time.Time) (wait time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	b, ok := l.buckets[key]
	if !ok {
		l.prune(now)
		b = &tokenBucket{updatedAt: now, peak: peakCapacitySeconds, sustained: sustainedCapacitySeconds}
		l.buckets[key] = b
	}
	elapsed := max(0, now.Sub(b.updatedAt).Seconds()) // a clock may have been set back
	b.updatedAt, b.peak, b.sustained = now, min(peakCapacitySeconds, b.peak+elapsed), min(sustainedCapacitySeconds, b.sustained+elapsed)

	peakCost, sustainedCost := secondsPerChange(hourlyLimit)
	required := sustainedCost
	if !emergency {
		required += emergencyReserveSeconds
	}
	if deficit := max(peakCost-b.peak, required-b.sustained); deficit > 0 {
		return time.Duration(math.Ceil(deficit)) * time.Second
	}
	b.peak, b.sustained = b.peak-cost*peakCost, b.sustained-cost*sustainedCost // below 0 for a large one
	return 0
}

// No tenant has an ID with spaces.
const (
	sharedKeyPrefix  = "share of "
	starterKeyPrefix = "first of "
	// firstChanges is how many changes an hour a new tenant makes without the others: enough to bring a few domains.
	starterChangesPerHour = 10
)

// Pay takes something of a kind from what a tenant may cause, or says how long there will be none. each is how much of it
// there is for each change that the tenant may make.
//
// Anybody may have hundreds of accounts. So new tenants with the same share make no more changes together than one, besides a few for each.
func (l *RateLimiter) SpendTenant(kind string, unitsPerChange int, t *accounts.Tenant, cost float64, emergency bool, now time.Time) (wait time.Duration) {
	wait = l.Spend(kind+t.ID, unitsPerChange*t.ChangeLimit(), cost, emergency, now)
	if wait > 0 || !t.IsNew() || l.Spend(kind+starterKeyPrefix+t.ID, unitsPerChange*starterChangesPerHour, cost, emergency, now) == 0 {
		return wait
	}
	return l.Spend(kind+sharedKeyPrefix+t.QuotaBucket(), unitsPerChange*sharedHourlyLimit(t), cost, emergency, now)
}

// shareLimit is how many changes an hour all new tenants with the same share make together. Those who never proved a domain are many.
func sharedHourlyLimit(t *accounts.Tenant) int {
	if t.QuotaBucket() == "" {
		return accounts.DefaultTenantChanges
	}
	return t.ChangeLimit()
}

// Owe takes more for what was let in, and turned out to be larger.
func (l *RateLimiter) ChargeTenant(kind string, unitsPerChange int, t *accounts.Tenant, cost float64) {
	l.charge(kind+t.ID, unitsPerChange*t.ChangeLimit(), cost)
	if t.IsNew() {
		l.charge(kind+sharedKeyPrefix+t.QuotaBucket(), unitsPerChange*sharedHourlyLimit(t), cost)
	}
}

// charge takes more for a change that was let in, and turned out to be larger.
func (l *RateLimiter) charge(key string, hourlyLimit int, cost float64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if b, ok := l.buckets[key]; ok {
		peakCost, sustainedCost := secondsPerChange(hourlyLimit)
		b.peak, b.sustained = b.peak-cost*peakCost, b.sustained-cost*sustainedCost
	}
}

// earned is in how many seconds a tenant earns a change, of those at once and of all.
func secondsPerChange(hourlyLimit int) (peakCost, sustainedCost float64) {
	return 1 / max(minPeakRate, peakRateFraction*float64(hourlyLimit)), 3600 / float64(hourlyLimit)
}

// Remembered is how many have a limit now.
func (l *RateLimiter) Len() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.buckets)
}

// tidy forgets who made no change for so long that all is saved up again.
func (l *RateLimiter) prune(now time.Time) {
	if len(l.buckets) < l.pruneThreshold {
		return
	}
	for key, b := range l.buckets {
		if now.Sub(b.updatedAt) > sustainedCapacitySeconds*time.Second {
			delete(l.buckets, key)
		}
	}
	l.pruneThreshold = max(minPruneThreshold, 2*len(l.buckets))
}
