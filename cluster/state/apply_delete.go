package state

import (
	"slices"

	"authd/cluster/state/apply"
	"authd/cluster/state/platform"
	"authd/keys"
	"authd/zone"
)

// deleteDomain schedules a domain for deletion, or deletes it at once if c.Immediate is set.
func (w domainRules) deleteDomain(c DeleteDomain) Result {
	old, r := w.requireDomain(c.ID)
	if r != nil {
		if c.Immediate && w.tombstones.Has(c.ID) {
			return Result{ID: c.ID} // already deleted
		}
		return rejected(r)
	}
	result := Result{ID: c.ID, Changed: true}
	if c.Immediate {
		if w.entry.Reason == "" {
			return Result{ID: c.ID, Rejection: apply.Invalid("reason", "removing %s at once needs a reason, because bounces of mail that was already sent are lost", apply.QuoteName(old.Name))}
		}
		w.purgeDomain(old)
		return result
	}
	if old.State == DomainDeleting {
		return Result{ID: c.ID}
	}
	oldRing := old.Ring()
	ring := oldRing.BeginDeletion(w.time, w.policy(old))
	d := *old
	if old.State == DomainLost {
		// Another tenant may own the name by now, so a restored domain must be verified again.
		d.VerifiedAt = 0
	}
	d.State = DomainDeleting
	d.DeletingSince = w.time
	d.DeletedBy = sanitizeText(w.entry.Actor, maxActorLen)
	d.DeleteAt = max(w.time+deletionDelay, ring.AllRevocableAt(w.policy(old)))
	bumpSerial(&d)
	if r := w.renderAndStore(old, &d, oldRing, ring); r != nil {
		return Result{ID: c.ID, Rejection: r}
	}
	w.emitDomainEvent("domain.leaving", &d)
	return result
}

// restoreDomain cancels the scheduled deletion of a domain.
func (w domainRules) restoreDomain(c RestoreDomain) Result {
	old, r := w.requireDomain(c.ID)
	if r != nil {
		return rejected(r)
	}
	if old.State != DomainDeleting {
		return Result{ID: c.ID}
	}
	if pool, _ := w.platformConfig.Pool(old.Pool); !pool.AllowsTenant(old.Tenant) {
		return Result{ID: c.ID, Rejection: apply.Conflict("pool", "pool %s is limited to other tenants since %s left: move the domain to another pool, then restore it", apply.Quote(old.Pool), apply.QuoteName(old.Name))}
	}
	oldRing := old.Ring()
	ring, err := oldRing.Undelete(w.time, old.Algorithms, c.Active)
	if err != nil {
		return Result{ID: c.ID, Rejection: keyRejection(old, "keys", err)}
	}
	ring = renewAfterPoolChange(old, oldRing, w.awaitSecondaries(old, ring, w.time))
	d := *old
	d.DeletingSince = 0
	d.DeletedBy = ""
	d.DeleteAt = 0
	if d.VerifiedAt == 0 {
		d.State = DomainPending
		d.DeleteAt = w.time + pendingTimeout
	} else {
		d.State = DomainDegraded
		if w.settings().RequiresVerification(&d) {
			d.Observed = forgetFound(d.Observed)
		}
		d.updateState(false, w.time)
	}
	bumpSerial(&d)
	if r := w.renderAndStore(old, &d, oldRing, ring); r != nil {
		return Result{ID: c.ID, Rejection: r}
	}
	w.emitDomainEvent("domain.restored", &d)
	w.emitIfReady(old, &d, oldRing, ring)
	return Result{ID: c.ID, Changed: true}
}

// forgetFound returns a copy of observed in which found records are marked unknown. A domain is not
// checked while it is scheduled for deletion, so its records may be gone by now.
func forgetFound(observed []ObservedRecord) []ObservedRecord {
	observed = slices.Clone(observed)
	for i := range observed {
		if observed[i].Status == StatusFound {
			observed[i].Status = StatusUnknown
			observed[i].ProvesOwnership = false
		}
	}
	return observed
}

// expireDomain deletes a domain whose DeleteAt has passed. If its pool keeps pending domains, it
// extends the deadline instead.
func (w domainRules) expireDomain(c ExpireDomain) Result {
	result := Result{ID: c.ID}
	d, ok := w.find(c.ID)
	switch {
	case !ok: // already deleted
	case d.DeleteAt == 0:
		result.Rejection = apply.Stale("domain", "domain %s of %s neither waits for its proof nor is leaving", d.ID, apply.QuoteName(d.Name))
	case d.DeleteAt > w.time:
		result.Rejection = apply.TooEarly("domain", d.DeleteAt, "domain %s of %s ends later", d.ID, apply.QuoteName(d.Name))
	case d.State == DomainPending && w.keepsPending(d.Pool):
		next := *d
		next.DeleteAt = w.time + pendingTimeout
		w.storeDomain(d, &next) // not reported as a change
	default:
		w.purgeDomain(d)
		result.Changed = true
	}
	return result
}

// ExpiryTime returns when d will be deleted, in Unix seconds, or 0 if it will not be. It differs
// from d.DeleteAt for a pending domain whose pool keeps such domains.
func (st State) ExpiryTime(d *Domain) int64 { return st.tables().expiryTime(d) }

func (t *tables) expiryTime(d *Domain) int64 {
	if d.State == DomainPending && t.keepsPending(d.Pool) {
		return 0
	}
	return d.DeleteAt
}

func (t *tables) keepsPending(pool string) bool {
	p, ok := t.platformConfig.Pool(pool)
	return ok && p.KeepPending
}

// registerDomain counts a new domain in the objects that it uses, and indexes its public keys.
func (w *writer) registerDomain(d *Domain, use keyIndexData) {
	w.adjustUsage(d, 1)
	w.addToKeyIndex(d.ID, use)
}

// purgeDomain deletes d permanently. Its ID and bound names become tombstones, so that no other
// tenant can take over a stale delegation or CNAME. A claim leaves no tombstone.
func (w *writer) purgeDomain(d *Domain) {
	if d.isEvictableClaim() {
		w.deleteClaim(d)
		return
	}
	for _, n := range d.boundNames() {
		w.addTombstoneName(n)
	}
	w.unregisterDomain(d)
	w.addTombstone(d.ID)
	w.emitDomainEvent("domain.removed", d)
}

// unregisterDomain removes d from the tables, indexes and counters.
func (w *writer) unregisterDomain(d *Domain) {
	w.recordDeletedExposure(d)
	w.reindex(d, nil)
	w.adjustUsage(d, -1)
	w.removeFromKeyIndex(d.ID, indexDataOf(d.Ring(), keys.Ring{}))
	w.updatePastedCounts(d, d, d.Ring(), keys.Ring{})
	w.updateRotationCounts(d.Ring(), keys.Ring{})
	w.updateGroupCounts(d, nil)
	w.updateVendorCounts(d, nil)
	prev := w.dropDomain(d.ID)
	w.accounts.AdjustTenantUsage(d.Tenant, 0, -prev.excessSize())
	w.delta.addDomain(d.ID)
	setIfAbsent(w.baseline.answers, d.ID, prev.answers)
}

// boundNames returns the targets of d that an admin bound, as opposed to generated ones.
func (d *Domain) boundNames() (names []zone.Name) {
	id := d.ID.label()
	add := func(t zone.Target, labels ...string) {
		if t.Name != "" && !id.isGenerated(t, labels...) {
			names = append(names, t.Name)
		}
	}
	for i, t := range d.Targets.Keys {
		add(t, d.slotLabelAt(i), platform.LabelDKIM)
	}
	add(d.Targets.Bounce, platform.LabelBounce)
	add(d.Targets.Tracking, platform.LabelTracking)
	add(d.Targets.DMARC, platform.LabelDMARC)
	return names
}

// adjustUsage adds delta to the domain counts of the pool, tenant, name servers and platform zones
// that d uses.
func (w *writer) adjustUsage(d *Domain, delta int) {
	w.adjustPoolUsage(d, delta)
	w.accounts.AdjustTenantUsage(d.Tenant, delta, 0)
	for _, s := range d.Servers {
		w.platformConfig.AdjustServerUsage(s.Server, delta)
	}
	for _, number := range d.platformZoneNumbers() {
		w.platformConfig.AdjustZoneUsage(number, delta)
	}
}

func (w *writer) adjustPoolUsage(d *Domain, delta int) {
	w.platformConfig.AdjustPoolUsage(d.Pool, delta, ifElse(d.Mode == zone.ModeCNAME, delta, 0))
}
