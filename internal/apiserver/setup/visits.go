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

// visits is what a node remembers of set-up pages that are open: what the pre-flight found, and when somebody
// last asked for a DNS check. Customers decide how often their page is loaded, so each domain has its pace.
type pageTracker struct {
	dnsChecker  *domains.DNSChecker
	oneClick    *oneClickHandler
	now         func() time.Time
	waitTimeout time.Duration // how long a page waits for its pre-flight; usually preflightPatience

	mu         sync.Mutex // guards what follows
	lastAction map[pageAction]time.Time
	preflights map[preflightKey]*preflightEntry
	running    *fairqueue.Semaphore // the customers' name servers decide how long a pre-flight takes
}

// visit is what somebody asks for a domain.
type pageAction struct {
	domain state.ID
	kind   uint8
}

const (
	actionOpenPage   uint8 = iota // the page, while authd checks every minute
	actionCheckDNS                // a DNS check now
	actionChangeMode              // the other way
)

// surveyed is what a pre-flight was for.
type preflightKey struct {
	domain state.ID
	mode   zone.Mode
}

type preflightEntry struct {
	result        *api.Preflight  // nil: nothing yet
	offer         providerOffer   // of one click
	hadConnectKey bool            // whether the platform had a key for one click
	refreshAt     time.Time       // when to ask again
	waitCtx       context.Context // ends when pages no longer wait for the pre-flight that is under way
}

const (
	maxTrackedEntries   = 10_000
	preflightTTL        = 5 * time.Minute
	preflightRetryDelay = 30 * time.Second // after nobody answered
	preflightTimeout    = 20 * time.Second
	// preflightPatience is how long a page waits. Usually, the customer's name servers and DNS provider answer within a second.
	preflightWaitTimeout = 4 * time.Second
	// maxPreflights is how many pre-flights are under way at the same time, some 30 kB each.
	maxPreflights = 1024
)

// may says whether a domain's customers may have something now, and notes that they had it.
func (t *pageTracker) allow(kind uint8, id state.ID, interval time.Duration, now time.Time) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.lastAction == nil {
		t.lastAction = map[pageAction]time.Time{}
	}
	key := pageAction{id, kind}
	if last, ok := t.lastAction[key]; ok && now.Sub(last) < interval && !now.Before(last) {
		return false
	}
	if _, ok := t.lastAction[key]; !ok {
		evictIfFull(t.lastAction, func(t time.Time) bool { return now.Sub(t) >= time.Minute })
	}
	t.lastAction[key] = now
	return true
}

// makeRoom keeps a map below maxVisits: old entries go first, then any.
func evictIfFull[K comparable, V any](m map[K]V, isExpired func(V) bool) {
	if len(m) < maxTrackedEntries {
		return
	}
	for k, v := range m {
		if isExpired(v) {
			delete(m, k)
		}
	}
	for k := range m {
		if len(m) < maxTrackedEntries {
			return
		}
		delete(m, k)
	}
}

// survey is what the last pre-flight for a domain found. While one is under way, it waits: the first page that a customer
// opens must not change while they read it.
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

// prepare begins the pre-flight of a link that was just made: many customers open it at once. A tenant that makes thousands of links has one
// pre-flight at a time, because most of these links are opened much later.
func (t *pageTracker) prefetchPreflight(ctx context.Context, d *state.Domain) {
	if t.running.HeldBy(cmp.Or(request.TenantBucket(t.dnsChecker.Replica.State(), d.Tenant), d.Tenant)) == 0 {
		t.startPreflight(ctx, d)
	}
}

// begin starts a pre-flight if it is time, and does not wait for it.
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
	st, ctx := t.dnsChecker.Replica.State(), context.WithoutCancel(ctx)
	_, hasConnectKey := st.Nodes().Secret(connectSecretName)
	bucket := request.TenantBucket(st, d.Tenant)
	bucket, reservedQuarters := request.TenantQuota(bucket, bucket, d.Tenant)
	if now.Before(s.refreshAt) && hasConnectKey == s.hadConnectKey || !t.running.TryAcquireReserving(reservedQuarters*t.running.Limit()/4, bucket, 1) {
		return *s
	}
	s.refreshAt, s.hadConnectKey = now.Add(preflightTimeout), hasConnectKey
	waitCtx, stopWaiting := context.WithTimeout(ctx, t.waitTimeout)
	s.waitCtx = waitCtx
	go func() {
		defer stopWaiting()
		ctx, cancel := context.WithTimeout(ctx, preflightTimeout)
		defer cancel()
		result, err := t.runPreflightWithRetry(ctx, st, d)
		t.mu.Lock()
		if err == nil {
			s.result = &result // whoever no longer waits need not wait for the provider
			t.mu.Unlock()
			offer := t.oneClick.offerAfterPreflight(ctx, st, d, &result)
			t.mu.Lock()
			s.offer = offer
		}
		defer t.mu.Unlock()
		t.running.Release(bucket, 1)
		if s.refreshAt = t.now().Add(preflightRetryDelay); err == nil && result.IsConflictFree() { // who deletes what is in the way wants to see that
			s.refreshAt = t.now().Add(preflightTTL)
		}
	}()
	return *s
}

// recheck takes the pre-flight again, if the last one found records in the way: the customer may have deleted them.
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

// surveySoon takes a pre-flight for a page, once the tenant may ask customers' DNS again.
func (t *pageTracker) runPreflightWithRetry(ctx context.Context, st state.State, d *state.Domain) (api.Preflight, error) {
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

// surveyNow takes a pre-flight for a page.
func (t *pageTracker) runPreflight(ctx context.Context, st state.State, d *state.Domain) (api.Preflight, error) {
	ctx, budget, err := t.dnsChecker.AcquireBudget(ctx, st, d.Tenant, d.VerifiedAt != 0)
	if err != nil {
		return api.Preflight{}, err
	}
	defer budget.Done()
	return t.dnsChecker.Preflight(ctx, st, d.Tenant, d.Name, d.Mode)
}
