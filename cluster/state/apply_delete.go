package state

import (
	"authd/api"
	"authd/cluster/state/apply"
	"authd/cluster/state/platform"
	"authd/zone"
)

// deleteDomain schedules a domain for deletion, or deletes it at once if c.Immediate is set.
func (w *writer) deleteDomain(c DeleteDomain) Result {
	old, r := w.requireDomain(c.ID)
	if r != nil {
		if c.Immediate && w.idTombstones.Has(c.ID) {
			return Result{ID: c.ID} // already deleted
		}
		return rejected(r)
	}
	result := Result{ID: c.ID, Changed: true}
	if c.Immediate {
		if w.entry.Reason == "" {
			return rejected(apply.Invalid("reason",
				"deleting %s immediately requires a reason, because bounces of mail that was already sent will be lost",
				apply.QuoteName(old.Name)))
		}
		w.purgeDomain(old)
		return result
	}
	if old.State == DomainDeleting {
		return Result{ID: c.ID}
	}
	d := old.clone()
	if old.State == DomainLost {
		// Another tenant may own the name by now, so a restored domain must be verified again.
		d.VerifiedAt = 0
	}
	d.State = DomainDeleting
	d.DeletingSince = w.time
	d.DeletedBy = sanitizeText(w.entry.Actor, maxActorLen)
	d.DeleteAt = max(w.time+domainDeletionDelay, w.lastRevocation(d))
	w.storeDomain(old, d)
	w.emitDomain(api.EventDomainDeleted, d, old.fields(), d.fields())
	return result
}

// restoreDomain cancels the scheduled deletion of a domain.
func (w *writer) restoreDomain(c RestoreDomain) Result {
	old, r := w.requireDomain(c.ID)
	if r != nil {
		return rejected(r)
	}
	if old.State != DomainDeleting {
		return Result{ID: c.ID}
	}
	d := old.clone()
	d.DeletingSince = 0
	d.DeletedBy = ""
	d.DeleteAt = 0
	if d.VerifiedAt == 0 {
		d.State = DomainPending
		d.DeleteAt = w.time + pendingDomainTimeout
	} else {
		d.State = DomainVerified
	}
	if w.settings().RequiresVerification(d) {
		// A domain is not checked while it is scheduled for deletion.
		d.health.Forget()
	}
	w.storeDomain(old, d)
	w.emitDomainUpdated(old, d)
	return Result{ID: c.ID, Changed: true}
}

// purgeDomain deletes d permanently. Its ID and bound names become tombstones, so that no other
// tenant can take over a stale delegation or CNAME. A claim leaves no tombstone, because no record
// points to its random ID, and free accounts could otherwise consume memory for good.
func (w *writer) purgeDomain(d *Domain) {
	for _, n := range d.adminBoundTargets() {
		w.addNameTombstone(n)
	}
	w.unregisterDomain(d)
	if !d.isEvictableClaim() {
		w.addIDTombstone(d.ID)
	}
	w.emitDomain(api.EventDomainPurged, d, d.fields(), nil)
}

// unregisterDomain removes d from the tables, indexes and counters.
func (w *writer) unregisterDomain(d *Domain) {
	if len(w.state().Exposure(d, w.time).Selectors) > 0 {
		// A pasted copy cannot be tracked any further, because DNS checks need the domain.
		w.leaksCachedUntil = max(w.leaksCachedUntil, w.goneFromCaches(w.time))
	}
	w.reindex(d, nil)
	w.adjustDomainCounts(d, -1)
	w.updateKeyIndex(d.ID, d, nil)
	w.updateDomainCounts(d, nil)
	w.healthChanges = append(w.healthChanges, healthChange{d, nil})
	prev := w.dropDomain(d.ID)
	w.delta.addDomain(d.ID)
	setIfAbsent(w.beforeEntry.answers, d.ID, prev.answers)
}

// adminBoundTargets returns the targets of d that an admin bound, as opposed to generated ones.
func (d *Domain) adminBoundTargets() (names []zone.Name) {
	id := d.ID.label()
	add := func(t zone.Target, labels ...string) {
		if t.Name != "" && !id.isGenerated(t, labels...) {
			names = append(names, t.Name)
		}
	}
	for i, t := range d.Targets.Keys {
		add(t, d.slotLabelAt(i), platform.DKIMSubtreeLabel)
	}
	add(d.Targets.Bounce, platform.BounceSubtreeLabel)
	add(d.Targets.Tracking, platform.TrackingSubtreeLabel)
	add(d.Targets.DMARC, platform.DMARCSubtreeLabel)
	return names
}

// adjustDomainCounts adds delta to the domain counts of the pool, tenant, name servers and platform
// zones that d uses.
func (w *writer) adjustDomainCounts(d *Domain, delta int) {
	w.adjustPoolDomainCount(d, delta)
	w.accounts.AdjustDomainCount(d.Tenant, delta)
	for _, s := range d.Servers {
		w.platformConfig.AdjustNameServerDomainCount(s.Server, delta)
	}
	for _, number := range d.platformZoneNumbers() {
		w.platformConfig.AdjustZoneDomainCount(number, delta)
	}
}

func (w *writer) adjustPoolDomainCount(d *Domain, delta int) {
	cnameDelta := 0
	if d.Mode == zone.ModeCNAME {
		cnameDelta = delta
	}
	w.platformConfig.AdjustPoolDomainCounts(d.Pool, delta, cnameDelta)
}
