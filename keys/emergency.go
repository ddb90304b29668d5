package keys

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
)

// An OldKeyAction selects what happens to the key that an emergency rotation replaces. The values
// are stored in the log and in rings, so they must never change.
type OldKeyAction uint8

const (
	// ActionRetire keeps the old key published for the usual retire interval.
	ActionRetire OldKeyAction = 1
	// ActionRevoke revokes the old key in the same change that activates the new one.
	ActionRevoke OldKeyAction = 2
	// ActionRevokeAfterSignersSwitch retires the old key, and revokes it once every signer has
	// fetched the new one, or after [Policy.EmergencyTimeout] at the latest.
	ActionRevokeAfterSignersSwitch OldKeyAction = 3
)

func (a OldKeyAction) isValid() bool { return a >= ActionRetire && a <= ActionRevokeAfterSignersSwitch }

// String returns the action's name in the API.
func (a OldKeyAction) String() string {
	switch a {
	case ActionRetire:
		return "retire"
	case ActionRevoke:
		return "revoke"
	case ActionRevokeAfterSignersSwitch:
		return "revoke_when_switched"
	}
	return fmt.Sprintf("action %d", uint8(a))
}

// A PendingSwitch is a requested key switch that is waiting for its standby. Unless Planned is set,
// the standby is activated at its ready time, without the publish safety margin.
type PendingSwitch struct {
	OldKeyID     uint32 // the active key to replace
	OldKeyAction OldKeyAction
	// AllKeysLeaked is set if all private keys leaked. The standby was then revoked when the switch
	// was requested, and repeating the request revokes no further key.
	AllKeysLeaked bool
	// Planned is set for a routine rotation, in which the standby also waits for
	// [Policy.ActivationMargin].
	Planned bool
	// Drill is set for a practice emergency, which never revokes an older key to free a slot.
	Drill bool
	// CacheWaitDeadline is the latest time, in Unix seconds, until which the new key may wait for
	// the customer's previous record at its slot to expire from caches. If that takes longer, the
	// new key takes over the compromised key's slot. Zero means no deadline.
	CacheWaitDeadline int64
}

// IsEmergency reports whether the switch replaces a key that is believed to be compromised. A
// planned rotation or a drill must not overwrite such a switch.
func (s PendingSwitch) IsEmergency() bool { return s.OldKeyID != 0 && !s.Planned && !s.Drill }

// RotateEmergency replaces the active key as soon as verifiers can see its successor. A standby
// that is ready signs at once; otherwise [StepActivate] becomes due at its ready time. Apart from
// invalid arguments, it fails only if the domain is scheduled for deletion or the key has never
// signed.
//
// The argument from is the ID of the key that the caller saw as active, or 0 for the current one.
// If that key no longer signs, action applies to it and no key is activated. The old key is never
// revoked before another one signs.
//
// With fixed slots, the next standby needs a free slot. If there is none, the key that was retired
// first is revoked.
func (r Ring) RotateEmergency(a Algorithm, from uint32, action OldKeyAction, at int64, p Policy) (Ring, error) {
	return r.startEmergency(a, from, PendingSwitch{OldKeyAction: action}, at, p)
}

// RotateAfterStoreCompromise is like [Ring.RotateEmergency], but assumes that all private keys have
// leaked. It revokes the standby at once, so that a new key replaces the active one. It applies
// action to all retired keys and prevents a rollback to them.
//
// A second call for the same active key applies its action to the retired keys too. It keeps the
// current standby, which was generated after the leak, unless that has since been marked as
// compromised.
func (r Ring) RotateAfterStoreCompromise(a Algorithm, from uint32, action OldKeyAction, at int64, p Policy) (Ring, error) {
	return r.startEmergency(a, from, PendingSwitch{OldKeyAction: action, AllKeysLeaked: true}, at, p)
}

// RevokeLeakedDuringDeletion handles a leak of all private keys in a domain that is scheduled for
// deletion. It applies action to all retired keys. If the domain is restored, revoked keys stay
// revoked, and a key that signs again is replaced as soon as possible. For any other domain it
// returns r unchanged.
func (r Ring) RevokeLeakedDuringDeletion(a Algorithm, action OldKeyAction, at int64, p Policy) Ring {
	if r.DeletingSince == 0 {
		return r
	}
	if i := r.indexActiveAtDeletion(a); i >= 0 && action == ActionRetire {
		// Restoring the domain would make this key sign again, so it must be replaced then.
		r = r.withPendingSwitch(a, PendingSwitch{OldKeyID: r.Keys[i].ID, OldKeyAction: action})
	}
	return r.revokeLeakedKeys(a, action, at, p)
}

// RotateDrill is like [Ring.RotateEmergency], but for practice. It revokes no key, not even to free
// a slot, because the keys have signed real mail. It returns r unchanged if a real emergency
// rotation is pending.
func (r Ring) RotateDrill(a Algorithm, from uint32, at int64, p Policy) (Ring, error) {
	if r.PendingSwitch[a].IsEmergency() {
		return r, nil
	}
	return r.startEmergency(a, from, PendingSwitch{OldKeyAction: ActionRetire, Drill: true}, at, p)
}

func (r Ring) startEmergency(a Algorithm, from uint32, pending PendingSwitch, at int64, p Policy) (Ring, error) {
	next, err := r.applyEmergency(a, from, pending, at, p)
	if err != nil {
		return Ring{}, fmt.Errorf("emergency rotation of %s: %w", a, err)
	}
	return next, nil
}

func (r Ring) applyEmergency(a Algorithm, from uint32, pending PendingSwitch, at int64, p Policy) (Ring, error) {
	switch {
	case at <= 0:
		return Ring{}, fmt.Errorf("time %d is not after 1970", at)
	case !pending.OldKeyAction.isValid():
		return Ring{}, fmt.Errorf("%s is unknown", pending.OldKeyAction)
	case r.DeletingSince != 0:
		return Ring{}, errors.New("the domain is scheduled for deletion and has no active key")
	}
	active, hasActive := r.ActiveKey(a)
	if !pending.Drill {
		r = r.MarkKeyCompromised(cmp.Or(from, active.ID))
	}
	if from != 0 && (!hasActive || from != active.ID) {
		return r.applyEmergencyToInactiveKey(a, from, pending, at, p)
	}
	compromisedStandby := func(k Key) bool { return k.Algorithm == a && k.Stage == Standby && k.Compromised }
	if pending.AllKeysLeaked && (!r.PendingSwitch[a].AllKeysLeaked || slices.ContainsFunc(r.Keys, compromisedStandby)) {
		r = r.revokeLeakedKeys(a, pending.OldKeyAction, at, p)
	} else if pending.AllKeysLeaked {
		r = r.applyActionToRetiredKeys(a, pending.OldKeyAction, at, p)
	}
	pending.OldKeyID = active.ID
	pending.AllKeysLeaked = pending.AllKeysLeaked || r.PendingSwitch[a].AllKeysLeaked
	if hasActive {
		pending.CacheWaitDeadline = r.cacheWaitDeadline(a, pending, at)
		r = r.withPendingSwitch(a, pending)
	}
	standby, ok := r.StandbyKey(a)
	switch {
	case r.keyToReplaceInSameSlot(a) >= 0:
		return r, nil // StepPublish is due now and replaces the key in its slot
	case !ok && pending.Drill:
		return r, nil
	case !ok:
		return r.revokeToFreeSlot(a, r.autoRollbackTarget(a), at), nil
	case r.checkActivatable(&standby, at) != nil:
		return r, nil // StepActivate is due at the standby's ready time
	}
	return r.activateKey(r.keyIndex(standby.ID), at, p)
}

// cacheWaitDeadline returns the [PendingSwitch.CacheWaitDeadline] for an emergency rotation.
// Repeating the request does not extend the deadline.
func (r Ring) cacheWaitDeadline(a Algorithm, pending PendingSwitch, at int64) int64 {
	switch existing := r.PendingSwitch[a]; {
	case r.Mode != FixedSlots || !pending.IsEmergency() || pending.OldKeyAction == ActionRetire:
		return 0
	case existing.CacheWaitDeadline != 0:
		return existing.CacheWaitDeadline
	}
	return at + TTLLong + TTLOverrunMargin // a reused slot has to wait this long anyway
}

// revokeLeakedKeys marks all private keys of algorithm a as compromised, revokes the standbys, and
// applies action to the retired keys. If no key has signed yet, no mail names the slots, so the
// standbys are dropped and new keys can take their slots at once.
func (r Ring) revokeLeakedKeys(a Algorithm, action OldKeyAction, at int64, p Policy) Ring {
	r = r.markCompromisedFunc(func(k *Key) bool { return k.Algorithm == a })
	if r.Mode == FixedSlots && !r.hasEverSigned(a) {
		r = r.clone()
		r.Keys = slices.DeleteFunc(r.Keys, func(k Key) bool {
			unused := k.Algorithm == a && k.Stage == Standby && !r.hasCustomerTXTCopy(&k)
			if unused && r.isResolvable(&k) {
				r.RemovedLeakCachedUntil = r.cachedUntilAfterRemoval(&k, at)
			}
			return unused
		})
	}
	for i := range r.Keys {
		if k := &r.Keys[i]; k.Algorithm == a && k.Stage == Standby {
			r = r.withKeyRevoked(i, at)
		}
	}
	return r.applyActionToRetiredKeys(a, action, at, p).clearRollbackTarget(a)
}

// applyActionToRetiredKeys applies action to every retired private key of algorithm a.
func (r Ring) applyActionToRetiredKeys(a Algorithm, action OldKeyAction, at int64, p Policy) Ring {
	for i := range r.Keys {
		switch k := &r.Keys[i]; {
		case k.Algorithm != a || k.Stage != Retired:
		case action == ActionRevoke:
			r = r.withKeyRevoked(i, at)
		case action == ActionRevokeAfterSignersSwitch && k.RevokeDeadline == 0:
			r = r.revokeAfterSignersSwitch(i, at, p)
		}
	}
	return r
}

// clearRollbackTarget returns the ring with rollback disabled for algorithm a.
func (r Ring) clearRollbackTarget(a Algorithm) Ring {
	if _, ok := r.RollbackTarget[a]; !ok {
		return r
	}
	next := r.clone()
	delete(next.RollbackTarget, a)
	return next
}

// withPendingSwitch returns the ring with a key switch requested for algorithm a.
func (r Ring) withPendingSwitch(a Algorithm, pending PendingSwitch) Ring {
	next := r.clone()
	if len(next.PendingSwitch) == 0 {
		next.PendingSwitch = make(map[Algorithm]PendingSwitch, 1)
		next.BulkRotation = 0 // the ring has already switched keys for that bulk rotation
	}
	next.PendingSwitch[a] = pending
	return next
}

// RequestRotation requests a routine rotation before the active key's period has ended. It only
// records a [PendingSwitch], which makes [StepActivate] due as soon as the standby may sign. The
// caller of [Ring.ApplyStep] can thus check first that verifiers still resolve the standby. The old
// key is retired as usual. If a switch is already pending, the ring is unchanged.
//
// RequestRotation fails if the domain is scheduled for deletion, or if there is no active key.
func (r Ring) RequestRotation(a Algorithm) (Ring, error) {
	active, hasActive := r.ActiveKey(a)
	switch {
	case r.DeletingSince != 0:
		return Ring{}, errors.New("rotating: the domain is scheduled for deletion and has no active key")
	case !hasActive:
		return Ring{}, fmt.Errorf("rotating: no active %s key", a)
	case r.PendingSwitch[a].OldKeyID != 0:
		return r, nil
	}
	return r.withPendingSwitch(a, PendingSwitch{OldKeyID: active.ID, OldKeyAction: ActionRetire, Planned: true}), nil
}

// JoinBulkRotation returns the ring marked as part of the bulk rotation with the given number. The
// argument before is the ring prior to the rotation. Keys that have become active since then are
// attributed to the rotation.
func (r Ring) JoinBulkRotation(number uint32, before Ring) Ring {
	r.BulkRotation, r.Keys = number, slices.Clone(r.Keys)
	for i := range r.Keys {
		k := &r.Keys[i]
		if prev, _ := before.KeyByID(k.ID); k.Stage == Active && prev.Stage != Active {
			k.ActivatedByBulkRotation = int64(number)
		}
	}
	return r.finishBulkRotationIfDone()
}

// CancelPendingSwitch returns the ring without the pending switch for algorithm a. The active key
// keeps signing until its period ends.
func (r Ring) CancelPendingSwitch(a Algorithm) Ring {
	if _, ok := r.PendingSwitch[a]; !ok {
		return r
	}
	next := r.clone()
	delete(next.PendingSwitch, a)
	return next
}

// applyEmergencyToInactiveKey handles an emergency for a key that no longer signs. It applies the
// old key action to that key and activates no other.
func (r Ring) applyEmergencyToInactiveKey(a Algorithm, from uint32, pending PendingSwitch, at int64, p Policy) (Ring, error) {
	i := r.keyIndex(from)
	if i < 0 || r.Keys[i].Algorithm != a {
		return Ring{}, fmt.Errorf("key %d: no such key", from)
	}
	k := &r.Keys[i]
	if k.Stage == Standby {
		return Ring{}, fmt.Errorf("%q is a standby key and has never signed mail: revoke it instead", k.Selector)
	}
	switch {
	case k.Stage != Retired || !r.hasKeyInStage(a, Active) && slices.Contains(p.Algorithms, a):
	case pending.OldKeyAction == ActionRevoke:
		return r.withKeyRevoked(i, at), nil
	case pending.OldKeyAction == ActionRevokeAfterSignersSwitch && k.RevokeDeadline == 0:
		return r.revokeAfterSignersSwitch(i, at, p), nil
	case !pending.Drill:
		return r.forbidAutomaticReuse(i), nil
	}
	return r, nil
}

// forbidAutomaticReuse records that the retired key at index i must not be used again
// automatically. An operator can still roll back to it.
func (r Ring) forbidAutomaticReuse(i int) Ring {
	next := r.clone()
	k := &next.Keys[i]
	if r.Mode == FixedSlots && r.CustomerDNS.Checked && !r.retiredByEmergency(k) {
		next.LastDeliveryBySlot[k.Selector] = r.lastDeliveryOf(k)
	}
	return next
}

// revokeAfterSignersSwitch schedules the retired key at index i for revocation when all signers use
// a newer key, or after [Policy.EmergencyTimeout] at the latest.
func (r Ring) revokeAfterSignersSwitch(i int, at int64, p Policy) Ring {
	next := r.clone()
	next.Keys[i].Compromised = true
	next.Keys[i].RevokeDeadline = at + seconds(p.EmergencyTimeout)
	// A key that is about to be revoked cannot be a rollback target.
	delete(next.RollbackTarget, next.Keys[i].Algorithm)
	return next
}

// EarliestSwitchAt returns the earliest time at which the next key of algorithm a can sign,
// assuming that it is published and confirmed without delay. It returns 0 if no switch is currently
// possible, for example because the customer must add a record first.
func (r Ring) EarliestSwitchAt(a Algorithm, at int64, p Policy) int64 {
	if r.keyToReplaceInSameSlot(a) >= 0 {
		return at
	}
	if standby, ok := r.StandbyKey(a); ok {
		if ready := r.ActivatableAt(standby); ready != 0 || !r.IsResolvable(standby) {
			return ready
		}
		at = max(at, standby.CreatedAt)
		return max(at+standby.PublishInterval, r.signerCacheClearAt(standby.Selector, at, p), r.observedRecord(a, standby.Slot).OldAnswerExpiresAt)
	}
	due, ok := r.publishDueAt(a, p)
	if !ok {
		return r.earliestSwitchInRevokedSlot(a, at, p)
	}
	due = max(due, at)
	placement, err := r.NextIDAndSelector(a, due)
	slot := parseSlotLabel(a, placement.Selector)
	switch {
	case err != nil:
		return 0
	case r.Mode == FixedSlots && r.rankSlot(a, slot) != slotRankHasCNAME, r.Mode == UniqueSelectors && r.NeedsCustomerRecord(a):
		return 0
	case !r.isNeverQueriedFirstKey(a, placement.Selector):
		due = max(due+r.publishInterval(placement.Selector), r.signerCacheClearAt(placement.Selector, due, p))
	}
	return max(due, r.observedRecord(a, slot).OldAnswerExpiresAt)
}

// signerCacheClearAt returns the time after which no signer can still have the slot's previous key,
// assuming that the slot's next key is confirmed at the given time. It returns 0 if there is no
// such key to wait for.
func (r Ring) signerCacheClearAt(slot string, at int64, p Policy) int64 {
	last, ok := r.LastDeliveryBySlot[slot]
	if !ok {
		return 0
	}
	if last.Confirmed {
		at = last.At
	}
	return at + p.remainingSignerCacheTTL(at)
}

// earliestSwitchInRevokedSlot implements [Ring.EarliestSwitchAt] when no slot is free, so that the
// next key must wait for the removal of a revoked one.
func (r Ring) earliestSwitchInRevokedSlot(a Algorithm, at int64, p Policy) (earliest int64) {
	for i := range r.Keys {
		k := &r.Keys[i]
		if r.Mode != FixedSlots || k.Algorithm != a || k.Stage != Revoked || r.rankSlot(a, k.Slot) != slotRankHasCNAME {
			continue
		}
		free := max(at, r.SlotFreeAt[k.Selector])
		if ready := max(free+TTLLong+TTLOverrunMargin, r.signerCacheClearAt(k.Selector, free, p), r.observedRecord(a, k.Slot).OldAnswerExpiresAt); earliest == 0 || ready < earliest {
			earliest = ready
		}
	}
	return earliest
}

// ExposedUntil returns the time at which a key's record expires from the last cache, after which an
// attacker can no longer use the private key. That is the actual or scheduled revocation time plus
// the record's TTL. It returns 0 if the time is not known yet, for example while the customer's DNS
// has a copy of the key in a TXT record.
func (r Ring) ExposedUntil(id uint32, p Policy) int64 {
	k, ok := r.KeyByID(id)
	if !ok || r.hasCustomerTXTCopy(&k) {
		return 0
	}
	switch k.Stage {
	case Revoked:
		return k.RevokedAt + TTLLong
	case Retired:
		if k.RevokeDeadline != 0 {
			return k.RevokeDeadline + TTLLong
		}
		return r.revocationDueAt(&k, p) + TTLLong
	case Active:
		standby, ok := r.StandbyKey(k.Algorithm)
		if pending := r.PendingSwitch[k.Algorithm]; !ok || pending.OldKeyID != id || r.ActivatableAt(standby) == 0 {
			return 0
		}
		return r.switchKey(r.keyIndex(standby.ID), r.ActivatableAt(standby), p).ExposedUntil(id, p)
	}
	return 0
}
