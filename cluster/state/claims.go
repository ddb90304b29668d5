package state

import (
	"cmp"

	"authd/api"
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

// deleteClaim deletes a claim without leaving a tombstone. No DNS record points to its ID, and IDs
// are random, so it will not be reused. Tombstones would let free accounts consume memory
// permanently.
func (w *writer) deleteClaim(d *Domain) {
	w.unregisterDomain(d)
	w.emitDomain(api.EventDomainPurged, d, d.fields(), nil)
}

// withoutActor calls fn, and omits the actor, source and reason from the events that it emits. It
// is for side effects on another tenant's domains, because that tenant reads the events.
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
