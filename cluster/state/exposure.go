package state

import (
	"slices"

	"authd/keys"
	"authd/zone"
)

// CompromisedKeyExposures returns the compromised keys of d whose signatures may verify at the
// given time, in Unix seconds. Every view that warns of a compromised key presents this result.
//
// It does not matter whether d is scheduled for deletion or its tenant is suspended: an attacker
// needs only the public key in DNS.
func (st State) CompromisedKeyExposures(d *Domain, at int64) []keys.Exposure {
	t := st.tables()
	if !d.wasEverResolvable() {
		return nil
	}
	var marking []*BulkRotation
	for r := range t.rotations.All() {
		if r.hasYetToMarkCompromised(d) {
			marking = append(marking, r)
		}
	}
	if d.exposureRank <= at && len(marking) == 0 {
		return nil
	}
	ring := d.Ring()
	for _, r := range marking {
		ring = t.markCompromised(r, d, ring)
	}
	return ring.Exposures(at, t.rotationPolicy(d))
}

// wasEverResolvable reports whether receivers may ever have found a key of d. It is false for a
// claim of which the customer's DNS has no record, so that an attacker's claim raises no issue.
func (d *Domain) wasEverResolvable() bool {
	isFound := func(s ObservedRecord) bool { return s.Status == StatusFound }
	if !d.isUnproven() || slices.ContainsFunc(d.ownershipObservations(), isFound) {
		return true
	}
	// In CNAME mode, a key is activated only after verification, which the domain may have lost
	// since.
	hasSigned := func(k keys.Key) bool { return k.ActivatedAt != 0 }
	return d.Mode == zone.ModeCNAME && slices.ContainsFunc(d.Ring().Keys, hasSigned)
}

// An exposure rank orders the domains in the index indexByKeyExposure, the highest rank first. If
// only caches hold a domain's compromised keys, its rank is the time at which they expire, so the
// warning ends without a write. Otherwise the rank is higher than any time.
const (
	exposureRankPlannedEnd = 1 << 40 // added to the planned end time
	exposureRankOpenEnded  = 1 << 41 // no end is planned
)

// computeExposureRank returns the exposure rank of d with the given ring, or 0 if no key is
// exposed.
func (t *tables) computeExposureRank(d *Domain, ring keys.Ring) int64 {
	var rank int64
	// Time 0 keeps the rank independent of when the domain is stored.
	for _, e := range ring.Exposures(0, t.rotationPolicy(d)) {
		switch {
		case e.CachedUntil == 0:
			return exposureRankOpenEnded
		case e.Kind == keys.ExposureCached:
			rank = max(rank, e.CachedUntil)
		default:
			rank = max(rank, exposureRankPlannedEnd+e.CachedUntil)
		}
	}
	return rank
}

// exposureIndexPosition converts a rank to its position in the index indexByKeyExposure, and back.
func exposureIndexPosition(rank int64) int64 { return exposureRankOpenEnded + 1 - rank }

// A KeyExposureSummary describes the compromised keys of all domains.
type KeyExposureSummary struct {
	// Domains are domains with exposed keys, starting with those for which no end is planned.
	Domains []*Domain
	// HasMore reports that the limit cut Domains short.
	HasMore bool
	// StillMarkingKeys reports that an emergency rotation has not marked the keys of all its
	// domains yet.
	StillMarkingKeys bool
	// DeletedDomainExposed reports that caches may hold a compromised key of a domain that no
	// longer exists.
	DeletedDomainExposed bool
	// HasExposedTXTKeys reports that only the customer can end the exposure of one of Domains.
	HasExposedTXTKeys bool
	// Until is when the last exposure ends, or 0 if that is not known.
	Until int64
}

// Exposed reports whether any compromised key may verify.
func (s KeyExposureSummary) Exposed() bool {
	return len(s.Domains) > 0 || s.StillMarkingKeys || s.DeletedDomainExposed
}

// SummarizeExposures summarizes [State.CompromisedKeyExposures] over all domains. Its cost depends
// on limit, the number of domains that it examines, and not on the number of domains that exist.
func (st State) SummarizeExposures(at int64, limit int) KeyExposureSummary {
	t := st.tables()
	s := KeyExposureSummary{DeletedDomainExposed: at < t.deletedKeysExposedUntil}
	for r := range t.rotations.All() {
		s.StillMarkingKeys = s.StillMarkingKeys || r.MarkingCompromised
	}
	if s.DeletedDomainExposed {
		s.Until = t.deletedKeysExposedUntil
	}
	openEnded := s.StillMarkingKeys
	examined := 0
	t.indexes[indexByKeyExposure].Scan(func(key string, _ struct{}) bool {
		if exposureIndexPosition(timeFromIndexKey(key)) <= at {
			return false
		}
		if examined == limit {
			s.HasMore = true
			return false
		}
		examined++
		d, _ := t.findDomain(idAtEndOfKey(key))
		exposures := st.CompromisedKeyExposures(d, at)
		if len(exposures) > 0 {
			s.Domains = append(s.Domains, d)
		}
		for _, e := range exposures {
			s.Until = max(s.Until, e.CachedUntil)
			s.HasExposedTXTKeys = s.HasExposedTXTKeys || e.Kind == keys.ExposureTXTKey
			openEnded = openEnded || e.CachedUntil == 0
		}
		return true
	})
	// Of the domains that were not examined, only the first with a purely cached key can end later.
	t.indexes[indexByKeyExposure].Ascend(timeIndexKey(exposureIndexPosition(exposureRankPlannedEnd), ID{}), func(key string, _ struct{}) bool {
		s.Until = max(s.Until, exposureIndexPosition(timeFromIndexKey(key)))
		return false
	})
	// After a change of policy, the index has the old order until all domains are rescheduled.
	if openEnded || s.HasMore && st.IsRescheduling() {
		s.Until = 0
	}
	return s
}

// recordDeletedDomainExposure remembers how long caches may hold compromised keys of d, which is
// about to be deleted. A pasted key cannot be tracked any further, because DNS checks need the
// domain.
func (w *writer) recordDeletedDomainExposure(d *Domain) {
	for _, e := range (State{t: w.tables}).CompromisedKeyExposures(d, w.time) {
		until := w.time + keys.TTLLong
		if e.Kind == keys.ExposureCached {
			until = e.CachedUntil
		}
		w.deletedKeysExposedUntil = max(w.deletedKeysExposedUntil, until)
	}
}

// hasYetToMarkCompromised reports whether r declared the keys of d compromised, but has not marked
// them in the ring yet.
func (r *BulkRotation) hasYetToMarkCompromised(d *Domain) bool {
	return r.MarkingCompromised && d.ID.tableKey() >= r.CompromiseMarkCursor && r.includes(d)
}

// markCompromised returns ring, the ring of d, with those keys marked as compromised that r has yet
// to mark.
func (t *tables) markCompromised(r *BulkRotation, d *Domain, ring keys.Ring) keys.Ring {
	if !r.hasYetToMarkCompromised(d) {
		return ring
	}
	if r.CompromisedToken == nil {
		return ring.MarkCompromised(r.StartedAt, r.KeyStoreCompromised)
	}
	for _, k := range (State{t: t}).CompromisedKeys(r.CompromisedToken, d, ring) {
		if k.CreatedAt <= r.StartedAt {
			ring = ring.MarkKeyCompromised(k.ID)
		}
	}
	return ring
}

// markNextBatchCompromised marks the compromised keys of the next domains of r, which is not
// currently replacing keys.
func (w keyRules) markNextBatchCompromised(r *BulkRotation) {
	rest := *r
	rest.Cursor = r.CompromiseMarkCursor
	rest.RollbackEndCursor = ""
	rest.RollingBack = false
	rest.NumDomainsStarted = 0
	rest.CanaryStagePercents = nil
	list, cursor, scanDone := w.nextRotationBatch(&rest)
	for _, d := range list {
		ring := d.Ring()
		w.storeRingIfChanged(d, ring, w.markCompromised(r, d, ring)) // cannot be rejected, because no DNS record changes
	}
	w.editRotation(r.Number, func(r *BulkRotation) { r.advanceMarkCursor(cursor, scanDone) })
}

// advanceMarkCursor records that all domains before cursor are marked, or all domains if scanDone
// is set.
func (r *BulkRotation) advanceMarkCursor(cursor string, scanDone bool) {
	if !r.MarkingCompromised || scanDone {
		r.MarkingCompromised, r.CompromiseMarkCursor = false, ""
		return
	}
	r.CompromiseMarkCursor = max(r.CompromiseMarkCursor, cursor)
}
