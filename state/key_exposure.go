package state

import (
	"encoding/binary"
	"iter"
	"slices"

	"authd/keys"
	"authd/state/health"
)

// An Exposure describes the leaked keys of a domain with which forged mail may verify.
type Exposure struct {
	Selectors []string // of the keys that authd has yet to revoke
	Pasted    []string // of the copies in the customer's DNS, which only the customer can revoke
	// Until is the Unix time at which all but the copies stop verifying. It is 0 if they have, or if
	// a revocation waits for the customer.
	Until int64
}

// Exposed reports whether any leaked key may verify.
func (e Exposure) Exposed() bool { return len(e.Selectors) > 0 || len(e.Pasted) > 0 || e.Until != 0 }

// isRevocable reports whether authd can end a part of e. Revoking a key does not affect its copy.
func (e Exposure) isRevocable() bool {
	return slices.ContainsFunc(e.Selectors, func(s string) bool { return !slices.Contains(e.Pasted, s) })
}

// Exposure returns the exposure of d at the Unix time now, including the keys that an emergency has
// yet to mark. It allows for a dead name server, but not for queueing.
//
// It does not matter whether d is scheduled for deletion or its tenant is suspended: an attacker
// needs only the public key in DNS.
func (st State) Exposure(d *Domain, now int64) Exposure {
	d = st.WithPendingLeaks(d)
	e := d.leakedKeys()
	until := d.LeakCachedUntil
	left := slices.Clone(e.Selectors)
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

// leakedKeys returns the exposure of d without a time.
func (d *Domain) leakedKeys() (e Exposure) {
	for i := range d.Rings {
		r := &d.Rings[i]
		for j, s := range r.Slots {
			if s.Leaked && s.Stage != keys.Empty && !d.isExtraSlot(s.Selector) {
				e.Selectors = append(e.Selectors, s.Selector)
			}
			if s.Leaked && d.HasKeyCopy(r, j) {
				e.Pasted = append(e.Pasted, s.Selector)
			}
		}
	}
	return e
}

// markLeaked marks the keys of d that the emergency r covers.
func (st State) markLeaked(r *Rotation, d *Domain) {
	for i := range d.Rings {
		ring := &d.Rings[i]
		for j := range ring.Slots {
			s := &ring.Slots[j]
			isGone := s.Stage == keys.Empty && s.FirstSigned == 0
			if isGone || !st.HasLeaked(r, d, s) {
				continue
			}
			s.Leaked = true
			d.exposedSince = st.KeyTime()
			if r.StopSigning && ring.Active() == j {
				ring.Apply(keys.Step{Slot: j, To: keys.Retired}, keys.Key{}, st.KeyTime())
			}
		}
	}
}

// HasLeaked reports whether the emergency r covers s, a slot of d. The keys may have moved between
// the start of r and its visit.
func (st State) HasLeaked(r *Rotation, d *Domain, s *keys.Slot) bool {
	switch r.Leak {
	case LeakOne:
		return s.Selector == r.Selector || r.Scope.Key != 0 && s.Selector == d.selectorOfKey(r.Scope.Key)
	case LeakAll:
		return true // A standby may be older than it looks, because its wait can restart.
	}
	wasImported := s.Key.Imported || d.isExtraSlot(s.Selector) // also after its revocation
	isSpared := r.Leak == LeakGenerated && wasImported
	return s.FirstSigned != 0 && s.FirstSigned < r.Before && !isSpared
}

// selectorOfKey returns the selector at which d or its customer publishes key, or "".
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

// isInEmergency reports whether d signs with a leaked key, is waiting for the successor of one, or
// has a pasted copy of one.
func (st State) isInEmergency(d *Domain) bool {
	for i := range d.Rings {
		r := &d.Rings[i]
		active := r.Active()
		links, _ := st.links(d, r, int64(keys.Never))
		hasLink := slices.Contains(links, keys.Linked) || slices.Contains(links, keys.Partial)
		awaitsKey := hasLink && !d.isStopped(r) && !st.hasGoodKey(d, r)
		if awaitsKey || active >= 0 && r.Slots[active].Leaked {
			return true
		}
	}
	return len(d.leakedKeys().Pasted) > 0
}

// hasGoodKey reports whether r, a ring of d, has an active key that is secret and that receivers
// can find.
func (st State) hasGoodKey(d *Domain, r *Ring) bool {
	links, _ := st.links(d, r, st.time)
	return !r.IsUrgent(&keys.Facts{Links: links})
}

// goneFromCaches returns the Unix time at which a key that is revoked at the given one stops
// verifying.
func (st State) goneFromCaches(revokedAt int64) int64 {
	timing := st.KeyTiming()
	return revokedAt + int64(timing.PropagationTimeout+timing.Cache)
}

// updateExposure derives d.exposedSince, and remembers how long caches may hold the leaks of d.
func (w *writer) updateExposure(old, d *Domain) {
	for i := 0; old != nil && i < len(old.Rings); i++ {
		r := &old.Rings[i]
		for j, s := range r.Slots {
			if s.Leaked && old.HasKeyCopy(r, j) && d.health.CopyAt(old.keySubject(r, j)) == 0 {
				// The customer has deleted a copy, whose TTL may be longer than ours.
				d.LeakCachedUntil = max(d.LeakCachedUntil, w.time+old.health.TTL(old.keySubject(r, j)))
			}
		}
	}
	switch e := d.leakedKeys(); {
	case !e.Exposed():
		d.exposedSince = 0
	case d.exposedSince == 0:
		d.exposedSince = w.KeyTime()
	case e.isRevocable() && old != nil && !old.leakedKeys().isRevocable():
		d.exposedSince = w.KeyTime() // authd is not late for the time that the customer took
	}
	w.leaksCachedUntil = max(w.leaksCachedUntil, d.LeakCachedUntil)
}

// WithPendingLeaks returns d with its keys marked by the emergencies that have yet to visit it.
func (st State) WithPendingLeaks(d *Domain) *Domain {
	for _, r := range st.rotations {
		if r.IsEmergency() && r.mustVisit(d) {
			d = d.clone()
			st.markLeaked(r, d)
		}
	}
	return d
}

// importedKeyPrefix returns the prefix of a key's entries in indexByImportedKey.
func importedKeyPrefix(key health.KeyHash) string {
	return string(binary.BigEndian.AppendUint64(nil, uint64(key)))
}

// keyTombstone returns the tombstone of a leaked key.
func keyTombstone(key health.KeyHash) (v [16]byte) {
	binary.BigEndian.PutUint64(v[:], uint64(key))
	return v
}

// ImportedKeys iterates over the slots of d whose keys other domains may share. These include an
// empty slot whose former key the customer still publishes, because that may have been imported.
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

// rememberLeakedKeys adds a tombstone for each imported key of d that the emergency r covers. The
// domain may revoke such a key within a second, and other domains may still have it.
func (w *writer) rememberLeakedKeys(r *Rotation, d *Domain) {
	for s, key := range d.ImportedKeys() {
		if r.Leak != LeakGenerated && w.HasLeaked(r, d, &s) {
			w.tombstones.addName(keyTombstone(key))
		}
	}
}

// isLeakedKey reports whether an emergency has ever covered the imported key with the given record.
func (st State) isLeakedKey(payload string) bool {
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
