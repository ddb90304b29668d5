package state

import (
	"cmp"
)

// A claim is a domain whose records have never been found in the customer's DNS. Anyone can claim
// any name from any number of accounts, so a claim never affects or blocks other tenants' domains.

// isUnproven reports whether d has never been verified.
func (d *Domain) isUnproven() bool {
	return d.VerifiedAt == 0 && (d.State == DomainPending || d.State == DomainDeleting)
}

// isEvictableClaim reports whether d has never been verified and has no names that an admin bound.
func (d *Domain) isEvictableClaim() bool { return d.isUnproven() && len(d.adminBoundTargets()) == 0 }

// claimToEvict returns the claim to delete when a name has too many domains, or nil if none is
// evictable. It prefers claims that are already scheduled for deletion, then those of the tenant
// with the most claims per verified registered domain, and then the oldest. That keeps an
// attacker's accounts from evicting the claims of a tenant with many real customers.
func claimToEvict(t *tables, domains []*Domain) (victim *Domain) {
	claimRatio := func(d *Domain) float64 {
		tenant, _ := t.accounts.Tenant(d.Tenant)
		return float64(tenant.UnprovenDomainCount) / float64(1+tenant.RegisteredDomainCount())
	}
	isWeaker := func(d *Domain) bool {
		return cmp.Or(
			compareBools(victim.State == DomainDeleting, d.State == DomainDeleting),
			cmp.Compare(claimRatio(victim), claimRatio(d)),
			cmp.Compare(d.CreatedAt, victim.CreatedAt),
		) < 0
	}
	for _, d := range domains {
		if d.isEvictableClaim() && (victim == nil || isWeaker(d)) {
			victim = d
		}
	}
	return victim
}

// withoutActor calls fn, and omits the actor, source and reason from the events that it emits. It
// is for side effects that the actor did not ask for, as on another tenant's domains.
func (w *writer) withoutActor(fn func()) {
	saved := w.entry
	w.entry.Actor = clusterActorName
	w.entry.Source = ""
	w.entry.Reason = ""
	fn()
	w.entry = saved
}

// clusterActorName is the actor of events whose real actor is withheld.
const clusterActorName = "cluster"
