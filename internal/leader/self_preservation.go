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

// If the records of many customers vanish at once, the leader suspects its own resolvers. This is called self-preservation, as in
// Eureka: the domains keep their state for six hours, unless an operator confirms that the records are gone.
//
// Anybody may have an account, and break domains of their own. So two rules keep strangers from delaying
// the news of others:
//
//   - Registered domains count. A hundred names below one of them count as one.
//   - A tenant's news waits only if other tenants' records vanish as well, or if nobody else's are found.

const (
	// preserveDomains and preserveShare say how many registered domains with bad news within preserveWindow are too
	// many: so many at least, and one in so many of the domains that are verified.
	preserveMinDomains    = 20
	preserveDomainDivisor = 100
	preserveWindowSeconds = 3600 // seconds
	// preserveTime is how long bad news waits then, in seconds from the first check.
	preserveHoldSeconds = 6 * 3600
	// preserveEvery is the time between two counts, in seconds.
	preserveRecountSeconds = 10
)

// selfPreservation holds bad news back.
type selfPreservation struct {
	logger *slog.Logger

	mu sync.Mutex // guards what follows
	// bad are the domains that would lose their state after a check. No second check has refuted that.
	failing map[state.ID]failingDomain
	// There were too many of them from from until until. wide: they are too many also without those of the
	// tenant that has most.
	activeFrom, activeUntil int64
	isWidespread            bool
	// well are the last tenants for whom a check found the records of a verified domain: two different ones.
	healthy     [2]healthyTenant
	confirmedAt int64 // when an operator last said that the news is true
	nextCountAt int64 // when to count again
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

// note counts a domain that has bad news.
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

// found notes that a tenant's domain has its records.
func (p *selfPreservation) recordHealthy(tenant string, at int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.healthy[0].tenant != tenant {
		p.healthy[1] = p.healthy[0]
	}
	p.healthy[0] = healthyTenant{tenant, at}
}

// forget takes a domain back: its news was not true.
func (p *selfPreservation) clearFailure(id state.ID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.failing, id)
}

// weigh counts the domains with bad news of the last hour.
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
		p.logger.Warn("records of many customers seem to be gone; that counts in six hours, or once an operator confirms it", "domains", len(p.failing))
	}
	p.activeUntil = now
}

// registered are the registered domains with bad news of the last hour, each with one tenant of it.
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

// holds says whether bad news of a tenant's domain has to wait that a check first brought at a time.
func (p *selfPreservation) shouldHold(tenant string, since int64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	othersHealthy := slices.ContainsFunc(p.healthy[:], func(h healthyTenant) bool { return h.tenant != "" && h.tenant != tenant && h.at > since })
	return since >= p.activeFrom && since <= p.activeUntil && since > p.confirmedAt && (p.isWidespread || !othersHealthy)
}

// confirm lets all news pass that came until now.
func (p *selfPreservation) confirmAll(now int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.confirmedAt = now
	p.failing = nil
}

// problem is for the checks.
func (p *selfPreservation) problem(preserved int) string {
	p.mu.Lock()
	defer p.mu.Unlock()
	if preserved == 0 {
		return ""
	}
	return fmt.Sprintf("the DNS records of many customers seem to be gone since %s; %d domains keep their state for six hours: check this cluster's resolvers; if the records are really gone: authd domain gone",
		time.Unix(p.activeFrom+preserveWindowSeconds, 0).UTC().Format("15:04 UTC"), preserved)
}
