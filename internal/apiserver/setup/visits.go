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
type visits struct {
	dnsChecks *domains.DNSChecker
	oneClick  *oneClick
	now       func() time.Time
	patience  time.Duration // how long a page waits for its pre-flight; usually preflightPatience

	mu      sync.Mutex // guards what follows
	last    map[visit]time.Time
	surveys map[surveyed]*survey
	flights *fairqueue.Semaphore // the customers' name servers decide how long a pre-flight takes
}

// visit is what somebody asks for a domain.
type visit struct {
	domain state.ID
	kind   uint8
}

const (
	visitOpen  uint8 = iota // the page, while authd checks every minute
	visitCheck              // a DNS check now
	visitWay                // the other way
)

// surveyed is what a pre-flight was for.
type surveyed struct {
	domain state.ID
	mode   zone.Mode
}

type survey struct {
	found *api.Preflight  // nil: nothing yet
	offer offer           // of one click
	key   bool            // whether the platform had a key for one click
	next  time.Time       // when to ask again
	wait  context.Context // ends when pages no longer wait for the pre-flight that is under way
}

const (
	maxVisits   = 10_000
	surveyLife  = 5 * time.Minute
	surveyAgain = 30 * time.Second // after nobody answered
	surveyTime  = 20 * time.Second
	// preflightPatience is how long a page waits. Usually, the customer's name servers and DNS provider answer within a second.
	preflightPatience = 4 * time.Second
	// maxPreflights is how many pre-flights are under way at the same time, some 30 kB each.
	maxPreflights = 1024
)

// may says whether a domain's customers may have something now, and notes that they had it.
func (v *visits) may(kind uint8, id state.ID, pause time.Duration, now time.Time) bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.last == nil {
		v.last = map[visit]time.Time{}
	}
	key := visit{id, kind}
	if last, ok := v.last[key]; ok && now.Sub(last) < pause && !now.Before(last) {
		return false
	}
	if _, ok := v.last[key]; !ok {
		makeRoom(v.last, func(t time.Time) bool { return now.Sub(t) >= time.Minute })
	}
	v.last[key] = now
	return true
}

// makeRoom keeps a map below maxVisits: old entries go first, then any.
func makeRoom[K comparable, V any](in map[K]V, old func(V) bool) {
	if len(in) < maxVisits {
		return
	}
	for k, v := range in {
		if old(v) {
			delete(in, k)
		}
	}
	for k := range in {
		if len(in) < maxVisits {
			return
		}
		delete(in, k)
	}
}

// survey is what the last pre-flight for a domain found. While one is under way, it waits: the first page that a customer
// opens must not change while they read it.
func (v *visits) survey(ctx context.Context, d *state.Domain) survey {
	s := v.begin(ctx, d)
	if s.wait == nil {
		return s
	}
	select {
	case <-s.wait.Done():
	case <-ctx.Done():
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	if now := v.surveys[surveyed{d.ID, d.Mode}]; now != nil {
		return *now
	}
	return s
}

// prepare begins the pre-flight of a link that was just made: many customers open it at once. A tenant that makes thousands of links has one
// pre-flight at a time, because most of these links are opened much later.
func (v *visits) prepare(ctx context.Context, d *state.Domain) {
	if v.flights.HeldBy(cmp.Or(request.TenantBucket(v.dnsChecks.Replica.State(), d.Tenant), d.Tenant)) == 0 {
		v.begin(ctx, d)
	}
}

// begin starts a pre-flight if it is time, and does not wait for it.
func (v *visits) begin(ctx context.Context, d *state.Domain) survey {
	key, now := surveyed{d.ID, d.Mode}, v.now()
	v.mu.Lock()
	defer v.mu.Unlock()
	s := v.surveys[key]
	if s == nil {
		if v.surveys == nil {
			v.surveys = map[surveyed]*survey{}
		}
		makeRoom(v.surveys, func(s *survey) bool { return now.After(s.next) })
		s = &survey{}
		v.surveys[key] = s
	}
	m, ctx := v.dnsChecks.Replica.State(), context.WithoutCancel(ctx)
	_, may := m.Nodes().Secret(connectSecret)
	share := request.TenantBucket(m, d.Tenant)
	share, kept := request.TenantQuota(share, share, d.Tenant)
	if now.Before(s.next) && may == s.key || !v.flights.TryAcquireReserving(kept*v.flights.Limit()/4, share, 1) {
		return *s
	}
	s.next, s.key = now.Add(surveyTime), may
	wait, seen := context.WithTimeout(ctx, v.patience)
	s.wait = wait
	go func() {
		defer seen()
		ctx, cancel := context.WithTimeout(ctx, surveyTime)
		defer cancel()
		found, err := v.surveySoon(ctx, m, d)
		v.mu.Lock()
		if err == nil {
			s.found = &found // whoever no longer waits need not wait for the provider
			v.mu.Unlock()
			o := v.oneClick.offered(ctx, m, d, &found)
			v.mu.Lock()
			s.offer = o
		}
		defer v.mu.Unlock()
		v.flights.Release(share, 1)
		if s.next = v.now().Add(surveyAgain); err == nil && found.IsConflictFree() { // who deletes what is in the way wants to see that
			s.next = v.now().Add(surveyLife)
		}
	}()
	return *s
}

// recheck takes the pre-flight again, if the last one found records in the way: the customer may have deleted them.
func (v *visits) recheck(ctx context.Context, m state.State, d *state.Domain) {
	key := surveyed{d.ID, d.Mode}
	v.mu.Lock()
	s := v.surveys[key]
	clear := s == nil || s.found == nil || s.found.IsConflictFree()
	v.mu.Unlock()
	if clear {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, domains.DNSCheckTimeout)
	defer cancel()
	if found, err := v.surveyNow(ctx, m, d); err == nil {
		v.mu.Lock()
		defer v.mu.Unlock()
		s.found = &found
	}
}

// surveySoon takes a pre-flight for a page, once the tenant may ask customers' DNS again.
func (v *visits) surveySoon(ctx context.Context, m state.State, d *state.Domain) (api.Preflight, error) {
	for {
		found, err := v.surveyNow(ctx, m, d)
		if p, ok := errors.AsType[*request.Error](err); !ok || p.Code != api.CodeTooManyRequests {
			return found, err
		}
		select {
		case <-time.After(time.Second):
		case <-ctx.Done():
			return found, err
		}
	}
}

// surveyNow takes a pre-flight for a page.
func (v *visits) surveyNow(ctx context.Context, m state.State, d *state.Domain) (api.Preflight, error) {
	ctx, asked, err := v.dnsChecks.AcquireBudget(ctx, m, d.Tenant, d.VerifiedAt != 0)
	if err != nil {
		return api.Preflight{}, err
	}
	defer asked.Done()
	return v.dnsChecks.Preflight(ctx, m, d.Tenant, d.Name, d.Mode)
}
