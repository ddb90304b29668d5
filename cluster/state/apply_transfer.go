package state

import (
	"authd/api"
	"authd/cluster/state/apply"
)

// transferDomain moves a domain to another tenant and ends all its grants. The records in the
// customer's own DNS remain valid.
func (w *writer) transferDomain(c TransferDomain) Result {
	old, r := w.requireDomain(c.ID)
	if r != nil {
		return rejected(r)
	}
	if old.Tenant == c.Tenant {
		return Result{ID: c.ID}
	}
	d := old.clone()
	d.Tenant = c.Tenant
	d.DMARCTotals = DMARCTotals{}
	// Invalidate the former tenant's setup links, even if the domain is transferred back.
	d.SetupLinkGeneration++
	if r := w.checkTransfer(d); r != nil {
		return rejected(r)
	}
	w.accounts.AdjustDomainCount(old.Tenant, -1)
	w.accounts.AdjustDomainCount(d.Tenant, 1)
	w.emitDomain(api.EventDomainUpdated, old, old.fields(), d.fields()) // for the former tenant
	w.emitDomainUpdated(old, d)
	leaked := w.visitBeforeLeaving(old, d)
	w.endGrants(d)
	w.storeDomain(old, d)
	w.markOtherHolders(leaked)
	if d.ownsZone() {
		w.unverifyOtherTenantsInZone(d)
	}
	return Result{ID: c.ID, Changed: true, DeletedRecords: old.Records}
}

// checkTransfer rejects the transfer if the new tenant, d.Tenant, cannot own the domain.
func (w *writer) checkTransfer(d *Domain) *apply.Rejection {
	if _, ok := w.accounts.Tenant(d.Tenant); !ok {
		return apply.NotFound("tenant", "no tenant %s: add it first", apply.Quote(d.Tenant))
	}
	if d.State == DomainDeleting {
		return domainConflict(d.ID, "domain",
			"domain %s (%s) is scheduled for deletion: restore it first", d.ID, apply.QuoteName(d.Name))
	}
	if pool, _ := w.platformConfig.Pool(d.Pool); !pool.Open && d.Pool != w.state().TenantPool(d.Tenant) {
		// The pool's addresses may be the former tenant's.
		return apply.Invalid("pool",
			"pool %s is closed, and is not the pool of tenant %s: move the domain to another pool first",
			apply.Quote(d.Pool), apply.Quote(d.Tenant))
	}
	for _, other := range w.domainsNamed(d.Name) {
		if other.Tenant == d.Tenant && other.Mode == d.Mode {
			return domainConflict(other.ID, "tenant",
				"tenant %s already has %s (domain %s)", apply.Quote(d.Tenant), apply.QuoteName(d.Name), other.ID)
		}
	}
	if d.ownsZone() {
		return w.checkZoneOwnershipConflict(d)
	}
	return nil
}
