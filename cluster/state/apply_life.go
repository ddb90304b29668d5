package state

import (
	"slices"

	"authd/cluster/state/apply"
	"authd/cluster/state/platform"
	"authd/keys"
	"authd/zone"
)

// leaveDomain starts a domain's end, or ends it at once.
func (w domainRules) leaveDomain(c DeleteDomain) Result {
	old, r := w.existing(c.ID)
	if r != nil {
		if c.Immediate && w.gone.Has(c.ID) {
			return Result{ID: c.ID} // it is gone, as asked
		}
		return refused(r)
	}
	result := Result{ID: c.ID, Changed: true}
	if c.Immediate {
		if w.entry.Reason == "" {
			return Result{ID: c.ID, Rejection: apply.Invalid("reason", "removing %s at once needs a reason, because bounces of mail that was already sent are lost", apply.QuoteName(old.Name))}
		}
		w.remove(old)
		return result
	}
	if old.State == DomainDeleting {
		return Result{ID: c.ID}
	}
	was := old.Ring()
	ring := was.BeginDeletion(w.time, w.policy(old))
	d := *old
	if old.State == DomainLost {
		d.VerifiedAt = 0 // Another tenant may have the name by now, so a restore needs a new proof.
	}
	d.State, d.DeletingSince, d.DeletedBy = DomainDeleting, w.time, plain(w.entry.Actor, maxActor)
	d.DeleteAt = max(w.time+leavingFor, ring.AllRevocableAt(w.policy(old)))
	touched(&d)
	if r := w.keep(old, &d, was, ring); r != nil {
		return Result{ID: c.ID, Rejection: r}
	}
	w.tellDomain("domain.leaving", &d)
	return result
}

// restoreDomain revives a leaving domain.
func (w domainRules) restoreDomain(c RestoreDomain) Result {
	old, r := w.existing(c.ID)
	if r != nil {
		return refused(r)
	}
	if old.State != DomainDeleting {
		return Result{ID: c.ID}
	}
	if pool, _ := w.zones.Pool(old.Pool); !pool.AllowsTenant(old.Tenant) {
		return Result{ID: c.ID, Rejection: apply.Conflict("pool", "pool %s is limited to other tenants since %s left: move the domain to another pool, then restore it", apply.Quote(old.Pool), apply.QuoteName(old.Name))}
	}
	was := old.Ring()
	ring, err := was.Undelete(w.time, old.Algorithms, c.Active)
	if err != nil {
		return Result{ID: c.ID, Rejection: keyRefusal(old, "keys", err)}
	}
	ring = renewAfterPoolChange(old, was, w.copiedFirst(old, ring, w.time))
	d := *old
	d.DeletingSince, d.DeletedBy, d.DeleteAt = 0, "", 0
	if d.VerifiedAt == 0 {
		d.State, d.DeleteAt = DomainPending, w.time+pendingFor
	} else {
		d.State = DomainDegraded
		if w.settings().RequiresVerification(&d) {
			d.Observed = unconfirmed(d.Observed)
		}
		d.settle(false, w.time)
	}
	touched(&d)
	if r := w.keep(old, &d, was, ring); r != nil {
		return Result{ID: c.ID, Rejection: r}
	}
	w.tellDomain("domain.restored", &d)
	w.tellReady(old, &d, was, ring)
	return Result{ID: c.ID, Changed: true}
}

// unconfirmed is what was seen, without what was found: nobody checks a domain that is leaving, and its records may be
// gone by now.
func unconfirmed(seen []ObservedRecord) []ObservedRecord {
	seen = slices.Clone(seen)
	for i := range seen {
		if seen[i].Status == StatusFound {
			seen[i].Status, seen[i].ProvesOwnership = StatusUnknown, false
		}
	}
	return seen
}

// expireDomain ends a domain whose time has come.
func (w domainRules) expireDomain(c ExpireDomain) Result {
	result := Result{ID: c.ID}
	d, ok := w.find(c.ID)
	switch {
	case !ok: // it has ended
	case d.DeleteAt == 0:
		result.Rejection = apply.Stale("domain", "domain %s of %s neither waits for its proof nor is leaving", d.ID, apply.QuoteName(d.Name))
	case d.DeleteAt > w.time:
		result.Rejection = apply.TooEarly("domain", d.DeleteAt, "domain %s of %s ends later", d.ID, apply.QuoteName(d.Name))
	case d.State == DomainPending && w.keepsPending(d.Pool):
		next := *d
		next.DeleteAt = w.time + pendingFor
		w.store(d, &next) // nobody has to hear of it
	default:
		w.remove(d)
		result.Changed = true
	}
	return result
}

// EndsAt is when a pending or leaving domain ends; 0: it stays. A pending domain whose pool keeps such domains has a GoneAt too, and
// gets another one then.
func (m State) ExpiryTime(d *Domain) int64 { return m.tables().endsAt(d) }

func (t *tables) endsAt(d *Domain) int64 {
	if d.State == DomainPending && t.keepsPending(d.Pool) {
		return 0
	}
	return d.DeleteAt
}

func (t *tables) keepsPending(pool string) bool {
	p, ok := t.zones.Pool(pool)
	return ok && p.KeepPending
}

// link counts a new domain where it is used, and remembers its public keys.
func (w *writer) link(d *Domain, use keyUse) {
	w.count(d, 1)
	w.learnKeys(d.ID, use)
}

// remove ends a domain: its names are gone, and its ID and bound names are
// tombstones forever, so that no stale delegation or CNAME can be picked up by
// anyone else.
func (w *writer) remove(d *Domain) {
	if d.unproven() && len(d.boundNames()) == 0 {
		w.giveWay(d)
		return
	}
	for _, n := range d.boundNames() {
		w.addTombstoneName(n)
	}
	w.unlink(d)
	w.addTombstone(d.ID)
	w.tellDomain("domain.removed", d)
}

// unlink takes out a domain and all that points at it.
func (w *writer) unlink(d *Domain) {
	w.noteDeletedExposure(d)
	w.reindex(d, nil)
	w.count(d, -1)
	w.forgetKeys(d.ID, useOf(d.Ring(), keys.Ring{}))
	w.countPasted(d, d, d.Ring(), keys.Ring{})
	w.tally(d.Ring(), keys.Ring{})
	w.countListed(d, nil)
	w.settleVendors(d, nil)
	was := w.dropDomain(d.ID)
	w.accounts.AdjustTenantUsage(d.Tenant, 0, -was.unusual())
	w.delta.domain(d.ID)
	keepFirst(w.before.branches, d.ID, was.branch)
}

// boundNames are the target names that an admin bound.
func (d *Domain) boundNames() (names []zone.Name) {
	id := d.ID.text()
	add := func(t zone.Target, labels ...string) {
		if t.Name != "" && !id.isIn(t, labels...) {
			names = append(names, t.Name)
		}
	}
	for i, t := range d.Targets.Keys {
		add(t, d.slotLabel(i), platform.LabelDKIM)
	}
	add(d.Targets.Bounce, platform.LabelBounce)
	add(d.Targets.Tracking, platform.LabelTracking)
	add(d.Targets.DMARC, platform.LabelDMARC)
	return names
}

// count keeps how many domains use an object, so that none in use is removed.
func (w *writer) count(d *Domain, by int) {
	w.countPool(d, by)
	w.accounts.AdjustTenantUsage(d.Tenant, by, 0)
	for _, s := range d.Servers {
		w.zones.AdjustServerUsage(s.Server, by)
	}
	for _, number := range d.platformNumbers() {
		w.zones.AdjustZoneUsage(number, by)
	}
}

func (w *writer) countPool(d *Domain, by int) {
	w.zones.AdjustPoolUsage(d.Pool, by, either(d.Mode == zone.ModeCNAME, by, 0))
}
