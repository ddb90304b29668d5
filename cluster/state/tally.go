package state

import (
	"slices"

	"authd/keys"
)

// inPart is how far a ring is in a rotation.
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

// tally keeps the counts of the rotations that a ring is and was part of.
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

// refilled says whether every key that signs has one to follow it.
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

// switched says whether another key signs for a wish that was.
func completedSwitch(oldRing, ring keys.Ring) bool {
	for a, pending := range oldRing.PendingSwitch {
		if k, ok := ring.ActiveKey(a); ok && k.ID != pending.KeyID {
			return true
		}
	}
	return false
}

// exposure keeps the time at which caches will have forgotten all keys that a rotation replaced.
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

// exposedBy counts what a change of a ring in a rotation replaced.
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
			if revokes && !k.PublicOnly { // it leaked with the store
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

// putOff notes that a retired key is answered for longer than was planned. The
// ring no longer knows which rotation replaced it; there are few that may have.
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

// countNeedsRecord keeps how many domains of a rotation wait for their customers.
func (w *writer) updateNeedsRecordCount(oldRing, ring keys.Ring) {
	before, after := waitsForCustomer(oldRing), waitsForCustomer(ring)
	if before == after && oldRing.BulkRotation == ring.BulkRotation {
		return
	}
	if before {
		w.editRotation(oldRing.BulkRotation, func(r *BulkRotation) { r.NeedsRecord-- })
	}
	if after {
		w.editRotation(ring.BulkRotation, func(r *BulkRotation) { r.NeedsRecord++ })
		w.finishStageIfDone(ring.BulkRotation) // it may have been the last domain that held it up
	}
}

// waitsForCustomer says whether a ring waits in a rotation, and only its customer can end that.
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

// countPasted keeps how many stolen keys of emergencies are still in customers' DNS. Rings do not know
// which rotation replaced a key long ago; there are few that may have.
func (w *writer) updatePastedCounts(old, d *Domain, oldRing, ring keys.Ring) {
	for _, number := range w.adjustPastedCounts(old, d, oldRing, ring) {
		w.finishStageIfDone(number)
	}
}

// recountPasted is countPasted without what follows for the rotations, whose numbers it returns.
func (w *writer) adjustPastedCounts(old, d *Domain, oldRing, ring keys.Ring) (changed []uint32) {
	before, after := oldRing.RevokedTXTKeys(), ring.RevokedTXTKeys()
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

// replacedOf counts those of a domain's keys that an emergency of many domains replaced.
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
