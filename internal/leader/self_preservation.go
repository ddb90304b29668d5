package leader

import (
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"authd/cluster/state"
	"authd/internal/i18n"
	"authd/zone"
)

// If the records of many customers disappear at once, the leader suspects its own resolvers. This
// is called self-preservation, as in Eureka: the domains keep their state for six hours, unless an
// operator confirms that the records are gone.
//
// An attacker can open an account and break domains on purpose. Two rules keep that from delaying
// the results of other tenants:
//
//   - Registered domains are counted, so a hundred names below one of them count as one.
//   - A tenant's failure is held only if other tenants' records disappear too, or if no other
//     tenant's records are found.

const (
	// Self-preservation starts when the registered domains that fail within
	// massFailureWindowSeconds number at least massFailureMinDomains, and at least one in
	// massFailureShareDivisor of the verified and degraded domains.
	massFailureMinDomains    = 20
	massFailureShareDivisor  = 100
	massFailureWindowSeconds = 3600
	// massFailureHoldSeconds is how long a failure is then held, counted from its first check.
	massFailureHoldSeconds = 6 * 3600
	// massFailureRecountSeconds is the time between two counts of the failing domains.
	massFailureRecountSeconds = 10
)

// selfPreservation holds back confirmed failures while too many domains fail at once.
type selfPreservation struct {
	logger *slog.Logger

	mu sync.Mutex // guards the fields below
	// failingDomains holds the domains with an observed failure that would change their state and
	// has not been refuted.
	failingDomains map[state.ID]failingDomain
	// Too many domains were failing from activeFrom to activeUntil. affectsSeveralTenants is set if
	// there were too many even without the tenant that has the most.
	activeFrom, activeUntil int64
	affectsSeveralTenants   bool
	// lastHealthyTenants holds the last two distinct tenants for which a check found the records of
	// a verified domain.
	lastHealthyTenants  [2]healthyTenant
	operatorConfirmedAt int64 // when an operator last confirmed the failures
	nextRecountAt       int64
}

type failingDomain struct {
	tenant           string
	registeredDomain zone.Name
	firstFailedAt    int64
}

type healthyTenant struct {
	tenant         string
	recordsFoundAt int64
}

// recordFailure counts d as failing, unless it is counted already.
func (p *selfPreservation) recordFailure(d *state.Domain, at int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.failingDomains == nil {
		p.failingDomains = make(map[state.ID]failingDomain)
	}
	if _, known := p.failingDomains[d.ID]; !known {
		registered := d.PurchasedDomain
		if registered == "" {
			registered = d.Name
		}
		p.failingDomains[d.ID] = failingDomain{d.Tenant, registered, at}
	}
}

// recordHealthy records that a check found the records of one of tenant's domains.
func (p *selfPreservation) recordHealthy(tenant string, at int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.lastHealthyTenants[0].tenant != tenant {
		p.lastHealthyTenants[1] = p.lastHealthyTenants[0]
	}
	p.lastHealthyTenants[0] = healthyTenant{tenant, at}
}

// clearFailure stops counting a domain whose failure was not confirmed.
func (p *selfPreservation) clearFailure(id state.ID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.failingDomains, id)
}

// evaluate counts the recent failures, and starts or extends self-preservation if there are too
// many.
func (p *selfPreservation) evaluate(st state.State, now int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if now < p.nextRecountAt {
		return
	}
	p.nextRecountAt = now + massFailureRecountSeconds
	failing := p.failingRegisteredDomains(now)
	perTenant, largest := make(map[string]int), 0
	for _, tenant := range failing {
		perTenant[tenant]++
		largest = max(largest, perTenant[tenant])
	}
	live := st.DomainCountInState(state.DomainVerified) + st.DomainCountInState(state.DomainDegraded)
	limit := max(massFailureMinDomains, live/massFailureShareDivisor)
	if len(failing) < limit {
		return
	}
	p.affectsSeveralTenants = len(failing)-largest >= limit
	if p.activeUntil == 0 || p.activeUntil+massFailureHoldSeconds < now {
		p.activeFrom = now - massFailureWindowSeconds
		p.logger.Warn("records of many customers appear to be missing; their domains keep their state for six hours or until an operator confirms the loss", "domains", len(p.failingDomains))
	}
	p.activeUntil = now
}

// failingRegisteredDomains returns the registered domains with a failure in the last hour, each
// mapped to one of its tenants. It also forgets older failures.
func (p *selfPreservation) failingRegisteredDomains(now int64) map[zone.Name]string {
	failing := make(map[zone.Name]string)
	for id, d := range p.failingDomains {
		if d.firstFailedAt <= now-massFailureWindowSeconds {
			delete(p.failingDomains, id)
		} else if tenant, ok := failing[d.registeredDomain]; !ok || d.tenant < tenant {
			failing[d.registeredDomain] = d.tenant
		}
	}
	return failing
}

// shouldHoldBackFailure reports whether a failure of one of tenant's domains, first observed at
// since, must be held back.
func (p *selfPreservation) shouldHoldBackFailure(tenant string, since int64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	othersHealthy := slices.ContainsFunc(p.lastHealthyTenants[:], func(h healthyTenant) bool { return h.tenant != "" && h.tenant != tenant && h.recordsFoundAt > since })
	return since >= p.activeFrom && since <= p.activeUntil && since > p.operatorConfirmedAt && (p.affectsSeveralTenants || !othersHealthy)
}

// releaseAllFailures releases all failures that were observed up to now.
func (p *selfPreservation) releaseAllFailures(now int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.operatorConfirmedAt = now
	p.failingDomains = nil
}

// heldError returns the error to report for the given number of held domains, or nil for zero.
func (p *selfPreservation) heldError(preserved int) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if preserved == 0 {
		return nil
	}
	return fmt.Errorf("the DNS records of many customers appear to be missing since %s. In case the resolvers are at fault, authd leaves the state of %s unchanged for six hours. If the records are really missing, run: authd domain confirm-missing",
		time.Unix(p.activeFrom+massFailureWindowSeconds, 0).UTC().Format("15:04 UTC"), i18n.FormatCount(preserved, "domain"))
}
