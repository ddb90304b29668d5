package leader

import (
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"authd/cluster/state"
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
	// Self-preservation starts when the registered domains that fail within preserveWindowSeconds
	// number at least preserveMinDomains, and at least one in preserveDomainDivisor of the verified
	// and degraded domains.
	preserveMinDomains    = 20
	preserveDomainDivisor = 100
	preserveWindowSeconds = 3600
	// preserveHoldSeconds is how long a failure is then held, counted from its first check.
	preserveHoldSeconds = 6 * 3600
	// preserveRecountSeconds is the time between two counts of the failing domains.
	preserveRecountSeconds = 10
)

// selfPreservation holds back confirmed failures while too many domains fail at once.
type selfPreservation struct {
	logger *slog.Logger

	mu sync.Mutex // guards the fields below
	// failing holds the domains with an observed failure that would change their state and has not
	// been refuted.
	failing map[state.ID]failingDomain
	// Too many domains were failing from activeFrom to activeUntil. isWidespread is set if there
	// were too many even without the tenant that has the most.
	activeFrom, activeUntil int64
	isWidespread            bool
	// healthy holds the last two distinct tenants for which a check found the records of a verified
	// domain.
	healthy     [2]healthyTenant
	confirmedAt int64 // when an operator last confirmed the failures
	nextCountAt int64
}

type failingDomain struct {
	tenant     string
	registered zone.Name
	at         int64
}

type healthyTenant struct {
	tenant string
	at     int64
}

// recordFailure counts d as failing, unless it is counted already.
func (p *selfPreservation) recordFailure(d *state.Domain, at int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.failing == nil {
		p.failing = make(map[state.ID]failingDomain)
	}
	if _, known := p.failing[d.ID]; !known {
		registered := d.PaidDomain
		if registered == "" {
			registered = d.Name
		}
		p.failing[d.ID] = failingDomain{d.Tenant, registered, at}
	}
}

// recordHealthy records that a check found the records of one of tenant's domains.
func (p *selfPreservation) recordHealthy(tenant string, at int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.healthy[0].tenant != tenant {
		p.healthy[1] = p.healthy[0]
	}
	p.healthy[0] = healthyTenant{tenant, at}
}

// clearFailure stops counting a domain whose failure was not confirmed.
func (p *selfPreservation) clearFailure(id state.ID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.failing, id)
}

// evaluate counts the recent failures, and starts or extends self-preservation if there are too
// many.
func (p *selfPreservation) evaluate(st state.State, now int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if now < p.nextCountAt {
		return
	}
	p.nextCountAt = now + preserveRecountSeconds
	failing := p.failingRegisteredDomains(now)
	perTenant, largest := make(map[string]int), 0
	for _, tenant := range failing {
		perTenant[tenant]++
		largest = max(largest, perTenant[tenant])
	}
	live := st.StateCount(state.DomainVerified) + st.StateCount(state.DomainDegraded)
	limit := max(preserveMinDomains, live/preserveDomainDivisor)
	if len(failing) < limit {
		return
	}
	p.isWidespread = len(failing)-largest >= limit
	if p.activeUntil == 0 || p.activeUntil+preserveHoldSeconds < now {
		p.activeFrom = now - preserveWindowSeconds
		p.logger.Warn("records of many customers appear to be missing; their domains keep their state for six hours or until an operator confirms the loss", "domains", len(p.failing))
	}
	p.activeUntil = now
}

// failingRegisteredDomains returns the registered domains with a failure in the last hour, each
// mapped to one of its tenants. It also forgets older failures.
func (p *selfPreservation) failingRegisteredDomains(now int64) map[zone.Name]string {
	failing := make(map[zone.Name]string)
	for id, d := range p.failing {
		if d.at <= now-preserveWindowSeconds {
			delete(p.failing, id)
		} else if tenant, ok := failing[d.registered]; !ok || d.tenant < tenant {
			failing[d.registered] = d.tenant
		}
	}
	return failing
}

// shouldHold reports whether a failure of one of tenant's domains, first observed at since, must be
// held back.
func (p *selfPreservation) shouldHold(tenant string, since int64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	othersHealthy := slices.ContainsFunc(p.healthy[:], func(h healthyTenant) bool { return h.tenant != "" && h.tenant != tenant && h.at > since })
	return since >= p.activeFrom && since <= p.activeUntil && since > p.confirmedAt && (p.isWidespread || !othersHealthy)
}

// confirmAll releases all failures that were observed up to now.
func (p *selfPreservation) confirmAll(now int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.confirmedAt = now
	p.failing = nil
}

// heldError returns the error to report for the given number of held domains, or nil for zero.
func (p *selfPreservation) heldError(preserved int) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if preserved == 0 {
		return nil
	}
	return fmt.Errorf("the DNS records of many customers seem to be gone since %s; %d domains keep their state for six hours: check this cluster's resolvers; if the records are really gone: authd domain gone",
		time.Unix(p.activeFrom+preserveWindowSeconds, 0).UTC().Format("15:04 UTC"), preserved)
}
