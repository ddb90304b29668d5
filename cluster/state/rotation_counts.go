package state

import (
	"slices"

	"authd/keys"
)

// A rotationPhase is the progress of one domain in a bulk rotation.
type rotationPhase uint8

const (
	phaseNone rotationPhase = iota
	phaseWaiting
	phaseRefilling
)

func phaseOf(ring keys.Ring) rotationPhase {
	switch {
	case ring.BulkRotation == 0:
		return phaseNone
	case len(ring.PendingSwitch) > 0:
		return phaseWaiting
	}
	return phaseRefilling
}

// updateRotationCounts updates the counters of the bulk rotations to which a domain belongs before
// and after its ring changes from oldRing to ring.
func (w *writer) updateRotationCounts(oldRing, ring keys.Ring) {
	if oldRing.BulkRotation == 0 && ring.BulkRotation == 0 {
		return
	}
	w.updateNeedsRecordCount(oldRing, ring)
	before, after := phaseOf(oldRing), phaseOf(ring)
	if oldRing.BulkRotation == ring.BulkRotation && before == after {
		return
	}
	sameRotation := oldRing.BulkRotation == ring.BulkRotation
	w.editRotation(oldRing.BulkRotation, func(r *BulkRotation) {
		switch before {
		case phaseWaiting:
			r.Waiting--
			switch {
			case sameRotation && after == phaseRefilling: // counted below
			case ring.BulkRotation == 0 && completedSwitch(oldRing, ring):
				r.Switched++
			default:
				r.Dropped++
			}
		case phaseRefilling:
			r.Refilling--
			if ring.BulkRotation == 0 && hasAllStandbys(ring) {
				r.Refilled++
			}
		}
	})
	w.editRotation(ring.BulkRotation, func(r *BulkRotation) {
		switch after {
		case phaseWaiting:
			r.Waiting++
		case phaseRefilling:
			r.Refilling++
			if before != phaseRefilling || !sameRotation {
				r.Switched++
			}
		}
	})
	w.finishStageIfDone(oldRing.BulkRotation)
}

// hasAllStandbys reports whether ring has active keys, and a standby for each of them.
func hasAllStandbys(ring keys.Ring) bool {
	signing := 0
	for i := range ring.Keys {
		if k := &ring.Keys[i]; k.Stage == keys.Active {
			if _, ok := ring.StandbyKey(k.Algorithm); !ok {
				return false
			}
			signing++
		}
	}
	return signing > 0
}

// completedSwitch reports whether a key switch that was pending in oldRing has happened in ring.
func completedSwitch(oldRing, ring keys.Ring) bool {
	for a, pending := range oldRing.PendingSwitch {
		if k, ok := ring.ActiveKey(a); ok && k.ID != pending.KeyID {
			return true
		}
	}
	return false
}

// updateRotationExposure updates [BulkRotation.ExposedUntil] after the ring of d changes from
// oldRing to ring.
func (w *writer) updateRotationExposure(d *Domain, oldRing, ring keys.Ring) {
	if number := max(ring.BulkRotation, oldRing.BulkRotation); number != 0 {
		w.recordReplacedKeys(number, d, oldRing, ring)
	}
	for i := range ring.Keys {
		k := &ring.Keys[i]
		if before, _ := oldRing.KeyByID(k.ID); k.InUseUntil != before.InUseUntil && k.Stage == keys.Retired {
			w.extendExposure(d, k, ring.ExposedUntil(k.ID, w.policy(d)))
		}
	}
}

// recordReplacedKeys updates ExposedUntil and RevokedForSlot of the bulk rotation with the given
// number, for the keys that the change from oldRing to ring replaced.
func (w *writer) recordReplacedKeys(number uint32, d *Domain, oldRing, ring keys.Ring) {
	var until int64
	var forSlot uint32
	isStarting := ring.BulkRotation != oldRing.BulkRotation && ring.BulkRotation != 0
	for _, a := range d.Algorithms {
		old, hadActive := oldRing.ActiveKey(a)
		active, hasActive := ring.ActiveKey(a)
		switches := hadActive && hasActive && old.ID != active.ID
		if switches {
			until = max(until, ring.ExposedUntil(old.ID, w.policy(d)))
		}
		if !switches && !isStarting {
			continue
		}
		revokes := isStarting && ring.PendingSwitch[a].StoreCompromised && !oldRing.PendingSwitch[a].StoreCompromised
		for _, k := range oldRing.Keys {
			after, _ := ring.KeyByID(k.ID)
			if k.Algorithm != a || k.Stage != keys.Retired {
				continue
			}
			if revokes && !k.PublicOnly {
				// The retired key was compromised along with the rest of the store.
				until = max(until, ring.ExposedUntil(k.ID, w.policy(d)))
			}
			if after.Stage == keys.Revoked && !(revokes && ring.PendingSwitch[a].OldKeyAction == keys.ActionRevoke) {
				forSlot++
			}
		}
	}
	if until == 0 && forSlot == 0 {
		return
	}
	w.editRotation(number, func(r *BulkRotation) {
		if !r.RollingBack {
			r.ExposedUntil = max(r.ExposedUntil, until)
			r.RevokedForSlot += forSlot
		}
	})
}

// extendExposure records that the retired key k stays published for longer than planned. The ring
// no longer records which bulk rotation replaced it, so all that could have are updated.
func (w *writer) extendExposure(d *Domain, k *keys.Key, until int64) {
	var numbers []uint32
	w.rotations.byNumber.Scan(func(number uint32, r *BulkRotation) bool {
		if r.ExposedUntil < until && r.includes(d) && k.RetiredAt >= r.StartedAt && (r.EndedAt == 0 || k.RetiredAt <= r.EndedAt) {
			numbers = append(numbers, number)
		}
		return true
	})
	for _, number := range numbers {
		w.editRotation(number, func(r *BulkRotation) { r.ExposedUntil = until })
	}
}

// updateNeedsRecordCount updates [BulkRotation.NeedsRecord] after a ring changes from oldRing to
// ring.
func (w *writer) updateNeedsRecordCount(oldRing, ring keys.Ring) {
	before := waitsForCustomer(oldRing)
	after := waitsForCustomer(ring)
	if before == after && oldRing.BulkRotation == ring.BulkRotation {
		return
	}
	if before {
		w.editRotation(oldRing.BulkRotation, func(r *BulkRotation) { r.NeedsRecord-- })
	}
	if after {
		w.editRotation(ring.BulkRotation, func(r *BulkRotation) { r.NeedsRecord++ })
		w.finishStageIfDone(ring.BulkRotation) // this may have been the last blocking domain
	}
}

// waitsForCustomer reports whether ring has a pending switch in a bulk rotation that cannot
// complete until the customer adds a record.
func waitsForCustomer(ring keys.Ring) bool {
	if phaseOf(ring) != phaseWaiting {
		return false
	}
	for a := range ring.PendingSwitch {
		if ring.NeedsCustomerRecord(a) {
			return true
		}
	}
	return false
}

// updatePastedCounts updates [BulkRotation.RemainingTXTKeys] after a domain changes, and completes
// the rotations that were waiting for it. A ring does not record which rotation replaced a key, so
// all of them are examined.
func (w *writer) updatePastedCounts(old, d *Domain, oldRing, ring keys.Ring) {
	for _, number := range w.adjustPastedCounts(old, d, oldRing, ring) {
		w.finishStageIfDone(number)
	}
}

// adjustPastedCounts is like updatePastedCounts, but only updates the counters. It returns the
// numbers of the affected rotations.
func (w *writer) adjustPastedCounts(old, d *Domain, oldRing, ring keys.Ring) (changed []uint32) {
	before := oldRing.RevokedTXTKeys()
	after := ring.RevokedTXTKeys()
	if old.Tenant == d.Tenant && slices.Equal(before, after) {
		return nil
	}
	for _, r := range w.rotations.byNumber.Values() {
		if delta := r.countReplacedKeys(d, ring, after) - r.countReplacedKeys(old, oldRing, before); delta != 0 {
			w.editRotation(r.Number, func(r *BulkRotation) { r.RemainingTXTKeys = uint32(max(0, int(r.RemainingTXTKeys)+delta)) })
			changed = append(changed, r.Number)
		}
	}
	return changed
}

// countReplacedKeys returns how many of the listed keys of d were retired during r. It returns 0
// unless r is a real emergency that includes d.
func (r *BulkRotation) countReplacedKeys(d *Domain, ring keys.Ring, list []uint32) (count int) {
	if !r.Emergency || r.Drill || len(list) == 0 || !r.includes(d) {
		return 0
	}
	for _, id := range list {
		if k, ok := ring.KeyByID(id); ok && k.RetiredAt >= r.StartedAt && (r.EndedAt == 0 || k.RetiredAt <= r.EndedAt) {
			count++
		}
	}
	return count
}
