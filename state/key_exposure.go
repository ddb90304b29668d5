package state

import (
	"encoding/binary"
	"iter"
	"slices"

	"authd/keys"
	"authd/state/health"
)

// This file tracks stolen keys. Replacing such a key does not end the theft: forged mail verifies
// for as long as receivers can find the public key. Until then, the domain is exposed. Suppose that
// an admin starts an emergency (see [Rotation]) for shop.example, whose next key is ready:
//
//	12:00  marked   markStolen sets Stolen on the active key, and exposedSince on the domain.
//	12:00  retired  The next key signs instead. Mail servers get ten minutes to follow.
//	12:10  revoked  authd stops serving the key. exposedSince is 0, and StolenKeyCachedUntil 13:15.
//	13:15  gone     Name servers have had five minutes to drop the key, and caches an hour.
//
// If the next key is not ready, the stolen key normally signs until it is, and the last three steps
// come later. [keys.Ring.Next] decides that. Three things complicate the story:
//
//   - An emergency for many domains visits them in batches, so a stolen key may not be marked yet.
//     [State.WithUnmarkedThefts] adds the missing marks for a reader.
//   - A pasted key (see [keys.Slot.Stolen]) keeps the domain exposed until the customer has deleted
//     it, and its TTL has passed.
//   - Domains outside the emergency may have imported the same key. They may go on signing with it,
//     so authd remembers the key, and tells the operator about them.
//
// The tests are in key_exposure_test.go, key_rotation_test.go and testdata/rotations.

// An Exposure describes the stolen keys of a domain that receivers may still find, so that forged
// mail may verify.
type Exposure struct {
	Selectors []string // of the keys that authd has yet to revoke
	Pasted    []string // of the keys pasted into the customer's DNS, which only the customer can revoke
	// Until is the Unix time at which the keys stop verifying, apart from those in Pasted. It
	// is 0 if that time has passed, or is unknown because a revocation waits for the customer.
	Until int64
}

// Exposed reports whether any stolen key may verify.
func (e Exposure) Exposed() bool { return len(e.Selectors) > 0 || len(e.Pasted) > 0 || e.Until != 0 }

// isRevocable reports whether revoking a key would stop some of the forgeries that e describes.
// That is so if authd serves a stolen key that the customer has not pasted.
func (e Exposure) isRevocable() bool {
	return slices.ContainsFunc(e.Selectors, func(s string) bool { return !slices.Contains(e.Pasted, s) })
}

// Exposure returns the stolen keys of d with which forged mail may verify at the Unix time now, and
// when that is expected to end. It includes the keys that a running emergency covers, but has yet
// to mark as stolen. The expected end allows for a dead name server, but assumes that the leader
// takes each step as soon as it is due.
//
// It does not matter whether d is scheduled for deletion or its tenant is suspended: an attacker
// needs only the public key in DNS.
func (st State) Exposure(d *Domain, now int64) Exposure {
	d = st.WithUnmarkedThefts(d)
	e := d.stolenKeys()
	until := d.StolenKeyCachedUntil
	left := slices.Clone(e.Selectors) // the keys whose revocation no forecast has shown yet
	for i := 0; i < len(d.Rings) && len(left) > 0; i++ {
		r := &d.Rings[i]
		for step := range st.forecast(d, r, st.keyTimeFor(now), st.KeyTiming().PropagationTimeout) {
			if j := slices.Index(left, r.Slots[step.Slot].Selector); j >= 0 && step.To == keys.Empty {
				left = slices.Delete(left, j, j+1)
				until = max(until, st.goneFromCaches(step.At))
			}
		}
	}
	if len(left) == 0 && until > now {
		e.Until = until
	}
	return e
}

// stolenKeys returns the keys of d that are marked as stolen, and that authd or the customer still
// publishes. It leaves Until 0. An imported key whose selector has no CNAME is never served by
// authd, so it can appear only in Pasted.
func (d *Domain) stolenKeys() (e Exposure) {
	for i := range d.Rings {
		r := &d.Rings[i]
		for j, s := range r.Slots {
			if s.Stolen && s.Stage != keys.Empty && !d.isExtraSlot(s.Selector) {
				e.Selectors = append(e.Selectors, s.Selector)
			}
			if s.Stolen && d.HasKeyCopy(r, j) {
				e.Pasted = append(e.Pasted, s.Selector)
			}
		}
	}
	return e
}

// markStolen marks as stolen the keys of d that the emergency r covers. If r has StopSigning, it
// also retires those of them that are active.
func (st State) markStolen(r *Rotation, d *Domain) {
	for i := range d.Rings {
		ring := &d.Rings[i]
		for j := range ring.Slots {
			s := &ring.Slots[j]
			// Even an empty slot can be marked if its last key signed, because the customer may
			// have pasted that key.
			isGone := s.Stage == keys.Empty && s.FirstSigned == 0
			if isGone || !st.IsStolen(r, d, s) {
				continue
			}
			s.Stolen = true
			d.exposedSince = st.KeyTime()
			if r.StopSigning && ring.Active() == j {
				ring.Apply(keys.Step{Slot: j, To: keys.Retired}, keys.Key{}, st.KeyTime())
			}
		}
	}
}

// IsStolen reports whether the emergency r declares the key in s, a slot of d, to be stolen. r must
// be an emergency, because StolenNone would be treated like StolenSigned.
//
// An emergency reaches its domains in batches, and their keys may have rotated since it started, so
// the present stages do not tell which keys the thief has. But mail servers get a key only when it
// becomes active. StolenSigned and StolenGenerated therefore cover the keys that first became
// active before r.Before. A next key from a backup counts too, because it may have signed in the
// old cluster.
func (st State) IsStolen(r *Rotation, d *Domain, s *keys.Slot) bool {
	switch r.StolenKeys {
	case StolenOne:
		// This case needs no r.Before. A Selector requires a scope of one domain, which
		// StartRotation visits at once. Scope.Key finds the slot at which authd or the customer
		// publishes the key.
		if s.Selector == r.Selector {
			return true
		}
		return r.Scope.Key != 0 && s.Selector == d.selectorOfKey(r.Scope.Key)
	case StolenAll:
		// This includes even a key that was published between the start of r and its visit.
		return true
	}
	isSpared := r.StolenKeys == StolenGenerated && d.WasImported(s)
	return s.FirstSigned != 0 && s.FirstSigned < r.Before && !isSpared
}

// WasImported reports whether the key of s, a slot of d, is imported, or was before its revocation.
func (d *Domain) WasImported(s *keys.Slot) bool { return s.Key.Imported || d.isExtraSlot(s.Selector) }

// selectorOfKey returns the selector of d at which authd serves key, or at which the customer has
// pasted it. It returns "" if there is none.
func (d *Domain) selectorOfKey(key health.KeyHash) string {
	for i := range d.Rings {
		r := &d.Rings[i]
		for j, s := range r.Slots {
			hasCopy := d.HasKeyCopy(r, j) && d.health.CopyAt(d.keySubject(r, j)) == key
			if health.HashKey(s.Key.Payload) == key || hasCopy {
				return s.Selector
			}
		}
	}
	return ""
}

// isInEmergency reports whether an emergency must still wait for d before it can finish. It must if
// d signs with a stolen key, if d is waiting for a key to replace one, or if the customer has
// pasted a stolen key. It does not wait for the revocation of a retired key.
func (st State) isInEmergency(d *Domain) bool {
	for i := range d.Rings {
		r := &d.Rings[i]
		active := r.Active()
		// A ring can expect a good key only if it is not being deleted, and the customer's DNS
		// leads to one of its slots. Asking at Never includes records that caches still deny.
		reaches, _ := st.reaches(d, r, keys.Never)
		isReachable := slices.Contains(reaches, keys.Reachable) || slices.Contains(reaches, keys.Partial)
		awaitsKey := isReachable && !d.isStopped(r) && !st.hasGoodKey(d, r)
		signsWithStolenKey := active >= 0 && r.Slots[active].Stolen
		if awaitsKey || signsWithStolenKey {
			return true
		}
	}
	return len(d.stolenKeys().Pasted) > 0
}

// awaitsOnlyCopies reports whether d has switched away from its stolen keys, and now waits only for
// its customer to delete a stolen key that they have pasted.
func (d *Domain) awaitsOnlyCopies() bool {
	isStolen := func(s keys.Slot) bool { return s.Stolen }
	return d.exposedSince != 0 && d.neededRing().Active() >= 0 &&
		!slices.ContainsFunc(d.SigningKeys(), isStolen) && len(d.stolenKeys().Pasted) > 0
}

// hasGoodKey reports whether r, a ring of d, has an active key that is not stolen, whose private
// half exists, and that receivers can find.
func (st State) hasGoodKey(d *Domain, r *Ring) bool {
	reaches, _ := st.reaches(d, r, st.KeyTime())
	return !r.IsUrgent(&keys.Facts{Reach: reaches})
}

// goneFromCaches returns the Unix time at which a key that is revoked at revokedAt stops verifying,
// because the name servers and then the resolvers' caches have dropped it.
func (st State) goneFromCaches(revokedAt int64) int64 {
	timing := st.KeyTiming()
	return revokedAt + int64(timing.PropagationTimeout+timing.Cache)
}

// updateExposure updates d.exposedSince, the time since which a stolen key of d is published,
// before d replaces old, which is nil for a new domain. It also records how long caches may hold
// the stolen keys. The state keeps the latest such time of all domains, because d may be purged
// before then.
//
// exposedSince is 0 unless authd or the customer publishes a stolen key; caches do not count.
// Otherwise it is the start of two deadlines: [keys.Timing.MaxExposure], after which the key is
// overdue, and [State.awaitRecordUntil]. Each report that marks a key restarts both, and so does
// the deletion of a pasted key that authd still serves.
func (w *writer) updateExposure(old, d *Domain) {
	for i := 0; old != nil && i < len(old.Rings); i++ {
		r := &old.Rings[i]
		for j, s := range r.Slots {
			if s.Stolen && old.HasKeyCopy(r, j) && d.health.CopyAt(old.keySubject(r, j)) == 0 {
				// The customer has deleted a pasted key, whose TTL may be longer than ours. We read
				// it from old, because d forgets it if the CNAME has replaced that key.
				d.StolenKeyCachedUntil = max(d.StolenKeyCachedUntil, w.time+old.health.TTL(old.keySubject(r, j)))
			}
		}
	}
	switch e := d.stolenKeys(); {
	case !e.Exposed():
		d.exposedSince = 0
	case d.exposedSince == 0:
		// A key that was marked earlier is published again, for example as a pasted key.
		d.exposedSince = w.KeyTime()
	case e.isRevocable() && old != nil && !old.stolenKeys().isRevocable():
		// While shop.example has pasted the key, authd cannot end the theft. The customer may
		// delete that record a week later, while authd still serves the key. Without a restart, the
		// key would be overdue before authd could act.
		d.exposedSince = w.KeyTime()
	}
	w.stolenKeysCachedUntil = max(w.stolenKeysCachedUntil, d.StolenKeyCachedUntil)
}

// WithUnmarkedThefts returns d as it will be once all running emergencies have marked its stolen
// keys. An emergency reaches its domains in batches, so the stored domain may lack those marks. It
// marks a copy, and stores nothing.
func (st State) WithUnmarkedThefts(d *Domain) *Domain {
	for _, r := range st.rotations {
		if r.IsEmergency() && r.mustVisit(d) {
			d = d.clone()
			st.markStolen(r, d)
		}
	}
	return d
}

// importedKeyPrefix returns the prefix under which indexByImportedKey lists the domains with key.
func importedKeyPrefix(key health.KeyHash) string {
	return string(binary.BigEndian.AppendUint64(nil, uint64(key)))
}

// keyTombstone returns the tombstone of an imported key: the permanent record that it was stolen.
//
// The tombstone is the key's hash, followed by eight zero bytes. It is stored in the same set as
// the 16-byte hashes of purged domains' targets, which in practice never end in so many zeros. The
// key's hash must come first, because [KeyStatus.StolenSharedKeys] searches by it. That hash has 63
// bits of SHA-256, and keys that collide count as the same key.
func keyTombstone(key health.KeyHash) (v [16]byte) {
	binary.BigEndian.PutUint64(v[:], uint64(key))
	return v
}

// ImportedKeys iterates over the slots of d that hold an imported key, which other domains may have
// too, and yields the hash of each key. It also yields an empty slot if the customer has pasted its
// former key, because that key may have been imported.
func (d *Domain) ImportedKeys() iter.Seq2[keys.Slot, health.KeyHash] {
	return func(yield func(keys.Slot, health.KeyHash) bool) {
		for i := range d.Rings {
			r := &d.Rings[i]
			for j, s := range r.Slots {
				var key health.KeyHash
				if s.Key.Imported {
					key = health.HashKey(s.Key.Payload)
				} else if s.Stage == keys.Empty && d.HasKeyCopy(r, j) {
					key = d.health.CopyAt(d.keySubject(r, j))
				}
				if key != 0 && !yield(s, key) {
					return
				}
			}
		}
	}
}

// rememberStolenKeys adds a tombstone, a permanent record of the theft, for each imported key of d
// that the emergency r covers. The domain may revoke and forget such a key within a second. The
// tombstone still lets authd find the other domains that have it, and refuse to import it again.
func (w *writer) rememberStolenKeys(r *Rotation, d *Domain) {
	for s, key := range d.ImportedKeys() {
		// StolenGenerated spares imported keys. But revocation clears Key.Imported, so IsStolen
		// alone could take the key of an empty slot for a generated one.
		if r.StolenKeys != StolenGenerated && w.IsStolen(r, d, &s) {
			w.tombstones.addName(keyTombstone(key))
		}
	}
}

// isStolenKey reports whether the imported key with the given TXT record has ever been reported as
// stolen, in any domain.
func (st State) isStolenKey(payload string) bool {
	return st.tombstones.names.Has(keyTombstone(health.HashKey(payload)))
}

func (d *Domain) hasImportedKey() bool {
	for s := range d.Slots() {
		if s.Key.Imported {
			return true
		}
	}
	return false
}
