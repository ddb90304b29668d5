package state

import (
	"encoding/binary"
	"iter"
	"slices"

	"authd/keys"
	"authd/state/health"
)

// MailStopped reports whether the mail of d waits for a key, although d is allowed to sign. It also
// returns the Unix time at which the next key is expected to sign, as seen at now, or 0 if the
// customer must act first.
//
// The request that starts an emergency for many domains gets its response before the leader has
// processed them, so their stolen keys are still stored as active. The mail therefore also counts
// as stopped if it will stop once the emergency reaches d.
func (v KeyStatus) MailStopped(d *Domain, now int64) (resumesAt int64, isStopped bool) {
	marked := v.st.WithUnmarkedThefts(d)
	r := marked.neededRing()
	if !r.Used || !v.st.Sending().CanSign(d) || v.KeepsSigning(marked, r, now) {
		return 0, false
	}
	// If the successor is ready, the visit switches keys without a gap, even with StopSigning.
	resumesAt, wait := v.NextSwitch(marked, r, now)
	return resumesAt, wait != WaitNone || d.neededRing().Active() < 0
}

// KeepsSigning reports whether r, a ring of d, has an active key, and will still have one after the
// leader has made the changes to its keys that are due at the Unix time now.
//
// A stolen key normally signs until its successor is ready. But if shop.example has only the CNAME
// for k1, the successor needs that same slot. The stolen key must then retire at once, so the ring
// does not keep signing.
func (v KeyStatus) KeepsSigning(d *Domain, r *Ring, now int64) bool {
	if r.Active() >= 0 && r.Slots[r.Active()].Stolen {
		keyNow := v.st.keyTimeFor(now)
		for step := range v.st.forecast(d, r, keyNow, 0) {
			if step.To != keys.Empty { // revocations of other keys come first
				return step.To != keys.Retired || v.st.KeyTimeAt(step.At) > keyNow
			}
		}
	}
	return r.Active() >= 0
}

// ExposureAfterRetiring returns the Unix time until which forged mail may verify if a stolen key
// retires at the Unix time at. The key is revoked ten minutes later, and must then leave the name
// servers and caches.
func (v KeyStatus) ExposureAfterRetiring(at int64) int64 {
	return v.st.goneFromCaches(at + int64(v.st.KeyTiming().Grace) + 1)
}

// maxExposuresExamined limits the domains with stolen keys that each loop in
// [KeyStatus.RotationExposedUntil] decodes, so that its cost stays small in a large emergency.
const maxExposuresExamined = 1000

// RotationExposedUntil returns the Unix time at which the stolen keys of the emergency r stop
// verifying, apart from pasted keys. Until r has finished, that is an estimate from a sample of its
// domains, which moves later while domains wait for their new keys. Afterward, it stays in the
// future until all name servers are known to have dropped the keys; see [KeyStatus.IsRevoked].
func (v KeyStatus) RotationExposedUntil(r *Rotation, now int64) int64 {
	if r.FinishedAt != 0 {
		until := max(v.ExposureAfterRetiring(r.FinishedAt), r.CachedUntil)
		if !v.IsRevoked(r) {
			until = max(until, v.st.goneFromCaches(now))
		}
		return until
	}
	until := v.ExposureAfterRetiring(r.StartedAt)
	examined, withKnownEnd := 0, 0
	for d := range v.DomainsAwaiting(r, ID{}) {
		if e := v.st.Exposure(d, now); e.Until != 0 {
			until = max(until, e.Until)
			withKnownEnd++
		}
		if examined++; examined == maxExposuresExamined {
			break
		}
	}
	if withKnownEnd >= r.Counts.Total && !r.Marking {
		return until
	}
	// Another domain may have switched just now. Once only pasted keys keep r from finishing, which
	// can take months, the time must stop moving.
	latest := v.ExposureAfterRetiring(now)
	if !r.Marking && !v.expectsRevocation(now) {
		latest = min(latest, v.st.stolenKeysCachedUntil)
	}
	return max(until, latest)
}

// HasRevokedKeys reports whether all stolen keys of the finished emergency r have been revoked. A
// key does not record which emergency marked it. So the result is false while any stolen key is
// published that could belong to r: a next key, or one that retired before r finished.
func (v KeyStatus) HasRevokedKeys(r *Rotation) (ok bool) {
	ok = true
	retiredBy := max(r.FinishedAt, v.st.rewoundAt) // a restore restarts the wait of retired keys
	v.st.indexes[indexByKeyExposure].Scan(func(key string, _ struct{}) bool {
		d, _ := v.st.Domain(idAtEndOfKey(key))
		for s := range d.Slots() {
			// A keys.Time is never ahead of Unix time, so this errs on the side of waiting.
			hadRetired := s.Stage == keys.Retired && int64(s.Since) <= retiredBy
			isWaiting := s.Stage == keys.NextKey || hadRetired
			ok = ok && !(s.Stolen && isWaiting && !d.isExtraSlot(s.Selector))
		}
		return ok
	})
	return ok
}

// IsRevoked reports whether all name servers are known to have dropped the keys of the emergency r.
func (v KeyStatus) IsRevoked(r *Rotation) bool {
	return r.Revoked || v.st.version5AssumesRevocation(r)
}

// IsRevoking reports whether r is an emergency that has finished, but whose keys may still verify at
// the Unix time now.
func (v KeyStatus) IsRevoking(r *Rotation, now int64) bool {
	return r.IsEmergency() && r.FinishedAt != 0 && now < v.RotationExposedUntil(r, now)
}

// expectsRevocation reports whether any domain is expected to revoke a stolen key without its
// customer's help. If too many domains have stolen keys to examine them all, it returns true. That
// is the safe side, because the caller then reports a later end of the theft.
func (v KeyStatus) expectsRevocation(now int64) bool {
	ids := v.st.indexes[indexByKeyExposure].withPrefix("", maxExposuresExamined)
	return len(ids) == maxExposuresExamined || slices.ContainsFunc(v.st.findDomains(ids), func(d *Domain) bool {
		e := v.st.Exposure(d, now)
		return len(e.Selectors) > 0 && e.Until != 0
	})
}

// TheftsEndedBy reports whether all stolen keys, apart from pasted ones, had stopped verifying at
// the Unix time at.
func (v KeyStatus) TheftsEndedBy(at int64) bool {
	return v.st.indexes[indexByKeyExposure].Len() == 0 && v.st.stolenKeysCachedUntil <= at && !v.isMarkingStolenKeys()
}

func (v KeyStatus) isMarkingStolenKeys() bool {
	return slices.ContainsFunc(v.st.rotations, func(r *Rotation) bool { return r.Marking && r.IsEmergency() })
}

// An ExposureSummary describes the stolen keys of all domains, apart from pasted keys.
type ExposureSummary struct {
	Domains []*Domain // those with a stolen key that authd has yet to revoke, oldest theft first
	HasMore bool      // the limit cut Domains short
	Marking bool      // an emergency has yet to visit some domains
	Overdue bool      // one of Domains is exposed beyond [keys.Timing.MaxExposure]
	Until   int64     // the Unix time at which the keys stop verifying, or 0 if unknown or past
}

// Exposed reports whether forged mail may still verify with any of the stolen keys that s
// describes.
func (s ExposureSummary) Exposed() bool { return len(s.Domains) > 0 || s.Marking || s.Until != 0 }

// SummarizeExposures reports which domains have stolen keys that authd still serves, and until when
// forged mail may verify; see [State.Exposure]. That time also covers keys of purged domains that
// caches may still hold. It examines at most limit domains.
func (v KeyStatus) SummarizeExposures(now int64, limit int) (s ExposureSummary) {
	s.Marking = v.isMarkingStolenKeys()
	until, isOpenEnded := v.st.stolenKeysCachedUntil, s.Marking
	// With hidden nodes, the wait for the first secondary has no timeout.
	marks := v.st.watermarks
	allBehind := marks.ServersBehind() && marks.FastestServer.UpTo() <= marks.LastPublished
	newKeysWait := allBehind && v.st.platformConfig.NodesHidden()
	v.st.indexes[indexByKeyExposure].Scan(func(key string, _ struct{}) bool {
		if s.HasMore = len(s.Domains) == limit; s.HasMore {
			return false
		}
		d, _ := v.st.Domain(idAtEndOfKey(key))
		e := v.st.Exposure(d, now)
		s.Domains = append(s.Domains, d)
		s.Overdue = s.Overdue || v.st.keyTimeFor(now) > d.exposedSince+v.st.KeyTiming().MaxExposure()
		isStalled := newKeysWait && v.st.isInEmergency(d)
		isOpenEnded = isOpenEnded || e.Until == 0 || isStalled
		until = max(until, e.Until)
		return true
	})
	if until > now && !isOpenEnded && !s.HasMore {
		s.Until = until
	}
	return s
}

// DomainsSharingKey iterates over the domains that have the given imported key, or whose customers
// have pasted it, and in which it is not marked as stolen. It also yields the key's slot.
func (v KeyStatus) DomainsSharingKey(key health.KeyHash) iter.Seq2[*Domain, keys.Slot] {
	return func(yield func(*Domain, keys.Slot) bool) {
		for d := range v.st.indexedDomains(indexByImportedKey, importedKeyPrefix(key), "") {
			for s, k := range d.ImportedKeys() {
				if k == key && !yield(d, s) {
					return
				}
			}
		}
	}
}

// StolenSharedKeys iterates over the imported keys that were reported as stolen in one domain, but
// that another domain still has without that mark. It decodes no domain. It intersects two sorted
// lists, of the stolen keys and of the imported keys in use, and skips ahead in each, so the
// shorter list limits its cost.
func (v KeyStatus) StolenSharedKeys() iter.Seq[health.KeyHash] {
	return func(yield func(health.KeyHash) bool) {
		index := &v.st.indexes[indexByImportedKey].Table
		for entry := firstKey(index, "", ""); entry != ""; {
			key := health.KeyHash(binary.BigEndian.Uint64([]byte(entry)))
			if v.st.tombstones.names.Has(keyTombstone(key)) && !yield(key) {
				return
			}
			next, ok := v.st.tombstones.names.HighHalfAfter(uint64(key))
			if !ok {
				return
			}
			entry = firstKey(index, importedKeyPrefix(health.KeyHash(next)), "")
		}
	}
}

// RotationDueAt returns the Unix time from which the active key of r, a ring of d, is due for
// rotation because its pool's period is over or somebody has requested one. It returns 0 if no key
// is active.
func (v KeyStatus) RotationDueAt(d *Domain, r *Ring) int64 {
	return v.st.UnixTime(v.st.rotationDueAt(d, r))
}

// DueRing returns a ring of d whose active key is due for rotation at the Unix time now. It returns
// nil if there is none, or if d is not verified.
func (v KeyStatus) DueRing(d *Domain, now int64) *Ring {
	for i := range d.Rings {
		r := &d.Rings[i]
		if d.State == DomainVerified && !r.Dropped && v.st.rotationDueAt(d, r) <= v.st.keyTimeFor(now) {
			return r
		}
	}
	return nil
}

// Forecast predicts when r, a ring of d, will publish, activate, retire and revoke keys, from the
// Unix time now on, up to the next rotation and the revocations after it. It assumes that name
// servers and the leader keep up, and that the customer changes nothing.
func (v KeyStatus) Forecast(d *Domain, r *Ring, now int64) []PlannedStep {
	return slices.Collect(v.st.forecast(d, r, v.st.keyTimeFor(now), 0))
}

// A Wait says why a ring does not switch to its next key now.
type Wait uint8

const (
	WaitNone     Wait = iota
	WaitSchedule      // the active key is not due
	WaitCustomer      // the customer's DNS leads to no other slot
	WaitSlot          // a key must be revoked before the next one can be published
	WaitServers       // not all name servers have the next key
	WaitCaches        // resolvers may still have an older answer
	WaitStopped       // the domain or the algorithm is being deleted
)

// NextSwitch returns the Unix time at which [KeyStatus.Forecast] expects r, a ring of d, to activate a
// key, or 0 if it does not. It also returns what r is waiting for.
func (v KeyStatus) NextSwitch(d *Domain, r *Ring, now int64) (int64, Wait) {
	keyNow := v.st.keyTimeFor(now)
	if d.isStopped(r) {
		return 0, WaitStopped
	}
	for step := range v.st.forecast(d, r, keyNow, 0) {
		if step.To != keys.Active {
			continue
		}
		at, s := v.st.KeyTimeAt(step.At), &r.Slots[step.Slot]
		switch {
		case at <= keyNow:
			return v.st.UnixTime(at), WaitNone
		case at == v.st.rotationDueAt(d, r):
			return v.st.UnixTime(at), WaitSchedule
		case s.Stage >= keys.Active:
			return v.st.UnixTime(at), WaitSlot
		case s.Stage == keys.NextKey && s.Since >= v.st.watermarks.Servers.UpTo():
			return v.st.UnixTime(at), WaitServers
		}
		return v.st.UnixTime(at), WaitCaches
	}
	return 0, WaitCustomer
}

// DomainsInScope iterates over the domains that a rotation would select if it started now.
func (v KeyStatus) DomainsInScope(s *RotationSpec) iter.Seq[*Domain] {
	return func(yield func(*Domain) bool) {
		for _, d := range v.st.scanScope(s, ID{}) {
			if d != nil && s.selects(d) && !yield(d) {
				return
			}
		}
	}
}

// LacksGoodKey reports whether d has signed before, but now has no active key that is usable, not
// stolen, and reachable for receivers.
func (v KeyStatus) LacksGoodKey(d *Domain) bool {
	return d.neededRing().Used && !v.st.hasGoodKey(d, d.neededRing())
}

// Awaits reports whether r is still waiting for d, because it has not reached d yet, or d has yet
// to finish replacing its keys.
func (r *Rotation) Awaits(d *Domain) bool {
	hasOpenRequest := r.FinishedAt == 0 && d.requestIndex(r.ID) >= 0
	return hasOpenRequest || r.mustVisit(d)
}

// DomainsAwaiting iterates over the domains for which r is waiting, in order of ID and starting at
// from.
func (v KeyStatus) DomainsAwaiting(r *Rotation, from ID) iter.Seq[*Domain] {
	return func(yield func(*Domain) bool) {
		if r.Marking {
			for _, d := range v.st.scanScope(&r.RotationSpec, from) {
				if d != nil && r.Awaits(d) && !yield(d) {
					return
				}
			}
			return
		}
		for id := range v.st.domainsWithRequest(r, from) {
			if d, _ := v.st.Domain(id); !yield(d) {
				return
			}
		}
	}
}

// RotationProgress counts the domains of r. A rotation reaches its domains in batches. Until it has
// reached them all, their total is estimated from the present size of its scope, such as the pool.
// That decodes no domains, unless the scope is a shared key. Waiting omits the domains that have
// switched, but whose customers have yet to delete a pasted key.
func (v KeyStatus) RotationProgress(r *Rotation) Progress {
	p := v.st.visitedProgress(r)
	if r.IsEmergency() {
		n, _ := v.st.requestCounts.Get(r.ID.tableKey() + switchedSuffix)
		p.Waiting -= n
	}
	if r.Marking {
		unvisited := v.countUnvisited(r)
		p.Total += unvisited
		p.Waiting += unvisited
	}
	return p
}

// countUnvisited estimates how many domains are in the batches that r has yet to process.
func (v KeyStatus) countUnvisited(r *Rotation) (n int) {
	s := &r.Scope
	size := len(s.Domains)
	if tenant, ok := v.st.accounts.Tenant(s.Tenant); ok {
		size = tenant.DomainCount
	} else if pool, ok := v.st.platformConfig.Pool(s.Pool); ok {
		size = pool.DomainCount()
	} else if s.All {
		size = v.st.domains.Len()
	} else if s.Key != 0 {
		// No index has the domains in which an earlier emergency has marked the key.
		for _, d := range v.st.scanScope(&r.RotationSpec, r.Cursor) {
			if d != nil && r.mustVisit(d) {
				n++
			}
		}
		return n
	}
	return max(size-r.Counts.Total, 0)
}

// PostponedDomains returns up to limit of the domains for which r has stopped waiting because their
// customers must first add a record, and that still sign with a key from before r. It returns nil
// for an emergency.
func (v KeyStatus) PostponedDomains(r *Rotation, limit int) (list []*Domain) {
	if r.IsEmergency() || r.Counts.NeedCustomer == 0 {
		return nil
	}
	isOld := func(s keys.Slot) bool { return s.Since < r.Before }
	for id := range v.st.indexes[indexByRotation].scan(ID{}.tableKey(), "") { // the domains' own requests
		if head, _ := v.st.domains.basicFields(id); !r.Scope.contains(&head) {
			continue
		}
		if d, _ := v.st.Domain(id); !r.Awaits(d) && slices.ContainsFunc(d.SigningKeys(), isOld) {
			list = append(list, d)
		}
		if len(list) == limit {
			break
		}
	}
	return list
}

// EmergencyOf returns the latest emergency that covers d, and reports whether there is one that still
// matters at the Unix time now: it is not over, or it has left d without a key.
func (v KeyStatus) EmergencyOf(d *Domain, now int64) (*Rotation, bool) {
	for _, r := range slices.Backward(v.st.rotations) {
		isSelected := d.CreatedAt <= r.StartedAt && r.selects(d)
		covers := isSelected || r.Awaits(d)
		if !r.IsEmergency() || !covers {
			continue
		}
		_, isStopped := v.MailStopped(d, now)
		if r.FinishedAt == 0 || v.IsRevoking(r, now) || isStopped {
			return r, true
		}
	}
	return nil, false
}
