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
	savedSeconds = 3 * 3600
	// quickChanges is how many changes a tenant makes in a second at most, so that others'
	// writes find the leader idle; a large tenant makes quickShare of its hour.
	quickChanges = 20
	quickShare   = 0.001
	// quickSeconds is how many seconds' changes may come at once.
	quickSeconds = 5
	// emergencySeconds is the part of them that is kept for keys that must go: whoever stole a
	// token could otherwise keep the tenant from revoking them.
	emergencySeconds = savedSeconds / 10
	// changeSize is how large the body of one change is, and querySize its query, whose
	// reason the window keeps; a request with more counts for several changes.
	changeSize = 4 << 10
	querySize  = 256
	// fewLimiters is how many tenants are remembered before those are forgotten who have
	// saved all they can.
	fewLimiters = 1024
)

// Limits are those of the tenants that made changes of late.
type RateLimiter struct {
	mu     sync.Mutex // guards what follows
	by     map[string]*limiter
	tidyAt int // how many there are when some are forgotten
}

// limiter is for how long a tenant has saved its changes up, in seconds. A change takes
// as much as it took to earn, so another bound of the tenant counts from the next one on.
type limiter struct {
	at           time.Time
	quick, saved float64
}

// NewLimits has none yet.
func NewRateLimiter() *RateLimiter {
	return &RateLimiter{by: map[string]*limiter{}, tidyAt: fewLimiters}
}

// Spend takes changes from what a tenant has saved up, or says how long there will be none.
func (a *RateLimiter) Spend(tenant string, hourly int, cost float64, emergency bool, at time.Time) (wait time.Duration) {
	a.mu.Lock()
	defer a.mu.Unlock()
	own, ok := a.by[tenant]
	if !ok {
		a.tidy(at)
		own = &limiter{at: at, quick: quickSeconds, saved: savedSeconds}
		a.by[tenant] = own
	}
	passed := max(0, at.Sub(own.at).Seconds()) // a clock may have been set back
	own.at, own.quick, own.saved = at, min(quickSeconds, own.quick+passed), min(savedSeconds, own.saved+passed)

	quickly, slowly := earned(hourly)
	least := slowly
	if !emergency {
		least += emergencySeconds
	}
	if short := max(quickly-own.quick, least-own.saved); short > 0 {
		return time.Duration(math.Ceil(short)) * time.Second
	}
	own.quick, own.saved = own.quick-cost*quickly, own.saved-cost*slowly // below 0 for a large one
	return 0
}

// No tenant has an ID with spaces.
const (
	shareOfAll = "share of "
	firstOf    = "first of "
	// firstChanges is how many changes an hour a new tenant makes without the others: enough to bring a few domains.
	firstChanges = 10
)

// Pay takes something of a kind from what a tenant may cause, or says how long there will be none. each is how much of it
// there is for each change that the tenant may make.
//
// Anybody may have hundreds of accounts. So new tenants with the same share make no more changes together than one, besides a few for each.
func (a *RateLimiter) SpendTenant(kind string, each int, of *accounts.Tenant, cost float64, emergency bool, at time.Time) (wait time.Duration) {
	wait = a.Spend(kind+of.ID, each*of.ChangeLimit(), cost, emergency, at)
	if wait > 0 || !of.IsNew() || a.Spend(kind+firstOf+of.ID, each*firstChanges, cost, emergency, at) == 0 {
		return wait
	}
	return a.Spend(kind+shareOfAll+of.QuotaBucket(), each*shareLimit(of), cost, emergency, at)
}

// shareLimit is how many changes an hour all new tenants with the same share make together. Those who never proved a domain are many.
func shareLimit(of *accounts.Tenant) int {
	if of.QuotaBucket() == "" {
		return accounts.DefaultTenantChanges
	}
	return of.ChangeLimit()
}

// Owe takes more for what was let in, and turned out to be larger.
func (a *RateLimiter) ChargeTenant(kind string, each int, of *accounts.Tenant, cost float64) {
	a.charge(kind+of.ID, each*of.ChangeLimit(), cost)
	if of.IsNew() {
		a.charge(kind+shareOfAll+of.QuotaBucket(), each*shareLimit(of), cost)
	}
}

// charge takes more for a change that was let in, and turned out to be larger.
func (a *RateLimiter) charge(tenant string, hourly int, cost float64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if own, ok := a.by[tenant]; ok {
		quickly, slowly := earned(hourly)
		own.quick, own.saved = own.quick-cost*quickly, own.saved-cost*slowly
	}
}

// earned is in how many seconds a tenant earns a change, of those at once and of all.
func earned(hourly int) (quickly, slowly float64) {
	return 1 / max(quickChanges, quickShare*float64(hourly)), 3600 / float64(hourly)
}

// Remembered is how many have a limit now.
func (a *RateLimiter) Len() int {
	a.mu.Lock()
	defer a.mu.Unlock()
	return len(a.by)
}

// tidy forgets who made no change for so long that all is saved up again.
func (a *RateLimiter) tidy(at time.Time) {
	if len(a.by) < a.tidyAt {
		return
	}
	for tenant, own := range a.by {
		if at.Sub(own.at) > savedSeconds*time.Second {
			delete(a.by, tenant)
		}
	}
	a.tidyAt = max(fewLimiters, 2*len(a.by))
}
