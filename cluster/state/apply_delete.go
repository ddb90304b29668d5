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
		if c.Immediate && w.idTombstones.Has(c.ID) {
			return Result{ID: c.ID} // already deleted
		}
		return rejected(r)
	}
	if r := w.authorizeSharedDomainChange(old); r != nil {
		return Result{ID: c.ID, Rejection: r}
	}
	result := Result{ID: c.ID, Changed: true}
	if c.Immediate {
		if w.entry.Reason == "" {
			return Result{ID: c.ID, Rejection: apply.Invalid("reason", "deleting %s immediately requires a reason, because bounces of mail that was already sent will be lost", apply.QuoteName(old.Name))}
		}
		w.purgeDomain(old)
		return result
	}
	if old.State == DomainDeleting {
		return Result{ID: c.ID}
	}
	oldRing := old.Ring()
	ring := oldRing.BeginDeletion(w.time, w.rotationPolicy(old))
	d := *old
	if old.State == DomainLost {
		// Another tenant may own the name by now, so a restored domain must be verified again.
		d.VerifiedAt = 0
	}
	d.State = DomainDeleting
	d.DeletingSince = w.time
	d.DeletedBy = sanitizeText(w.entry.Actor, maxActorLen)
	d.DeleteAt = max(w.time+domainDeletionDelay, ring.AllRevocableAt(w.rotationPolicy(old)))
	bumpDomainSerial(&d)
	if r := w.renderAndStore(old, &d, oldRing, ring); r != nil {
		return Result{ID: c.ID, Rejection: r}
	}
	w.emitDomainEvent("domain.deletion_scheduled", &d)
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
	oldRing := old.Ring()
	ring, err := oldRing.Undelete(w.time, old.Algorithms, c.ActiveKeys)
	if err != nil {
		return Result{ID: c.ID, Rejection: ringErrorRejection(old, "keys", err)}
	}
	ring = w.rotateKeysAfterPoolChange(old, oldRing, w.markKeysAwaitingSecondaries(old, ring, w.time))
	d := *old
	d.DeletingSince = 0
	d.DeletedBy = ""
	d.DeleteAt = 0
	if d.VerifiedAt == 0 {
		d.State = DomainPending
		d.DeleteAt = w.time + pendingDomainTimeout
	} else {
		d.State = DomainDegraded
		if w.settings().RequiresVerification(&d) {
			d.Observed = resetFoundToUnknown(d.Observed)
		}
		d.updateState(false, w.time)
	}
	bumpDomainSerial(&d)
	if r := w.renderAndStore(old, &d, oldRing, ring); r != nil {
		return Result{ID: c.ID, Rejection: r}
	}
	w.emitDomainEvent("domain.restored", &d)
	w.emitVerifiedIfNewlyReady(old, &d, oldRing, ring)
	w.followPoolAlgorithms(d.ID)
	return Result{ID: c.ID, Changed: true}
}

// resetFoundToUnknown returns a copy of observed in which found records are marked unknown. A
// domain is not checked while it is scheduled for deletion, so its records may be gone by now.
func resetFoundToUnknown(observed []ObservedRecord) []ObservedRecord {
	observed = slices.Clone(observed)
	for i := range observed {
		if observed[i].Status == StatusFound {
			observed[i].Status = StatusUnknown
			observed[i].ProvesOwnership = false
		}
	}
	return observed
}

// expireDomain deletes a domain whose DeleteAt has passed.
func (w domainRules) expireDomain(c ExpireDomain) Result {
	result := Result{ID: c.ID}
	d, ok := w.findDomain(c.ID)
	switch {
	case !ok: // already deleted
	case d.DeleteAt == 0:
		result.Rejection = apply.Stale("domain", "domain %s (%s) is not scheduled for deletion", d.ID, apply.QuoteName(d.Name))
	case d.DeleteAt > w.time:
		result.Rejection = apply.TooEarly("domain", d.DeleteAt, "domain %s (%s) is not due for deletion yet", d.ID, apply.QuoteName(d.Name))
	case w.measuredDeletionTime(d) > w.time:
		next := *d
		next.DeleteAt = w.measuredDeletionTime(d)
		w.storeDomain(d, &next)
	default:
		w.purgeDomain(d)
		result.Changed = true
	}
	return result
}

// registerDomain counts a new domain in the objects that it uses, and indexes its public keys.
func (w *writer) registerDomain(d *Domain, use keyIndexData) {
	w.adjustDomainCounts(d, 1)
	w.addToKeyIndex(d.ID, use)
}

// purgeDomain deletes d permanently. Its ID and bound names become tombstones, so that no other
// tenant can take over a stale delegation or CNAME. A claim leaves no tombstone.
func (w *writer) purgeDomain(d *Domain) {
	if d.isEvictableClaim() {
		w.deleteClaim(d)
		return
	}
	for _, n := range d.adminBoundTargets() {
		w.addNameTombstone(n)
	}
	w.unregisterDomain(d)
	w.addIDTombstone(d.ID)
	w.emitDomainEvent("domain.deleted", d)
}

// unregisterDomain removes d from the tables, indexes and counters.
func (w *writer) unregisterDomain(d *Domain) {
	w.recordDeletedDomainExposure(d)
	w.reindex(d, nil)
	w.adjustDomainCounts(d, -1)
	w.removeFromKeyIndex(d.ID, changedKeyIndexData(d.Ring(), keys.Ring{}))
	w.updateTXTKeyCountsAndFinish(d, d, d.Ring(), keys.Ring{})
	w.updateRotationCounts(d.Ring(), keys.Ring{})
	w.updateGroupCounts(d, nil)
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
	w.platformConfig.AdjustPoolDomainCounts(d.Pool, delta, ifElse(d.Mode == zone.ModeCNAME, delta, 0))
}
