package setup

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"authd/api"
	"authd/cluster/fairqueue"
	"authd/cluster/state"
	"authd/internal/apiserver/domains"
	"authd/internal/apiserver/request"
	"authd/zone"
)

// A pageTracker holds a node's state for open setup pages: the cached preflight results, and the
// time of each domain's last actions. Customers control how often a page is loaded, so actions are
// rate limited per domain.
type pageTracker struct {
	dnsChecker           *domains.DNSChecker
	oneClick             *oneClickHandler
	now                  func() time.Time
	preflightWaitTimeout time.Duration // how long a page waits for a preflight check; only tests change it

	mu             sync.Mutex // guards the fields below
	lastActionAt   map[pageAction]time.Time
	preflights     map[preflightKey]*preflightEntry
	preflightSlots *fairqueue.Semaphore // limits concurrent checks, whose duration customers' name servers control
}

// A pageAction identifies a rate-limited action on one domain's setup page.
type pageAction struct {
	domain state.ID
	kind   uint8
}

const (
	rateLimitOpenPage   uint8 = iota // load the page, which makes the leader check every minute
	rateLimitCheckDNS                // check the DNS now
	rateLimitChangeMode              // switch between delegated and CNAME mode
)

// A preflightKey identifies a cached preflight result.
type preflightKey struct {
	domain state.ID
	mode   zone.Mode
}

// A preflightEntry is a cached preflight result.
type preflightEntry struct {
	result              *api.DNSPreflight // nil until a check has succeeded
	oneClickSupport     oneClickSupport   // the DNS provider's support for one-click setup
	hadDomainConnectKey bool              // whether a Domain Connect key existed at the time
	refreshAt           time.Time         // when to run the check again
	waitCtx             context.Context   // done when pages should stop waiting for the running check
}

const (
	maxPageTrackerEntries = 10_000
	preflightTTL          = 5 * time.Minute
	preflightRetryDelay   = 30 * time.Second // after a failure or a conflict
	preflightTimeout      = 20 * time.Second
	// preflightWaitTimeout is how long a page waits for a preflight check. The customer's name
	// servers and DNS provider usually answer within a second.
	preflightWaitTimeout = 4 * time.Second
	// maxConcurrentPreflights limits the concurrent preflight checks, which use about 30 kB each.
	maxConcurrentPreflights = 1024
)

// allowAction reports whether at least interval has passed since the domain's last action of the
// given kind. If so, it records the action.
func (t *pageTracker) allowAction(kind uint8, id state.ID, interval time.Duration, now time.Time) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.lastActionAt == nil {
		t.lastActionAt = map[pageAction]time.Time{}
	}
	key := pageAction{id, kind}
	if last, ok := t.lastActionAt[key]; ok && now.Sub(last) < interval && !now.Before(last) {
		return false
	}
	if _, ok := t.lastActionAt[key]; !ok {
		evictIfFull(t.lastActionAt, func(t time.Time) bool { return now.Sub(t) >= time.Minute })
	}
	t.lastActionAt[key] = now
	return true
}

// evictIfFull makes room for a new entry if m has maxPageTrackerEntries. It deletes expired entries
// first, and then arbitrary ones.
func evictIfFull[K comparable, V any](m map[K]V, isExpired func(V) bool) {
	if len(m) < maxPageTrackerEntries {
		return
	}
	for k, v := range m {
		if isExpired(v) {
			delete(m, k)
		}
	}
	for k := range m {
		if len(m) < maxPageTrackerEntries {
			return
		}
		delete(m, k)
	}
}

// awaitPreflight returns the latest preflight result for d, starting a check if one is due. It
// waits up to preflightWaitTimeout for a running check, so that the first page that a customer
// opens does not change while they read it.
func (t *pageTracker) awaitPreflight(ctx context.Context, d *state.Domain) preflightEntry {
	s := t.startPreflight(ctx, d)
	if s.waitCtx == nil {
		return s
	}
	select {
	case <-s.waitCtx.Done():
	case <-ctx.Done():
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if current := t.preflights[preflightKey{d.ID, d.Mode}]; current != nil {
		return *current
	}
	return s
}

// prefetchPreflight starts the preflight check for a new link, because many customers open the link
// at once. It does nothing if the tenant already has a check running: a tenant may create thousands
// of links, most of which are opened much later.
func (t *pageTracker) prefetchPreflight(ctx context.Context, d *state.Domain) {
	if t.preflightSlots.HeldBy(cmp.Or(request.TenantQuotaBucket(t.dnsChecker.Replica.State(), d.Tenant), d.Tenant)) == 0 {
		t.startPreflight(ctx, d)
	}
}

// startPreflight starts a preflight check for d in the background if one is due and there is
// capacity. It returns a copy of the cache entry.
func (t *pageTracker) startPreflight(ctx context.Context, d *state.Domain) preflightEntry {
	key, now := preflightKey{d.ID, d.Mode}, t.now()
	t.mu.Lock()
	defer t.mu.Unlock()
	s := t.preflights[key]
	if s == nil {
		if t.preflights == nil {
			t.preflights = map[preflightKey]*preflightEntry{}
		}
		evictIfFull(t.preflights, func(s *preflightEntry) bool { return now.After(s.refreshAt) })
		s = &preflightEntry{}
		t.preflights[key] = s
	}
	st := t.dnsChecker.Replica.State()
	ctx = context.WithoutCancel(ctx)
	_, hasConnectKey := st.Nodes().Secret(domainConnectSecretName)
	bucket, reservedQuarters := request.TenantCapacityQuota(request.TenantQuotaBucket(st, d.Tenant), d.Tenant)
	if now.Before(s.refreshAt) && hasConnectKey == s.hadDomainConnectKey || !t.preflightSlots.TryAcquireLeavingReserve(reservedQuarters*t.preflightSlots.Limit()/4, bucket, 1) {
		return *s
	}
	s.refreshAt = now.Add(preflightTimeout)
	s.hadDomainConnectKey = hasConnectKey
	waitCtx, stopWaiting := context.WithTimeout(ctx, t.preflightWaitTimeout)
	s.waitCtx = waitCtx
	go func() {
		defer stopWaiting()
		ctx, cancel := context.WithTimeout(ctx, preflightTimeout)
		defer cancel()
		result, err := t.runPreflightWithRetry(ctx, st, d)
		t.mu.Lock()
		if err == nil {
			s.result = &result // publish it now, for pages that do not wait for the provider
			t.mu.Unlock()
			offer := t.oneClick.queryProviderAfterPreflight(ctx, st, d, &result)
			t.mu.Lock()
			s.oneClickSupport = offer
		}
		defer t.mu.Unlock()
		t.preflightSlots.Release(bucket, 1)
		s.refreshAt = t.now().Add(preflightRetryDelay)
		if err == nil && result.IsConflictFree() {
			// Cache conflicts only briefly, so that a customer who deletes the records soon sees
			// the effect.
			s.refreshAt = t.now().Add(preflightTTL)
		}
	}()
	return *s
}

// recheckConflicts repeats the preflight check if the last one found conflicting records, which the
// customer may have deleted since.
func (t *pageTracker) recheckConflicts(ctx context.Context, st state.State, d *state.Domain) {
	key := preflightKey{d.ID, d.Mode}
	t.mu.Lock()
	s := t.preflights[key]
	noConflicts := s == nil || s.result == nil || s.result.IsConflictFree()
	t.mu.Unlock()
	if noConflicts {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, domains.DNSCheckTimeout)
	defer cancel()
	if result, err := t.runPreflight(ctx, st, d); err == nil {
		t.mu.Lock()
		defer t.mu.Unlock()
		s.result = &result
	}
}

// runPreflightWithRetry is like runPreflight, but retries every second while the tenant is rate
// limited.
func (t *pageTracker) runPreflightWithRetry(ctx context.Context, st state.State, d *state.Domain) (api.DNSPreflight, error) {
	for {
		result, err := t.runPreflight(ctx, st, d)
		if p, ok := errors.AsType[*request.Error](err); !ok || p.Code != api.CodeTooManyRequests {
			return result, err
		}
		select {
		case <-time.After(time.Second):
		case <-ctx.Done():
			return result, err
		}
	}
}

// runPreflight runs a preflight check for d and charges its queries to d's tenant.
func (t *pageTracker) runPreflight(ctx context.Context, st state.State, d *state.Domain) (api.DNSPreflight, error) {
	ctx, budget, err := t.dnsChecker.AcquireQueryBudget(ctx, st, d.Tenant, d.VerifiedAt != 0)
	if err != nil {
		return api.DNSPreflight{}, err
	}
	defer budget.ReleaseAndCharge()
	return t.dnsChecker.Preflight(ctx, st, d.Tenant, d.Name, d.Mode)
}
