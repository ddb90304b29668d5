package state

import (
	"authd/cluster/state/apply"
	"authd/keys"
)

const (
	// rotateShare is how many domains one log entry rotates, and rotateWalk how many
	// it looks at: what takes well under 20 ms, during which nothing else applies.
	rotateShare = 128
	rotateWalk  = 4000
)

// advanceRotation goes on with the next domains. It may be proposed more often
// than there is something to do, and several may be under way.
func (w keyRules) advanceRotation(c AdvanceRotation) Result {
	r, ok := w.rotations.Get(c.ID)
	if !ok || !r.IsDue(w.time) {
		return Result{ID: c.ID}
	}
	if !r.switchDue(w.time) {
		w.markNext(r)
		return Result{ID: c.ID, Changed: true}
	}
	if r.State == RotationPaused {
		next := *r
		next.goOn()
		w.rotations.byNumber.Set(next.Number, &next)
		w.tellRotation("rotation.resumed", &next)
		r = &next
	}
	list, cursor, walked := w.nextInRotation(r)
	for _, d := range list {
		if r.RollingBack {
			w.returnOne(r, d)
		} else {
			w.rotateOne(r, d)
		}
	}
	w.editRotation(r.Number, func(r *BulkRotation) {
		r.Cursor, r.ScanDone = cursor, walked
		if !r.RollingBack {
			r.advanceMarks(cursor, walked)
		}
	})
	w.settleRotation(r.Number)
	return Result{ID: c.ID, Changed: true}
}

// nextInRotation are the next domains, as many as this log entry may still rotate.
func (w keyRules) nextInRotation(r *BulkRotation) (list []*Domain, cursor string, walked bool) {
	room := min(int64(rotateShare-w.rotated), int64(r.limit())-int64(r.passed()))
	seen := 0
	cursor, walked = r.Cursor, true
	if room <= 0 {
		return nil, cursor, false
	}
	w.inRotation(r, r.Cursor, func(d *Domain, in bool) bool {
		key := d.ID.key()
		if r.RollbackEnd != "" && key >= r.RollbackEnd {
			return false
		}
		if int64(len(list)) == room || seen == rotateWalk {
			walked = false
			return false
		}
		seen++
		cursor = key + "\x00"
		if in {
			list = append(list, d)
		}
		return true
	})
	w.rotated += len(list)
	return list, cursor, walked
}

// rotateOne begins with one domain.
func (w keyRules) rotateOne(r *BulkRotation, old *Domain) {
	ring := old.Ring()
	skipped := true
	if r.CompromisedToken != nil {
		skipped = !w.endStolenGrants(r, old)
	} else if next, turned := w.turned(r, old, w.mark(r, old, ring)); turned {
		next = next.JoinBulkRotation(r.Number, ring)
		refusal := w.keepRotated(r, old, ring, next)
		skipped = refusal != nil || next.BulkRotation == 0 // nothing signs, and the next key does already all it can
	} else if r.mustMark(old) {
		w.turn(old, ring, w.mark(r, old, ring))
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
func (w keyRules) turned(r *BulkRotation, d *Domain, ring keys.Ring) (next keys.Ring, turned bool) {
	emergency, p := r.Emergency || r.Drill, w.policy(d)
	switch {
	case d.State == DomainDeleting && r.Emergency && !r.Drill:
		next = ring
		for _, a := range d.Algorithms { // nothing to switch to, so it is skipped for the counts
			next = next.RevokeCompromisedWhileDeleting(a, r.OldKeyAction, w.time, p)
		}
		return next, true
	case d.State == DomainDeleting || !emergency && w.suspended(d):
		return ring, false
	}
	if r.OldKeyAction == keys.ActionRetire && !r.StoreCompromised && waitsSeriously(ring) {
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
			how := r.RotationSpec
			if pending := next.PendingSwitch[a]; pending.IsEmergency() && how.OldKeyAction == keys.ActionRetire {
				how.OldKeyAction = pending.OldKeyAction // The key is already due to be revoked.
			}
			after, err = inEmergency(next, a, active.ID, &how, w.time, p)
		} else {
			after, err = next.RequestRotation(a)
		}
		if err != nil {
			continue // its private key is elsewhere, or it has no place for a key
		}
		next, turned = after, true
	}
	return next, turned
}

// waitsSeriously says whether an emergency, no drill, waits for its standby.
func waitsSeriously(ring keys.Ring) bool {
	for _, wish := range ring.PendingSwitch {
		if wish.IsEmergency() {
			return true
		}
	}
	return false
}

// returnOne rolls one domain back. If its switch still waits, the switch is cancelled. If it has
// switched, the previous key signs again, if that is still possible.
func (w keyRules) returnOne(r *BulkRotation, old *Domain) {
	ring := old.Ring()
	next, kept, turned := ring, false, false
	for _, a := range old.Algorithms {
		if next.BulkRotation == r.Number && next.PendingSwitch[a].KeyID != 0 {
			next, turned = next.CancelPendingSwitch(a), true
			continue
		}
		active, ok := next.ActiveKey(a)
		if !ok || active.ActivatedByRotation != int64(r.Number) {
			continue // it never switched, or another key came since, which is not ours to undo
		}
		after, err := next.Rollback(a, 0, w.time, w.policy(old))
		if err != nil {
			kept = true
			continue
		}
		next, turned = after, true
	}
	if next.BulkRotation == r.Number {
		next.BulkRotation = 0
	}
	if turned {
		next = renewAfterPoolChange(old, ring, next)
	}
	switch {
	case turned:
		kept = w.keepRotated(r, old, ring, next) != nil || kept
	case !kept:
		kept = true // it never switched
	}
	w.editRotation(r.Number, func(r *BulkRotation) {
		if kept {
			r.NotRolledBack++
		} else {
			r.RolledBack++
		}
	})
}

// keepRotated stores one domain. The events of its keys are by whoever began the rotation.
func (w keyRules) keepRotated(r *BulkRotation, old *Domain, ring, next keys.Ring) (refusal *apply.Rejection) {
	w.asRotation(r, func() { refusal = w.turn(old, ring, next).Rejection })
	return refusal
}

// asRotation calls f, and attributes the events of f to r and to the actor who started r.
func (w keyRules) asRotation(r *BulkRotation, f func()) {
	by := w.entry
	w.entry.Actor, w.entry.Source, w.entry.Reason = r.Actor, "", r.Reason
	w.cause = cause{emergency: r.Emergency, rotation: r.ID.String()}
	f()
	w.entry, w.cause = by, cause{}
}
