package state

import (
	"cmp"
	"slices"

	"authd/keys"
	"authd/state/health"
	"authd/zone"
	"authd/zone/dnsdata"
)

// This file keeps a domain's list of problems current. Package health computes that list, but knows
// only what DNS checks saw. Whether a missing record stops mail also depends on the keys, the pool
// and the platform zones. [State.healthEnv] gathers those, and [writer.assess] passes them on.
//
// Suppose that a check confirms that shop.example has deleted the CNAME of its active key. One
// command then takes three steps:
//
//  1. [writer.recordDNSCheck] stores the failure.
//  2. [State.reaches] finds that receivers cannot reach the slot, so the next key takes over if it
//     is ready.
//  3. [writer.assess] comes last, and so finds only a warning.
//
// A domain is assessed when it is stored, not when it is read. A command that changes an input of
// healthEnv must therefore store the domains concerned, or their problems become outdated. If there
// are many, it queues a sweep with [writer.queueReschedule], which stores them in batches.
// TestHealthAfterRandomCommands looks for outdated problems.

// Health returns what DNS checks have found out about d. The caller must not modify it.
func (d *Domain) Health() *health.Health { return &d.health }

// Problems returns what is wrong with the DNS and keys of d. The caller must not modify the list.
func (d *Domain) Problems() health.Problems { return d.health.Problems() }

// ShownProblems returns the problems of d that users see. Unlike [Domain.Problems], they include
// the suspension of its tenant. A caller whose decision must still be right after the suspension
// has ended should use Problems instead.
func (d *Domain) ShownProblems() health.Problems { return d.health.ShownProblems() }

// Status returns who must act on d, according to [Domain.ShownProblems]. While the tenant is
// suspended, the customer cannot use the setup page, so the status names the operator even if the
// customer has problems. The exception is a stolen key that the customer has pasted, and must
// delete in any case.
func (d *Domain) Status() health.Status {
	status := d.ShownProblems().Status()
	if status == health.NeedsCustomer && d.health.IsSuspended() && !d.NeedsRepair() {
		return health.NeedsOperator
	}
	return status
}

// CanSend reports whether the application may send from at least one of the From names of d. So if
// one name awaits its first check, or has a problem of its own, the result is still true as long as
// another name works.
func (d *Domain) CanSend() bool {
	problems := d.ShownProblems()
	for i := range d.FromNames {
		if _, isBlocked := problems.Blocker(health.FromName(i)); !isBlocked {
			return true
		}
	}
	return false
}

// NeedsRepair reports whether the customer should be asked to repair d.
func (d *Domain) NeedsRepair() bool { return d.health.NeedsRepair() }

// assess updates the problems of d, which is about to replace old. For a new domain, old is nil. It
// also notes whether the customer has added any record (d.isUnused), and whether the bounce and
// link hosts are in use (d.hosts), because both follow from the findings.
func (w *writer) assess(old, d *Domain) {
	w.recheckAfterPolicyChange(old, d)
	env := w.healthEnv(d, w.time)
	d.health.Assess(env)
	if old != nil && !w.noteVersion4Regression(old, d) && old.VerifiedAt != 0 {
		d.health.NoteRegression(w.formerProblems(old, d), old.VerifiedAt)
	}
	d.isUnused = d.isUnused && d.WasNeverVerified() && !slices.ContainsFunc(env.Items, d.hasPublished)
	w.trackHosts(old, d)
	w.noteHealthChange(old, d)
}

// formerProblems returns the problems of old in a form that can be compared with those of d, a
// later version of the same domain. A problem refers to a From name by its position, so it gets the
// position that the name has in d, or is omitted if d no longer lists the name.
func (st State) formerProblems(old, d *Domain) (list health.Problems) {
	if slices.Equal(old.FromNames, d.FromNames) || st.version4IgnoresMovedFromNames() {
		return old.Problems()
	}
	for _, p := range old.Problems() {
		if i, ok := p.Subject.FromIndex(); ok {
			if i = slices.Index(d.FromNames, old.FromNames[i]); i < 0 {
				continue
			}
			p.Subject = health.FromName(i)
		}
		list = append(list, p)
	}
	return list
}

// hasPublished reports whether the customer has added the record of item, or has pasted a key in
// its place.
func (d *Domain) hasPublished(item health.Item) bool {
	s := item.Subject
	hasRecord := s.IsRecord() && d.health.CountsAsWorking(s)
	return hasRecord || d.health.CopyAt(s) != 0
}

// recheckAfterPolicyChange updates d.strictPolicies. If a DMARC policy that authd serves gains
// adkim=s, an earlier check of a From name no longer shows that its mail passes. We then drop that
// finding, which stops its mail until the next check.
func (w *writer) recheckAfterPolicyChange(old, d *Domain) {
	policies, affected := w.hashStrictPolicies(d)
	if old != nil && policies != d.strictPolicies {
		for _, from := range affected {
			d.health.Discard(health.FromName(slices.Index(d.FromNames, from)))
		}
	}
	d.strictPolicies = policies
}

// maxReassessedAtOnce limits the domains whose problems one command recomputes itself. If more are
// affected, the leader has all domains stored again, in batches.
const maxReassessedAtOnce = 1000

// reassess recomputes the problems of the given domains, as after a suspension, and stores those
// whose problems have changed. If it is given too many, it has the leader store all domains again
// in batches instead.
func (w *writer) reassess(ids []ID) {
	if len(ids) > maxReassessedAtOnce {
		w.queueReschedule(rescheduleAllPools)
		return
	}
	for _, old := range w.findDomains(ids) {
		next := old.health
		next.Assess(w.healthEnv(old, w.time))
		if next.ShownProblems().Differs(old.ShownProblems()) {
			w.refreshDomain(old.ID)
		}
	}
}

// maxResolverCacheTTL is the longest that resolvers are assumed to cache an answer, in seconds. It
// matches BIND's default of a week.
const maxResolverCacheTTL = 7 * 24 * 3600

// healthEnv returns what package health must know about d at the Unix time now.
func (st State) healthEnv(d *Domain, now int64) *health.Env {
	timing := st.KeyTiming()
	env := &health.Env{
		Now:                  now,
		KeyNow:               st.KeyTimeAt(now),
		MaxTTL:               maxResolverCacheTTL,
		Verified:             d.State == DomainVerified,
		Deleting:             d.State == DomainDeleting,
		DeleteAt:             d.DeleteAt,
		Suspended:            st.isDomainTenantSuspended(d),
		VerificationDisabled: !st.Settings().RequiresVerification(d),
		Keyless:              !d.hasKeys(),
		NeedsTwoKeyRecords:   st.NeedsTwoKeyRecords(d),
		ExcusesNewRecords:    d.VerifiedAt != 0,
		Items:                st.healthItems(d),
		ScopeLabelCount:      d.SigningScopeLabelCount,
		KeyDueAt:             st.keyDueAt(d, d.neededRing()),
		StolenKeyCachedUntil: d.StolenKeyCachedUntil,
		OperatorTips:         st.operatorTips(d, now),
		UncheckedTips:        d.uncheckedTips(),
	}
	if timing != keys.DefaultTiming() {
		env.MaxTTL = int64(timing.Cache) // the demo shortens all waits
	}
	if len(d.stolenKeys().Selectors) > 0 {
		env.TheftDeadline = st.UnixTime(d.exposedSince + timing.MaxExposure())
	}
	return env
}

// NeedsTwoKeyRecords reports whether d becomes verified only once a check finds two of its DKIM
// records. Customers tend to stop adding records as soon as their mail flows, and with only one
// record, the key could never rotate. The rule applies only to a new sign-up in CNAME mode. A
// customer who has already sent mail with one record must be able to regain a lost domain with that
// record alone.
func (st State) NeedsTwoKeyRecords(d *Domain) bool {
	return d.Mode == zone.ModeCNAME && d.WasNeverVerified() && !d.Imported && !st.version5AcceptsOneKeyRecord()
}

// keyDueAt returns the time from which authd counts as late if no key of r, a ring of d, signs. The
// missing key then becomes the operator's problem.
//
// Until that time, there may be a good reason for the wait. A stolen key keeps its slot for ten
// minutes. A next key waits for a name server that does not answer, and then for caches if
// receivers may have queried its name. The result decides only when the problem is reported, and
// moves no key, so we simply take the latest wait of any slot.
func (st State) keyDueAt(d *Domain, r *Ring) (due keys.Time) {
	timing := st.KeyTiming()
	forServers := cmp.Or(st.staleAfter(d, r), timing.PropagationTimeout)
	if st.version5BlamesWaitForServers() {
		forServers = 0
	}
	for _, s := range r.Slots {
		var wait keys.Time
		switch {
		case s.Stage != keys.Empty && s.Stolen:
			wait = timing.Grace
		case s.Stage == keys.NextKey && r.Used:
			wait = forServers + timing.Cache
		case s.Stage == keys.NextKey:
			wait = forServers
		}
		due = max(due, s.Since+wait)
	}
	return due
}

// healthItems returns what checks must look at for d: its records, its From names, and their DMARC
// policy. A delegated domain has an item for each NS record, which leads to all keys. In CNAME
// mode, each slot has its own. The domain's own name needs no item, because DMARC always accepts a
// signature of the From domain itself.
func (st State) healthItems(d *Domain) []health.Item {
	const typicalCount = 7
	items := make([]health.Item, 0, typicalCount)
	for i, server := range d.Servers {
		items = append(items, health.Item{
			Subject:     health.Delegation(i),
			MayBeCached: d.hasUsedRing(),
			Needed:      true,
			ZoneDown:    st.isZoneDown(server.Platform),
			KeySigns:    slices.ContainsFunc(d.neededRing().Slots, slotSigns),
		})
	}
	if d.Mode == zone.ModeCNAME {
		for i := range d.Rings {
			for slot := range d.Rings[i].Slots {
				items = append(items, st.keyRecordItem(d, &d.Rings[i], slot))
			}
		}
		for _, s := range [...]health.Subject{health.Bounce, health.Tracking, health.DMARC} {
			if st.requiresRecord(d, s) {
				items = append(items, health.Item{Subject: s, MayBeCached: d.VerifiedAt != 0 && s != health.DMARC})
			}
		}
	}
	for i, from := range d.FromNames {
		if from != d.Name {
			items = append(items, health.Item{Subject: health.FromName(i), OutsideScope: !from.In(d.SigningScope())})
		}
	}
	if st.ChecksPolicy(d) {
		items = append(items, health.Item{Subject: health.Policy})
	}
	return items
}

// ChecksPolicy reports whether the DNS checks of d look for a DMARC policy for its From names; see
// [health.Policy]. They do not if the operator has set a policy that covers all of those names,
// because the customer would not be to blame if that policy went missing. A policy covers only the
// domain's own name, unless d is a registered domain, because receivers that follow RFC 7489 look
// only at a From name and at its registered domain.
func (st State) ChecksPolicy(d *Domain) bool {
	policy := d.DMARC
	if pool, ok := st.platformConfig.Pool(d.Pool); ok && d.Mode == zone.ModeDelegated {
		policy = cmp.Or(policy, pool.DMARC)
	}
	isUncovered := func(from dnsdata.Name) bool {
		findsOwnPolicy := from == d.Name || d.Name == d.RegisteredDomain
		return policy == "" || !findsOwnPolicy
	}
	return slices.ContainsFunc(d.FromNames, isUncovered) && !st.version5IgnoresPolicy()
}

// keyRecordItem describes the customer's DKIM record for a slot of r, and the key in that slot, for
// package health. d must be in CNAME mode.
func (st State) keyRecordItem(d *Domain, r *Ring, slot int) health.Item {
	s := r.Slots[slot]
	isExtra := d.isExtraSlot(s.Selector)
	// An extra slot (see [Ring]) has no CNAME, only a pasted key. If the customer has deleted that
	// key because it was stolen, saying that it signs would ask them to paste it again.
	isWithdrawn := isExtra && s.Stolen && !d.HasKeyCopy(r, slot)
	return health.Item{
		Subject:     d.keySubject(r, slot),
		MayBeCached: r.Used,
		Needed:      r == d.neededRing(),
		ExtraSlot:   isExtra,
		ZoneDown:    st.isTargetZoneDown(d, r, slot),
		Key:         s.Key.Payload,
		KeySigns:    slotSigns(s) && !isWithdrawn,
		KeyImported: s.Key.Imported,
		KeyStolen:   s.Stolen,
	}
}

func slotSigns(s keys.Slot) bool { return s.Stage == keys.Active && !s.Key.IsLost() }

// neededRing returns the ring of d on which the delivery of its mail depends. That is normally the
// RSA ring, because most receivers ignore Ed25519. It is the Ed25519 ring if d does not use RSA, is
// giving it up, or has just added it and has no active RSA key yet.
func (d *Domain) neededRing() *Ring {
	// There are one or two rings. With one, both variables point to it, whatever its algorithm.
	rsa, other := &d.Rings[0], &d.Rings[len(d.Rings)-1]
	if other.Algorithm == keys.RSA {
		rsa, other = other, rsa
	}
	hasSigned := slices.ContainsFunc(rsa.Slots, func(s keys.Slot) bool { return s.FirstSigned != 0 })
	isAdding := d.Mode == zone.ModeDelegated && !hasSigned && other.Active() >= 0
	if rsa.Active() < 0 && (rsa.Dropped || isAdding) {
		return other
	}
	return rsa
}
