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
	preserveDomains = 20
	preserveShare   = 100
	preserveWindow  = 3600 // seconds
	// preserveTime is how long bad news waits then, in seconds from the first check.
	preserveTime = 6 * 3600
	// preserveEvery is the time between two counts, in seconds.
	preserveEvery = 10
)

// selfPreservation holds bad news back.
type selfPreservation struct {
	logger *slog.Logger

	mu sync.Mutex // guards what follows
	// bad are the domains that would lose their state after a check. No second check has refuted that.
	bad map[state.ID]badDomain
	// There were too many of them from from until until. wide: they are too many also without those of the
	// tenant that has most.
	from, until int64
	wide        bool
	// well are the last tenants for whom a check found the records of a verified domain: two different ones.
	well      [2]wellTenant
	confirmed int64 // when an operator last said that the news is true
	next      int64 // when to count again
}

type badDomain struct {
	tenant     string
	registered zone.Name
	at         int64
}

type wellTenant struct {
	tenant string
	at     int64
}

// note counts a domain that has bad news.
func (p *selfPreservation) note(d *state.Domain, at int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.bad == nil {
		p.bad = make(map[state.ID]badDomain)
	}
	if _, known := p.bad[d.ID]; !known {
		registered := d.PaidDomain
		if registered == "" {
			registered = d.Name
		}
		p.bad[d.ID] = badDomain{d.Tenant, registered, at}
	}
}

// found notes that a tenant's domain has its records.
func (p *selfPreservation) found(tenant string, at int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.well[0].tenant != tenant {
		p.well[1] = p.well[0]
	}
	p.well[0] = wellTenant{tenant, at}
}

// forget takes a domain back: its news was not true.
func (p *selfPreservation) forget(id state.ID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.bad, id)
}

// weigh counts the domains with bad news of the last hour.
func (p *selfPreservation) weigh(m state.State, now int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if now < p.next {
		return
	}
	p.next = now + preserveEvery
	bad := p.registered(now)
	by, most := make(map[string]int), 0
	for _, tenant := range bad {
		by[tenant]++
		most = max(most, by[tenant])
	}
	live := m.StateCount(state.DomainVerified) + m.StateCount(state.DomainDegraded)
	limit := max(preserveDomains, live/preserveShare)
	if len(bad) < limit {
		return
	}
	p.wide = len(bad)-most >= limit
	if p.until == 0 || p.until+preserveTime < now {
		p.from = now - preserveWindow
		p.logger.Warn("records of many customers seem to be gone; that counts in six hours, or once an operator confirms it", "domains", len(p.bad))
	}
	p.until = now
}

// registered are the registered domains with bad news of the last hour, each with one tenant of it.
func (p *selfPreservation) registered(now int64) map[zone.Name]string {
	bad := make(map[zone.Name]string)
	for id, d := range p.bad {
		if d.at <= now-preserveWindow {
			delete(p.bad, id)
		} else if tenant, ok := bad[d.registered]; !ok || d.tenant < tenant {
			bad[d.registered] = d.tenant
		}
	}
	return bad
}

// holds says whether bad news of a tenant's domain has to wait that a check first brought at a time.
func (p *selfPreservation) holds(tenant string, since int64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	othersWell := slices.ContainsFunc(p.well[:], func(w wellTenant) bool { return w.tenant != "" && w.tenant != tenant && w.at > since })
	return since >= p.from && since <= p.until && since > p.confirmed && (p.wide || !othersWell)
}

// confirm lets all news pass that came until now.
func (p *selfPreservation) confirm(now int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.confirmed = now
	p.bad = nil
}

// problem is for the checks.
func (p *selfPreservation) problem(preserved int) string {
	p.mu.Lock()
	defer p.mu.Unlock()
	if preserved == 0 {
		return ""
	}
	return fmt.Sprintf("the DNS records of many customers seem to be gone since %s; %d domains keep their state for six hours: check this cluster's resolvers; if the records are really gone: authd domain gone",
		time.Unix(p.from+preserveWindow, 0).UTC().Format("15:04 UTC"), preserved)
}
