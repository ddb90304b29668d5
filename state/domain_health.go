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
//  2. [State.reaches] finds that the slot has no link, so the next key takes over if it is ready.
//  3. [writer.assess] comes last, and so finds only a warning.
//
// A domain is assessed when it is stored, not when it is read. A command that changes an input of
// healthEnv must therefore store the domains concerned, or their problems go stale. If there are
// many, it queues a sweep with [writer.queueReschedule], which stores them in batches.
// TestHealthAfterRandomCommands looks for stale problems.

// Health returns what DNS checks have found out about d. The caller must not modify it.
func (d *Domain) Health() *health.Health { return &d.health }

// Problems returns what is wrong with the DNS and keys of d. The caller must not modify the list.
func (d *Domain) Problems() health.Problems { return d.health.Problems() }

// ShownProblems returns the problems of d that users see, which include a suspension. A decision
// that outlasts the suspension must read [Domain.Problems] instead.
func (d *Domain) ShownProblems() health.Problems { return d.health.ShownProblems() }

// Status returns the summary of [Domain.ShownProblems]. During a suspension, the customer cannot
// use the setup page, so their problems wait for the operator, apart from the copy of a stolen key.
func (d *Domain) Status() health.Status {
	status := d.ShownProblems().Status()
	if status == health.NeedsCustomer && d.health.IsSuspended() && !d.NeedsRepair() {
		return health.NeedsOperator
	}
	return status
}

// CanSend reports whether mail from at least one of the From names of d is approved. A name that
// awaits its first check, or has a problem of its own, thus does not speak for the others.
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
// also updates d.isUnused and d.hosts, which follow from the findings.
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

// formerProblems returns the problems of old, with the subjects that they would have in d, a later
// version of it. It omits those of the From names that d no longer lists.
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

// hasPublished reports whether the customer has added the record of item, or a copy in its place.
func (d *Domain) hasPublished(item health.Item) bool {
	s := item.Subject
	return s.IsRecord() && d.health.CountsAsWorking(s) || d.health.CopyAt(s) != 0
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

// maxReassessedAtOnce limits the domains that one change reassesses without a sweep.
const maxReassessedAtOnce = 1000

// reassess stores those of the given domains whose problems have changed, as after a suspension. If
// it is given too many, it queues a sweep of all domains instead.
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

// NeedsTwoKeyRecords reports whether d is verified only once a check finds two of its DKIM records.
// A customer tends to stop when their mail flows, and with one record, the key could never rotate.
// The rule is only for a sign-up, because a customer who has sent with one record must get back.
func (st State) NeedsTwoKeyRecords(d *Domain) bool {
	return d.Mode == zone.ModeCNAME && d.WasNeverVerified() && !d.Imported && !st.version5AcceptsOneKeyRecord()
}

// keyDueAt returns when all waits of the keys in r, a ring of d, are over.
//
// While no key signs, the domain's mail waits, and that becomes the operator's problem once a key
// is late. But a key may be waiting rightly: a leaked one keeps its slot for the grace period, and
// a standby waits for a silent name server, and then for caches if receivers may have queried its
// name. The result moves no key, and only delays the blame, so we simply take the latest wait of
// any slot.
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

// healthItems returns what checks must look at for d: its records, its From names, and their
// DMARC policy. A delegated domain has an item for each NS record, which leads to all keys. In CNAME
// mode, each slot has its own. The domain's own name needs no item, because its signature is always
// aligned.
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

// ChecksPolicy reports whether the checks of d have the subject [health.Policy]. They do not if the
// operator has set a policy that covers all From names, because the customer is not to blame if
// that one goes. Receivers that follow RFC 7489 look only at a From name and its registered domain.
func (st State) ChecksPolicy(d *Domain) bool {
	policy := d.DMARC
	if pool, ok := st.platformConfig.Pool(d.Pool); ok && d.Mode == zone.ModeDelegated {
		policy = cmp.Or(policy, pool.DMARC)
	}
	isUncovered := func(from dnsdata.Name) bool {
		return policy == "" || from != d.Name && d.Name != d.RegisteredDomain
	}
	return slices.ContainsFunc(d.FromNames, isUncovered) && !st.version5IgnoresPolicy()
}

// keyRecordItem returns the item for a slot of r in CNAME mode.
func (st State) keyRecordItem(d *Domain, r *Ring, slot int) health.Item {
	s := r.Slots[slot]
	isExtra := d.isExtraSlot(s.Selector)
	// An extra slot has only the customer's copy. If they have deleted the copy of a stolen key,
	// saying that this key signs would ask them to paste it again.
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

// neededRing returns the ring on which delivery depends. Most receivers ignore Ed25519, so it
// counts only if the domain does not sign with RSA, or is just adding it.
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
