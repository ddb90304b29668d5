package state

import (
	"authd/cluster/state/apply"
	"authd/keys"
)

const (
	// rotateShare is how many domains one log entry rotates, and rotateWalk how many
	// it looks at: what takes well under 20 ms, during which nothing else applies.
	maxRotatedPerEntry = 128
	maxScannedPerEntry = 4000
)

// advanceRotation goes on with the next domains. It may be proposed more often
// than there is something to do, and several may be under way.
func (w keyRules) advanceRotation(c AdvanceRotation) Result {
	r, ok := w.rotations.Get(c.ID)
	if !ok || !r.IsDue(w.time) {
		return Result{ID: c.ID}
	}
	if !r.isSwitchDue(w.time) {
		w.markNextBatch(r)
		return Result{ID: c.ID, Changed: true}
	}
	if r.State == RotationPaused {
		next := *r
		next.resume()
		w.rotations.byNumber.Set(next.Number, &next)
		w.emitRotationEvent("rotation.resumed", &next)
		r = &next
	}
	list, cursor, scanDone := w.nextRotationBatch(r)
	for _, d := range list {
		if r.RollingBack {
			w.rollBackDomain(r, d)
		} else {
			w.rotateDomain(r, d)
		}
	}
	w.editRotation(r.Number, func(r *BulkRotation) {
		r.Cursor, r.ScanDone = cursor, scanDone
		if !r.RollingBack {
			r.advanceMarkCursor(cursor, scanDone)
		}
	})
	w.finishStageIfDone(r.Number)
	return Result{ID: c.ID, Changed: true}
}

// nextInRotation are the next domains, as many as this log entry may still rotate.
func (w keyRules) nextRotationBatch(r *BulkRotation) (list []*Domain, cursor string, scanDone bool) {
	capacity := min(int64(maxRotatedPerEntry-w.numRotated), int64(r.stageLimit())-int64(r.numProcessed()))
	scanned := 0
	cursor, scanDone = r.Cursor, true
	if capacity <= 0 {
		return nil, cursor, false
	}
	w.scanRotation(r, r.Cursor, func(d *Domain, included bool) bool {
		key := d.ID.key()
		if r.RollbackEnd != "" && key >= r.RollbackEnd {
			return false
		}
		if int64(len(list)) == capacity || scanned == maxScannedPerEntry {
			scanDone = false
			return false
		}
		scanned++
		cursor = key + "\x00"
		if included {
			list = append(list, d)
		}
		return true
	})
	w.numRotated += len(list)
	return list, cursor, scanDone
}

// rotateOne begins with one domain.
func (w keyRules) rotateDomain(r *BulkRotation, old *Domain) {
	ring := old.Ring()
	skipped := true
	if r.CompromisedToken != nil {
		skipped = !w.endCompromisedGrants(r, old)
	} else if next, changed := w.rotatedRing(r, old, w.markCompromised(r, old, ring)); changed {
		next = next.JoinBulkRotation(r.Number, ring)
		rejection := w.storeRotated(r, old, ring, next)
		skipped = rejection != nil || next.BulkRotation == 0 // nothing signs, and the next key does already all it can
	} else if r.hasYetToMark(old) {
		w.storeRingIfChanged(old, ring, w.markCompromised(r, old, ring))
	}
	w.editRotation(r.Number, func(r *BulkRotation) {
		r.Started++
		if skipped {
			r.Skipped++
		} else if r.OldestDomainCreatedAt == 0 || old.CreatedAt < r.OldestDomainCreatedAt {
			r.OldestDomainCreatedAt = old.CreatedAt
		}
	})
}

// turned is the ring of one domain after its rotation or with the wish for it,
// and false where it is skipped.
func (w keyRules) rotatedRing(r *BulkRotation, d *Domain, ring keys.Ring) (next keys.Ring, rotatedRing bool) {
	emergency, p := r.Emergency || r.Drill, w.policy(d)
	switch {
	case d.State == DomainDeleting && r.Emergency && !r.Drill:
		next = ring
		for _, a := range d.Algorithms { // nothing to switch to, so it is skipped for the counts
			next = next.RevokeCompromisedWhileDeleting(a, r.OldKeyAction, w.time, p)
		}
		return next, true
	case d.State == DomainDeleting || !emergency && w.isSuspended(d):
		return ring, false
	}
	if r.OldKeyAction == keys.ActionRetire && !r.StoreCompromised && hasPendingEmergency(ring) {
		return ring, false // it would make less of the emergency, and its way back withdraw it
	}
	next = ring
	for _, a := range d.Algorithms {
		active, ok := next.ActiveKey(a)
		if !ok && !emergency {
			continue
		}
		var after keys.Ring
		var err error
		if emergency {
			spec := r.RotationSpec
			if pending := next.PendingSwitch[a]; pending.IsEmergency() && spec.OldKeyAction == keys.ActionRetire {
				spec.OldKeyAction = pending.OldKeyAction // The key is already due to be revoked.
			}
			after, err = switchInEmergency(next, a, active.ID, &spec, w.time, p)
		} else {
			after, err = next.RequestRotation(a)
		}
		if err != nil {
			continue // its private key is elsewhere, or it has no place for a key
		}
		next, rotatedRing = after, true
	}
	return next, rotatedRing
}

// waitsSeriously says whether an emergency, no drill, waits for its standby.
func hasPendingEmergency(ring keys.Ring) bool {
	for _, pending := range ring.PendingSwitch {
		if pending.IsEmergency() {
			return true
		}
	}
	return false
}

// returnOne rolls one domain back. If its switch still waits, the switch is cancelled. If it has
// switched, the previous key signs again, if that is still possible.
func (w keyRules) rollBackDomain(r *BulkRotation, old *Domain) {
	ring := old.Ring()
	next, notRolledBack, changed := ring, false, false
	for _, a := range old.Algorithms {
		if next.BulkRotation == r.Number && next.PendingSwitch[a].KeyID != 0 {
			next, changed = next.CancelPendingSwitch(a), true
			continue
		}
		active, ok := next.ActiveKey(a)
		if !ok || active.ActivatedByRotation != int64(r.Number) {
			continue // it never switched, or another key came since, which is not ours to undo
		}
		after, err := next.Rollback(a, 0, w.time, w.policy(old))
		if err != nil {
			notRolledBack = true
			continue
		}
		next, changed = after, true
	}
	if next.BulkRotation == r.Number {
		next.BulkRotation = 0
	}
	if changed {
		next = renewAfterPoolChange(old, ring, next)
	}
	switch {
	case changed:
		notRolledBack = w.storeRotated(r, old, ring, next) != nil || notRolledBack
	case !notRolledBack:
		notRolledBack = true // it never switched
	}
	w.editRotation(r.Number, func(r *BulkRotation) {
		if notRolledBack {
			r.NotRolledBack++
		} else {
			r.RolledBack++
		}
	})
}

// keepRotated stores one domain. The events of its keys are by whoever began the rotation.
func (w keyRules) storeRotated(r *BulkRotation, old *Domain, ring, next keys.Ring) (rejection *apply.Rejection) {
	w.asRotation(r, func() { rejection = w.storeRingIfChanged(old, ring, next).Rejection })
	return rejection
}

// asRotation calls f, and attributes the events of f to r and to the actor who started r.
func (w keyRules) asRotation(r *BulkRotation, f func()) {
	saved := w.entry
	w.entry.Actor, w.entry.Source, w.entry.Reason = r.Actor, "", r.Reason
	w.eventCtx = eventContext{emergency: r.Emergency, rotation: r.ID.String()}
	f()
	w.entry, w.eventCtx = saved, eventContext{}
}
