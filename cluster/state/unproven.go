package state

import "cmp"

// A claim is a domain that never proved anything: nobody found its records in the customer's DNS. Anybody can claim any
// name, and have many accounts. So a claim has no effect on other tenants' domains, and is in nobody's way.

// unproven says whether the domain never proved anything.
func (d *Domain) isUnproven() bool {
	return d.VerifiedAt == 0 && (d.State == DomainPending || d.State == DomainDeleting)
}

// claim says whether nobody vouches for the domain: neither the customer's DNS nor an admin who bound names to it.
func (d *Domain) isEvictableClaim() bool { return d.isUnproven() && len(d.boundNames()) == 0 }

// weakest is the claim that goes if a name has too many domains; nil: all of them were verified. First go those that are
// leaving anyway, then one of the tenant that has most claims for each registered domain that it proved, and then the one that has
// waited longest. So a stranger's accounts don't end the claims of a tenant that brings many customers.
func claimToEvict(t *tables, domains []*Domain) (victim *Domain) {
	claimRatio := func(d *Domain) float64 {
		tenant, _ := t.accounts.Tenant(d.Tenant)
		return float64(tenant.UnprovenCount) / float64(1+tenant.RegisteredDomainCount())
	}
	for _, d := range domains {
		if !d.isEvictableClaim() {
			continue
		}
		if victim == nil || cmp.Or(-compareBools(d.State == DomainDeleting, victim.State == DomainDeleting), cmp.Compare(claimRatio(victim), claimRatio(d)), cmp.Compare(d.CreatedAt, victim.CreatedAt)) < 0 {
			victim = d
		}
	}
	return victim
}

// giveWay ends a claim. Its ID is not among those that are remembered forever: no DNS led to it, and nodes draw IDs at
// random. Otherwise, each free account would take memory forever.
func (w *writer) deleteClaim(d *Domain) {
	w.unregisterDomain(d)
	w.emitDomainEvent("domain.removed", d)
}

// withoutActor does what a command about one tenant's domain means for another tenant's. Events of that do not say who made the
// command, nor why: the other tenant reads them.
func (w *writer) withoutActor(fn func()) {
	saved := w.entry
	w.entry.Actor, w.entry.Source, w.entry.Reason = actorCluster, "", ""
	fn()
	w.entry = saved
}

// actorCluster stands in events for whoever caused them.
const actorCluster = "cluster"
