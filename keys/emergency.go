package keys

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
)

// OldKeyAction is what becomes of the key that an emergency replaces. Values are kept in
// the log and in rings: never renumber.
type OldKeyAction uint8

const (
	ActionRetire OldKeyAction = 1 // it is published until its retirement ends, as after any rotation
	ActionRevoke OldKeyAction = 2 // it is answered with an empty p= in the change that activates the next
	// ActionSwitch: it is retired, and is revoked once every signer has fetched the next
	// key, at most Policy.EmergencyWait later.
	ActionRevokeWhenSwitched OldKeyAction = 3
)

func (a OldKeyAction) isValid() bool { return a >= ActionRetire && a <= ActionRevokeWhenSwitched }

// String is the action's name in the API.
func (a OldKeyAction) String() string {
	switch a {
	case ActionRetire:
		return "retire"
	case ActionRevoke:
		return "revoke"
	case ActionRevokeWhenSwitched:
		return "revoke_when_switched"
	}
	return fmt.Sprintf("action %d", uint8(a))
}

// PendingSwitch is an emergency that waits for its standby: the next key signs from its
// ready time on, without publish safety.
type PendingSwitch struct {
	KeyID        uint32 // ID of the active key that is to be replaced
	OldKeyAction OldKeyAction
	// StoreLeaked: the sealed store leaked, so the standby of that time was revoked with the
	// wish. The same wish again revokes nothing more.
	StoreCompromised bool
	// Planned: a rotation, no emergency, so the next key is in DNS for the time of publish safety before it signs.
	Planned bool
	// Drill: an emergency for practice, so no older key is revoked to make room.
	Drill bool
	// ClearBy is until when the next key may have to wait for what the customer's DNS had at its slot:
	// seconds since 1970. If caches keep that for longer, the next key takes the stolen one's slot. 0:
	// there is no hurry.
	CacheDeadline int64
}

// Serious says whether a key is believed to have leaked: then a lesser request must
// not replace the wish.
func (s PendingSwitch) IsEmergency() bool { return s.KeyID != 0 && !s.Planned && !s.Drill }

// Emergency replaces an active key as soon as receivers can see the next one. If the standby is
// ready, it signs at once; otherwise StepActivate activates it at its ready time. Only two cases
// are refused: a domain that leaves, and a key that never signed.
//
// from is the ID of the key that the caller saw active, or 0 for the one that is active now. If
// that key no longer signs, nothing is activated, and old only applies to that key. The old key is
// never revoked before another one signs.
//
// In slots mode, the next standby needs a free slot. If there is none, the key that has retired
// longest is revoked.
func (r Ring) RotateEmergency(a Algorithm, from uint32, action OldKeyAction, at int64, p Policy) (Ring, error) {
	return r.startEmergency(a, from, PendingSwitch{OldKeyAction: action}, at, p)
}

// RevokeCompromised is an Emergency after a theft of all private keys. The standby was stolen, too,
// so it is revoked at once, and the active key is replaced by a new one. old applies at once to keys
// that retire. No rollback can bring them back. A second call for the same active key revokes
// nothing, because the present standby was made after the theft, unless that standby has been
// marked as compromised since.
func (r Ring) RotateAfterStoreCompromise(a Algorithm, from uint32, action OldKeyAction, at int64, p Policy) (Ring, error) {
	return r.startEmergency(a, from, PendingSwitch{OldKeyAction: action, StoreCompromised: true}, at, p)
}

// RevokeCompromisedLeaving is an emergency rotation in a removed domain. It applies old to all
// retired keys. If the domain is restored, revoked keys stay revoked, and a key that signs again is
// replaced as soon as possible. If the domain is not removed, nothing changes.
func (r Ring) RevokeCompromisedWhileDeleting(a Algorithm, action OldKeyAction, at int64, p Policy) Ring {
	if r.DeletingSince == 0 {
		return r
	}
	if i := r.activeAtDeletion(a); i >= 0 && action == ActionRetire {
		// Restoring the domain would make this key sign again, so it must be replaced then.
		r = r.withPendingSwitch(a, PendingSwitch{KeyID: r.Keys[i].ID, OldKeyAction: action})
	}
	return r.revokeLeakedKeys(a, action, at, p)
}

// Drill is an Emergency for practice. It revokes no key, not even to free a slot, because real mail
// was signed with it. If a real emergency is waiting, the drill changes nothing.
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
		return Ring{}, errors.New("the domain is leaving: nothing signs any more")
	}
	active, hasActive := r.ActiveKey(a)
	if !pending.Drill {
		r = r.MarkKeyCompromised(cmp.Or(from, active.ID))
	}
	if from != 0 && (!hasActive || from != active.ID) {
		return r.applyEmergencyToInactiveKey(a, from, pending, at, p)
	}
	compromisedStandby := func(k Key) bool { return k.Algorithm == a && k.isStandby() && k.Compromised }
	if pending.StoreCompromised && (!r.PendingSwitch[a].StoreCompromised || slices.ContainsFunc(r.Keys, compromisedStandby)) {
		r = r.revokeLeakedKeys(a, pending.OldKeyAction, at, p)
	}
	pending.KeyID, pending.StoreCompromised = active.ID, pending.StoreCompromised || r.PendingSwitch[a].StoreCompromised
	if hasActive {
		pending.CacheDeadline = r.cacheDeadline(a, pending, at)
		r = r.withPendingSwitch(a, pending)
	}
	standby, ok := r.StandbyKey(a)
	switch {
	case r.keyToReplaceInPlace(a) >= 0:
		return r, nil // the step that makes the next key is due now
	case !ok && pending.Drill:
		return r, nil
	case !ok:
		return r.revokeToFreeSlot(a, r.autoRollbackTarget(a), at), nil
	case r.checkReady(&standby, at) != nil:
		return r, nil // the step is planned for its ready time
	}
	return r.activateKey(r.keyIndex(standby.ID), at, p)
}

// clearBy is PendingSwitch.ClearBy of an emergency. Asking for the same again gives no more time.
func (r Ring) cacheDeadline(a Algorithm, pending PendingSwitch, at int64) int64 {
	switch existing := r.PendingSwitch[a]; {
	case r.Mode != FixedSlots || !pending.IsEmergency() || pending.OldKeyAction == ActionRetire:
		return 0
	case existing.CacheDeadline != 0:
		return existing.CacheDeadline
	}
	return at + TTLLong + TTLOverrunMargin // what a slot that was in use needs anyway
}

// withoutCompromised ends all stolen keys but the active one. If none has signed yet, nobody knows their names,
// so the next keys can get these at once.
func (r Ring) revokeLeakedKeys(a Algorithm, action OldKeyAction, at int64, p Policy) Ring {
	r = r.markCompromisedFunc(func(k *Key) bool { return k.Algorithm == a && !k.PublicOnly })
	if r.Mode == FixedSlots && !r.hasEverSigned(a) {
		r = r.clone()
		r.Keys = slices.DeleteFunc(r.Keys, func(k Key) bool {
			unused := k.Algorithm == a && k.isStandby() && !r.isTXTKey(&k)
			if unused && r.isResolvable(&k) {
				r.DroppedCachedUntil = r.cachedUntilAfterDrop(&k, at)
			}
			return unused
		})
	}
	for i := range r.Keys {
		switch k := &r.Keys[i]; {
		case k.Algorithm == a && k.isStandby():
			r = r.withKeyRevoked(i, at)
		case k.Algorithm != a || k.Stage != Retired || k.PublicOnly:
		case action == ActionRevoke:
			r = r.withKeyRevoked(i, at)
		case action == ActionRevokeWhenSwitched && k.RevokeDeadline == 0:
			r = r.revokeWhenSwitched(i, at, p)
		}
	}
	return r.clearRollbackTarget(a)
}

// noWayBack closes the rollback window of an algorithm.
func (r Ring) clearRollbackTarget(a Algorithm) Ring {
	if _, ok := r.RollbackTarget[a]; !ok {
		return r
	}
	next := r.clone()
	delete(next.RollbackTarget, a)
	return next
}

// wishing returns the ring with a note that its next key shall sign as soon as it can.
func (r Ring) withPendingSwitch(a Algorithm, pending PendingSwitch) Ring {
	next := r.clone()
	if len(next.PendingSwitch) == 0 {
		next.PendingSwitch = make(map[Algorithm]PendingSwitch, 1)
		next.BulkRotation = 0 // the ring's part in that rotation is over: it switched
	}
	next.PendingSwitch[a] = pending
	return next
}

// Renew rotates a key before its period is over. It only notes the wish: StepActivate is due as soon as the
// standby may sign, perhaps at once. So the caller of Take can first check whether receivers still find the
// standby. The old key is retired. If a switch is already waiting, nothing changes.
//
// Renew is refused if the domain is leaving, if no key signs, or if the private key is kept elsewhere,
// because its signer would not learn of the change.
func (r Ring) RequestRotation(a Algorithm) (Ring, error) {
	active, hasActive := r.ActiveKey(a)
	switch {
	case r.DeletingSince != 0:
		return Ring{}, errors.New("rotating: the domain is leaving: nothing signs any more")
	case !hasActive:
		return Ring{}, fmt.Errorf("rotating: no key of %s signs", a)
	case active.PublicOnly:
		return Ring{}, fmt.Errorf("rotating: the private key of %s is kept elsewhere", a)
	case r.PendingSwitch[a].KeyID != 0:
		return r, nil
	}
	return r.withPendingSwitch(a, PendingSwitch{KeyID: active.ID, OldKeyAction: ActionRetire, Planned: true}), nil
}

// Part notes that the ring takes part in the rotation of many domains with this number. before is the
// ring before the rotation: keys that sign now and did not then were brought by it.
func (r Ring) JoinBulkRotation(number uint32, before Ring) Ring {
	r.BulkRotation, r.Keys = number, slices.Clone(r.Keys)
	for i := range r.Keys {
		k := &r.Keys[i]
		if prev, _ := before.KeyByID(k.ID); k.Stage == Active && prev.Stage != Active {
			k.ActivatedByRotation = int64(number)
		}
	}
	return r.finishBulkRotationIfDone()
}

// Withdraw forgets the wish for the next key of an algorithm: the active one
// signs on until its period is over.
func (r Ring) CancelPendingSwitch(a Algorithm) Ring {
	if _, ok := r.PendingSwitch[a]; !ok {
		return r
	}
	next := r.clone()
	delete(next.PendingSwitch, a)
	return next
}

// replaced is an emergency for a key that is no longer active: it is only retired or revoked.
func (r Ring) applyEmergencyToInactiveKey(a Algorithm, from uint32, pending PendingSwitch, at int64, p Policy) (Ring, error) {
	i := r.keyIndex(from)
	if i < 0 || r.Keys[i].Algorithm != a {
		return Ring{}, fmt.Errorf("key %d: no such key in the ring", from)
	}
	k := &r.Keys[i]
	if k.Stage == Standby {
		return Ring{}, fmt.Errorf("%q is standby and has signed nothing: revoke it instead", k.Selector)
	}
	switch {
	case k.Stage != Retired || !r.hasKey(a, Active):
	case pending.OldKeyAction == ActionRevoke:
		return r.withKeyRevoked(i, at), nil
	case pending.OldKeyAction == ActionRevokeWhenSwitched && k.RevokeDeadline == 0:
		return r.revokeWhenSwitched(i, at, p), nil
	case !pending.Drill:
		return r.distrustRetiredKey(i), nil
	}
	return r, nil
}

// distrusted notes that a retired key was stolen: see MayGoOn. A person can still roll back to it.
func (r Ring) distrustRetiredKey(i int) Ring {
	next := r.clone()
	k := &next.Keys[i]
	if k.RoutinelyRetired = false; r.Mode == FixedSlots && r.Observed.Checked && !r.retiredByEmergency(k) {
		next.LastDeliveries[k.Selector] = r.lastDeliveryOf(k)
	}
	return next
}

// switching notes that a retired key is to be revoked when all mail servers use a newer key, and
// after Policy.EmergencyWait at the latest.
func (r Ring) revokeWhenSwitched(i int, at int64, p Policy) Ring {
	next := r.clone()
	next.Keys[i].Compromised = true
	next.Keys[i].RevokeDeadline = at + seconds(p.EmergencyTimeout)
	// It is to be revoked, so there is no way back to it.
	delete(next.RollbackTarget, next.Keys[i].Algorithm)
	return next
}

// Outlook is the earliest time at which the next key of an algorithm can sign, if it is made and
// confirmed without delay. 0: as things are, never; the customer may have to add a record first.
func (r Ring) EarliestSwitchAt(a Algorithm, at int64, p Policy) int64 {
	if r.keyToReplaceInPlace(a) >= 0 {
		return at
	}
	if standby, ok := r.StandbyKey(a); ok {
		if ready := r.ReadyAt(standby); ready != 0 || !r.IsResolvable(standby) {
			return ready
		}
		at = max(at, standby.CreatedAt)
		return max(at+standby.PublishInterval, r.signerCacheClearAt(standby.Selector, at, p), r.observedRecord(a, standby.Slot).CacheClearAt)
	}
	due, ok := r.publishDueAt(a, p)
	if !ok {
		return r.earliestSwitchInRevokedSlot(a, at, p)
	}
	due = max(due, at)
	placement, err := r.NextPlacement(a, due)
	slot := parseSlotLabel(a, placement.Selector)
	switch {
	case err != nil:
		return 0
	case r.Mode == FixedSlots && r.rankSlot(a, slot) != rankHasCNAME, r.Mode == UniqueSelectors && r.NeedsCustomerRecord(a):
		return 0
	case !r.isFirstKey(a, placement.Selector):
		due = max(due+r.publishInterval(placement.Selector), r.signerCacheClearAt(placement.Selector, due, p))
	}
	return max(due, r.observedRecord(a, slot).CacheClearAt)
}

// letGo is when no mail server can have a slot's old key any more, if the slot's next key is confirmed
// at the given time.
func (r Ring) signerCacheClearAt(slot string, at int64, p Policy) int64 {
	last, ok := r.LastDeliveries[slot]
	if !ok {
		return 0
	}
	if last.Confirmed {
		at = last.At
	}
	return at + p.remainingCacheTTL(at)
}

// afterRevoked is Outlook if no slot is free. It waits for the first revoked key that leaves its slot.
func (r Ring) earliestSwitchInRevokedSlot(a Algorithm, at int64, p Policy) (earliest int64) {
	for i := range r.Keys {
		k := &r.Keys[i]
		if r.Mode != FixedSlots || k.Algorithm != a || k.Stage != Revoked || r.rankSlot(a, k.Slot) != rankHasCNAME {
			continue
		}
		free := max(at, r.SlotFreeAt[k.Selector])
		if ready := max(free+TTLLong+TTLOverrunMargin, r.signerCacheClearAt(k.Selector, free, p), r.observedRecord(a, k.Slot).CacheClearAt); earliest == 0 || ready < earliest {
			earliest = ready
		}
	}
	return earliest
}

// ExposedUntil is when the last cache forgets a key's record, and so when a thief
// of its private key can no longer sign: the time of its revocation, done or
// planned, and the record's TTL. 0 where that is not known yet, as long as the customer's DNS has the
// key as a TXT record.
func (r Ring) ExposedUntil(id uint32, p Policy) int64 {
	k, ok := r.KeyByID(id)
	if !ok || r.isTXTKey(&k) {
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
		if pending := r.PendingSwitch[k.Algorithm]; !ok || pending.KeyID != id || r.ReadyAt(standby) == 0 {
			return 0
		}
		return r.switchKey(r.keyIndex(standby.ID), r.ReadyAt(standby), p).ExposedUntil(id, p)
	}
	return 0
}
