package keys

import "slices"

// An ExposureKind is the reason why signatures of a compromised key still verify.
type ExposureKind uint8

const (
	ExposureSigning   ExposureKind = iota + 1 // the key is active
	ExposurePublished                         // the key is a standby or retired, so DNS serves it
	ExposureCached                            // DNS no longer serves the key, but caches may hold it
	ExposureTXTKey                            // the customer's DNS has a copy of the key in a TXT record
)

// String returns the name of the kind in the API.
func (k ExposureKind) String() string {
	return [...]string{"", "active", "published", "cached", "customer_txt_record"}[k]
}

// An Exposure describes a compromised key whose signatures may still verify.
type Exposure struct {
	// Key is the zero Key for keys that have been removed from the ring.
	Key  Key
	Kind ExposureKind
	// CachedUntil is the latest time at which the key expires from caches, in Unix seconds. It is 0
	// if that depends on manual action, on a step that is not scheduled yet, or on a step that is
	// overdue.
	CachedUntil int64
}

// stepDelayMarginSeconds is the time, in seconds, that [Exposure.CachedUntil] allows the leader to
// apply a step that is due.
const stepDelayMarginSeconds = 60

// Exposures returns the compromised keys whose signatures may verify at the given time.
func (r Ring) Exposures(at int64, p Policy) []Exposure {
	var list []Exposure
	for i := range r.Keys {
		if !r.Keys[i].Compromised {
			continue
		}
		if e := r.exposureOf(&r.Keys[i], at, p); e.Kind != ExposureCached || at < e.CachedUntil {
			list = append(list, e)
		}
	}
	if at < r.RemovedLeakCachedUntil {
		list = append(list, Exposure{Kind: ExposureCached, CachedUntil: r.RemovedLeakCachedUntil})
	}
	return list
}

func (r Ring) exposureOf(k *Key, at int64, p Policy) Exposure {
	e := Exposure{Key: *k, Kind: ExposurePublished}
	switch {
	case r.hasCustomerTXTCopy(k):
		e.Kind = ExposureTXTKey
		return e
	case k.Stage == Active:
		e.Kind = ExposureSigning
	case k.Stage == Revoked:
		e.Kind = ExposureCached
	}
	if revokedAt := r.latestRevocationAt(k, at, p); revokedAt != 0 {
		e.CachedUntil = r.cachedUntil(k, revokedAt)
	}
	return e
}

// latestRevocationAt returns the latest time of k's revocation, or 0 if that is not known at the
// given time.
func (r Ring) latestRevocationAt(k *Key, at int64, p Policy) int64 {
	switch k.Stage {
	case Revoked:
		return k.RevokedAt
	case Retired:
		due := k.RevokeDeadline
		if due == 0 {
			due = r.revocationDueAt(k, p)
		}
		if at <= due+stepDelayMarginSeconds {
			return due + stepDelayMarginSeconds
		}
	case Active:
		i := r.standbyIndex(k.Algorithm)
		if i < 0 || !r.PendingSwitch[k.Algorithm].IsEmergency() || r.keyToReplaceInSameSlot(k.Algorithm) >= 0 {
			return 0
		}
		if due := r.activatableAt(&r.Keys[i]); due != 0 && at <= due+stepDelayMarginSeconds {
			next := r.switchKey(i, due+stepDelayMarginSeconds, p)
			return next.latestRevocationAt(&next.Keys[next.keyIndex(k.ID)], at, p)
		}
	}
	return 0
}

// cachedUntil returns when k expires from the last cache if authd stops serving it at withdrawnAt.
func (r *Ring) cachedUntil(k *Key, withdrawnAt int64) int64 {
	if r.Mode == FixedSlots {
		// The customer may have deleted a pasted copy, which has a TTL of its own.
		return max(withdrawnAt+TTLLong, r.observedRecord(k.Algorithm, k.Slot).OldAnswerExpiresAt)
	}
	return withdrawnAt + TTLLong
}

// cachedUntilAfterRemoval returns the value of [Ring.RemovedLeakCachedUntil] after k is removed
// from the ring at the given time.
func (r *Ring) cachedUntilAfterRemoval(k *Key, at int64) int64 {
	until := r.RemovedLeakCachedUntil
	switch {
	case k.Compromised && k.Stage == Revoked:
		until = max(until, r.cachedUntil(k, k.RevokedAt))
	case k.Compromised:
		until = max(until, r.cachedUntil(k, at))
	}
	if until <= at {
		return 0
	}
	return until
}

// MarkCompromised returns the ring with the keys marked that an emergency declared compromised at
// the given time, which may be in the past. These are the keys that signed at that time and, if
// storeLeaked is set, all private keys that existed. In a domain that is scheduled for deletion,
// the last active keys count as signing. MarkCompromised changes no stage and schedules no step.
func (r Ring) MarkCompromised(at int64, storeLeaked bool) Ring {
	return r.markCompromisedFunc(func(k *Key) bool {
		if storeLeaked && k.CreatedAt <= at {
			return true
		}
		if k.ActivatedAt == 0 || k.ActivatedAt > at {
			return false
		}
		return k.Stage == Active || k.RetiredAt >= at || k.RetiredAt == r.DeletingSince
	})
}

// MarkKeyCompromised returns the ring with the given key, if it exists, marked as compromised.
func (r Ring) MarkKeyCompromised(id uint32) Ring {
	return r.markCompromisedFunc(func(k *Key) bool { return k.ID == id })
}

// markCompromisedFunc returns the ring with all keys that satisfy match marked as compromised.
func (r Ring) markCompromisedFunc(match func(*Key) bool) Ring {
	r.Keys = slices.Clone(r.Keys)
	for i := range r.Keys {
		if k := &r.Keys[i]; match(k) {
			k.Compromised = true
		}
	}
	return r
}

// copyCompromiseMarksFrom copies the information about compromised keys from the current ring to r,
// which comes from a backup. It modifies r's keys in place.
func (r *Ring) copyCompromiseMarksFrom(current Ring, at int64) {
	r.RemovedLeakCachedUntil = max(r.RemovedLeakCachedUntil, current.RemovedLeakCachedUntil)
	for i := range current.Keys {
		k := &current.Keys[i]
		if !k.Compromised {
			continue
		}
		// A revoked key has no payload to compare, and an earlier restore may have reused its ID.
		if j := r.keyIndex(k.ID); j >= 0 && (r.publishesSameKey(k) || r.Keys[j].CreatedAt == k.CreatedAt) {
			r.Keys[j].Compromised = true
		}
		r.RemovedLeakCachedUntil = max(r.RemovedLeakCachedUntil, current.cachedUntilAfterRemoval(k, at))
	}
}
