package state

import (
	"slices"

	"authd/keys"
)

// inPart is how far a ring is in a rotation.
type inPart uint8

const (
	notInPart inPart = iota
	partWaits
	partRefills
)

func partOf(ring keys.Ring) inPart {
	switch {
	case ring.BulkRotation == 0:
		return notInPart
	case len(ring.PendingSwitch) > 0:
		return partWaits
	}
	return partRefills
}

// tally keeps the counts of the rotations that a ring is and was part of.
func (w *writer) tally(was, is keys.Ring) {
	if was.BulkRotation == 0 && is.BulkRotation == 0 {
		return
	}
	w.countNeedsRecord(was, is)
	before, after := partOf(was), partOf(is)
	if was.BulkRotation == is.BulkRotation && before == after {
		return
	}
	stays := was.BulkRotation == is.BulkRotation
	w.editRotation(was.BulkRotation, func(r *BulkRotation) {
		switch before {
		case partWaits:
			r.Waiting--
			switch {
			case stays && after == partRefills: // counted below
			case is.BulkRotation == 0 && switched(was, is):
				r.Switched++
			default:
				r.Dropped++
			}
		case partRefills:
			r.Refilling--
			if is.BulkRotation == 0 && refilled(is) {
				r.Refilled++
			}
		}
	})
	w.editRotation(is.BulkRotation, func(r *BulkRotation) {
		switch after {
		case partWaits:
			r.Waiting++
		case partRefills:
			r.Refilling++
			if before != partRefills || !stays {
				r.Switched++
			}
		}
	})
	w.settleRotation(was.BulkRotation)
}

// refilled says whether every key that signs has one to follow it.
func refilled(is keys.Ring) bool {
	signing := 0
	for i := range is.Keys {
		if k := &is.Keys[i]; k.Stage == keys.Active {
			if _, ok := is.StandbyKey(k.Algorithm); !ok {
				return false
			}
			signing++
		}
	}
	return signing > 0
}

// switched says whether another key signs for a wish that was.
func switched(was, is keys.Ring) bool {
	for a, wish := range was.PendingSwitch {
		if k, ok := is.ActiveKey(a); ok && k.ID != wish.KeyID {
			return true
		}
	}
	return false
}

// exposure keeps the time at which caches will have forgotten all keys that a rotation replaced.
func (w *writer) exposure(d *Domain, was, is keys.Ring) {
	if number := max(is.BulkRotation, was.BulkRotation); number != 0 {
		w.exposedBy(number, d, was, is)
	}
	for i := range is.Keys {
		k := &is.Keys[i]
		if before, _ := was.KeyByID(k.ID); k.InUseUntil != before.InUseUntil && k.Stage == keys.Retired {
			w.putOff(d, k, is.ExposedUntil(k.ID, w.policy(d)))
		}
	}
}

// exposedBy counts what a change of a ring in a rotation replaced.
func (w *writer) exposedBy(number uint32, d *Domain, was, is keys.Ring) {
	var until int64
	var forSlot uint32
	begins := is.BulkRotation != was.BulkRotation && is.BulkRotation != 0
	for _, a := range d.Algorithms {
		old, signed := was.ActiveKey(a)
		now, signs := is.ActiveKey(a)
		switches := signed && signs && old.ID != now.ID
		if switches {
			until = max(until, is.ExposedUntil(old.ID, w.policy(d)))
		}
		if !switches && !begins {
			continue
		}
		revokes := begins && is.PendingSwitch[a].StoreCompromised && !was.PendingSwitch[a].StoreCompromised
		for _, k := range was.Keys {
			after, _ := is.KeyByID(k.ID)
			if k.Algorithm != a || k.Stage != keys.Retired {
				continue
			}
			if revokes && !k.PublicOnly { // it leaked with the store
				until = max(until, is.ExposedUntil(k.ID, w.policy(d)))
			}
			if after.Stage == keys.Revoked && !(revokes && is.PendingSwitch[a].OldKeyAction == keys.ActionRevoke) {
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
func (w *writer) putOff(d *Domain, k *keys.Key, until int64) {
	var of []uint32
	w.rotations.byNumber.Scan(func(number uint32, r *BulkRotation) bool {
		if r.ExposedUntil < until && r.has(d) && k.RetiredAt >= r.StartedAt && (r.EndedAt == 0 || k.RetiredAt <= r.EndedAt) {
			of = append(of, number)
		}
		return true
	})
	for _, number := range of {
		w.editRotation(number, func(r *BulkRotation) { r.ExposedUntil = until })
	}
}

// countNeedsRecord keeps how many domains of a rotation wait for their customers.
func (w *writer) countNeedsRecord(was, is keys.Ring) {
	before, after := waitsForCustomer(was), waitsForCustomer(is)
	if before == after && was.BulkRotation == is.BulkRotation {
		return
	}
	if before {
		w.editRotation(was.BulkRotation, func(r *BulkRotation) { r.NeedsRecord-- })
	}
	if after {
		w.editRotation(is.BulkRotation, func(r *BulkRotation) { r.NeedsRecord++ })
		w.settleRotation(is.BulkRotation) // it may have been the last domain that held it up
	}
}

// waitsForCustomer says whether a ring waits in a rotation, and only its customer can end that.
func waitsForCustomer(ring keys.Ring) bool {
	if partOf(ring) != partWaits {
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
func (w *writer) countPasted(old, d *Domain, was, is keys.Ring) {
	for _, number := range w.recountPasted(old, d, was, is) {
		w.settleRotation(number)
	}
}

// recountPasted is countPasted without what follows for the rotations, whose numbers it returns.
func (w *writer) recountPasted(old, d *Domain, was, is keys.Ring) (changed []uint32) {
	before, after := was.RevokedTXTKeys(), is.RevokedTXTKeys()
	if old.Tenant == d.Tenant && slices.Equal(before, after) {
		return nil
	}
	for _, r := range w.rotations.byNumber.Values() {
		if by := r.replacedOf(d, is, after) - r.replacedOf(old, was, before); by != 0 {
			w.editRotation(r.Number, func(r *BulkRotation) { r.RemainingTXTKeys = uint32(max(0, int(r.RemainingTXTKeys)+by)) })
			changed = append(changed, r.Number)
		}
	}
	return changed
}

// replacedOf counts those of a domain's keys that an emergency of many domains replaced.
func (r *BulkRotation) replacedOf(d *Domain, ring keys.Ring, list []uint32) (count int) {
	if !r.Emergency || r.Drill || len(list) == 0 || !r.has(d) {
		return 0
	}
	for _, id := range list {
		if k, ok := ring.KeyByID(id); ok && k.RetiredAt >= r.StartedAt && (r.EndedAt == 0 || k.RetiredAt <= r.EndedAt) {
			count++
		}
	}
	return count
}
