package keys

import (
	"fmt"
	"math"
)

// Seen says where receivers can find a ring's keys, because the customer's DNS leads there. Whoever
// decodes a ring sets it; Append does not write it. The zero value is that of a domain whose DNS was
// never checked: each selector counts as found.
type Observed struct {
	Checked bool // the customer's DNS was checked
	// At is when Records last changed, in seconds since 1970; 0: not known. It decides one thing: if
	// the record of the active key vanishes and the standby is not ready, signing returns to the key
	// before.
	ChangedAt int64
	NumSlots  uint8 // how many slots an algorithm has: 2 or 3; 0 means 3
	// Records are by algorithm, RSA first, and by slot. With minted selectors, the first one counts
	// for all keys: it is the delegation.
	Records [2][maxSlots]ObservedRecord
}

// SeenRecord is what the customer's DNS shows for one selector.
type ObservedRecord struct {
	Found        bool  // a receiver who resolves the selector gets what we serve there, or the pasted key
	CacheClearAt int64 // when the last cache forgets what stood there before; seconds since 1970
	// VisibleAt is when the last cache forgets that there was no such name, also if it was never asked for that name: see
	// state.Domain.Denied. 0: no cache says that.
	VisibleAt        int64
	TXTKeyID         uint32 // ID of the key whose public key the customer pasted as a TXT record; 0: an alias points to the slot
	PlatformZoneDown bool   // not found only because the platform zone is down into which the customer's alias leads
}

// slots is how many slots an algorithm has.
func (r *Ring) numSlots() uint8 {
	if r.Observed.NumSlots == 0 {
		return maxSlots
	}
	return r.Observed.NumSlots
}

// seen is what the customer's DNS shows for a slot; minted selectors have the slot 0.
func (r *Ring) observedRecord(a Algorithm, slot uint8) ObservedRecord {
	switch {
	case !r.Observed.Checked:
		return ObservedRecord{Found: true}
	case r.Mode == UniqueSelectors:
		return r.Observed.Records[0][0]
	case a == Ed25519:
		return r.Observed.Records[1][slot-1]
	}
	return r.Observed.Records[0][slot-1]
}

// Finds says whether receivers can find a key: an alias points to its slot, or the customer pasted this
// very key.
func (r Ring) IsResolvable(k Key) bool { return r.isResolvable(&k) }

func (r *Ring) isResolvable(k *Key) bool {
	rec := r.observedRecord(k.Algorithm, k.Slot)
	return rec.Found && (rec.TXTKeyID == 0 || rec.TXTKeyID == k.ID)
}

// ReadyAt is from when on a key may become active: all nodes answer its record, the customer's DNS
// leads there, and no cache holds what either said before. 0: that is not known yet.
func (r Ring) ReadyAt(k Key) int64 { return r.readyAt(&k) }

func (r *Ring) readyAt(k *Key) int64 {
	switch {
	case k.ConfirmedAt == 0:
		return 0
	case r.mayActivateUnresolvable(k):
		return k.ConfirmedAt + k.PublishInterval
	case !r.isResolvable(k):
		return 0
	}
	if r.activeIndex(k.Algorithm) < 0 {
		// No mail was signed yet, so no receiver asked for the name. Only caches that deny names without having asked matter.
		return max(k.ConfirmedAt+k.PublishInterval, r.observedRecord(k.Algorithm, k.Slot).VisibleAt)
	}
	return max(k.ConfirmedAt+k.PublishInterval, r.observedRecord(k.Algorithm, k.Slot).CacheClearAt)
}

// Begin activates the first key of each algorithm that has none that signs: one whose record all serving nodes
// answer and receivers can find. If there is no such key yet, StepActivate follows when there is.
func (r Ring) ActivateFirstKeys(at int64, p Policy) Ring {
	for _, a := range []Algorithm{RSA2048, Ed25519} {
		k, ok := r.StandbyKey(a)
		if !ok || r.hasKey(a, Active) {
			continue
		}
		if next, err := r.activateKey(r.keyIndex(k.ID), at, p); err == nil {
			r = next
		}
	}
	return r
}

// afterFirst gives the standbys beside the first key that signs the Gap of later keys. Until now they had none, because each
// could have been the first. With minted selectors they need none: no mail named them, and their names had no empty record.
func (r Ring) setStandbyPublishIntervals(a Algorithm) {
	if r.Mode == UniqueSelectors {
		return
	}
	for i := range r.Keys {
		if k := &r.Keys[i]; k.Algorithm == a && k.Stage == Standby {
			k.PublishInterval = max(k.PublishInterval, r.publishInterval(k.Selector))
		}
	}
}

// evenUnseen says whether a key may become active although nobody can find it. That is so in an
// emergency with minted selectors: without the delegation, nobody can find the stolen key either, and
// it must go.
func (r *Ring) mayActivateUnresolvable(k *Key) bool {
	return r.Mode == UniqueSelectors && r.PendingSwitch[k.Algorithm].IsEmergency()
}

// unfound is why a key must not sign that receivers cannot find.
func unresolvableError(k *Key) error {
	return &NotReadyError{Subject: fmt.Sprintf("%s %q", k.Stage, k.Selector), Reason: "receivers do not find the record of that selector"}
}

// notReady says why a key must not sign yet: some receiver may not see it.
func (r *Ring) checkReady(k *Key, at int64) error {
	subject := fmt.Sprintf("%s %q", k.Stage, k.Selector)
	switch ready := r.readyAt(k); {
	case !r.mayActivateUnresolvable(k) && !r.isResolvable(k):
		return unresolvableError(k)
	case k.ConfirmedAt == 0:
		return &NotReadyError{Subject: subject, Reason: "not every serving node has confirmed that it answers the record"}
	case at < ready:
		return &NotReadyError{Subject: subject, ReadyAt: ready}
	}
	return nil
}

// NeedsRecord says whether the next key of an algorithm waits for the customer's DNS: no slot beside the
// active key's leads here. With minted selectors, the delegation is missing. The rotation goes on by
// itself when the record appears.
func (r Ring) NeedsCustomerRecord(a Algorithm) bool {
	switch {
	case !r.Observed.Checked || r.DeletingSince != 0:
		return false
	case r.Mode == UniqueSelectors:
		return !r.observedRecord(a, 0).Found && !r.PendingSwitch[a].IsEmergency()
	}
	return !r.hasKey(a, Standby) && !r.hasSpareSlotBy(a, true, math.MaxInt64) && r.keyToReplaceInPlace(a) < 0
}

// pasted says whether the customer's DNS has a key's public key as a TXT record. Nothing that authd
// answers can change what receivers see there.
func (r *Ring) isTXTKey(k *Key) bool {
	return r.Mode == FixedSlots && r.observedRecord(k.Algorithm, k.Slot).TXTKeyID == k.ID
}

// IsPasted reports whether the customer's DNS has a copy of the record of k.
func (r Ring) IsTXTKey(k Key) bool { return r.isTXTKey(&k) }

// StillPasted lists the IDs of keys whose public keys the customer's DNS still shows, although they are
// revoked, or will be when all mail servers have the next one. Whoever stole such a key can sign until
// the customer removes the record.
func (r Ring) RevokedTXTKeys() []uint32 {
	var list []uint32
	for i := range r.Keys {
		if k := &r.Keys[i]; (k.Stage == Revoked || k.RevokeDeadline != 0) && r.isTXTKey(k) {
			list = append(list, k.ID)
		}
	}
	return list
}

// KnowsPasted says whether the customer pasted a key of the ring at a slot.
func (r Ring) SlotHasTXTKey(a Algorithm, slot uint8) bool {
	return r.observedRecord(a, slot).TXTKeyID != 0
}

// Unconfirmed says whether a key waits for StepConfirm: a standby, or the active key that took its
// predecessor's slot in an emergency.
func (r Ring) NeedsConfirmation(k Key) bool { return r.needsConfirmation(&k) }

func (r *Ring) needsConfirmation(k *Key) bool {
	if k.ConfirmedAt != 0 {
		return false
	}
	_, replaced := r.LastDeliveries[k.Selector]
	return k.Stage == Standby || k.Stage == Active && k.PublishInterval != 0 && replaced
}

// VerifiableAt is from when on receivers can verify what an active key signs, if its record was there
// before. 0: that is not known yet, because its record is not found, or not every serving node has
// confirmed it.
func (r Ring) VerifiableAt(k Key) int64 {
	if !r.IsResolvable(k) || r.NeedsConfirmation(k) {
		return 0
	}
	servedAt := k.ConfirmedAt
	if servedAt == 0 {
		servedAt = k.CreatedAt // a domain's first key
	}
	return servedAt + k.PublishInterval
}

// Verifiable says whether receivers can verify what an active key signs at a time.
func (r Ring) IsVerifiable(at int64) bool {
	for i := range r.Keys {
		if r.Keys[i].Stage != Active {
			continue
		}
		if since := r.VerifiableAt(r.Keys[i]); since != 0 && since <= at {
			return true
		}
	}
	return false
}

// DueAt is when the active key of an algorithm is to be replaced by schedule; 0: as soon as that is possible.
func (r Ring) RotationDueAt(a Algorithm, p Policy) int64 {
	active, ok := r.ActiveKey(a)
	if _, isPending := r.PendingSwitch[a]; !ok || isPending {
		return 0
	}
	return active.ActivatedAt + r.jitteredPeriod(p)
}

// SwitchCanWait says whether the next switch of an algorithm is a planned one: receivers can find the key
// that signs, and nobody believes that it was stolen.
func (r Ring) SwitchCanWait(a Algorithm) bool {
	return r.hasKey(a, Active) && !r.activeKeyUnresolvable(a) && !r.PendingSwitch[a].IsEmergency()
}

// lost says whether receivers cannot find the active key of an algorithm any more. Then signing moves
// to another key at once.
func (r *Ring) activeKeyUnresolvable(a Algorithm) bool {
	i := r.activeIndex(a)
	return i >= 0 && !r.Keys[i].PublicOnly && !r.isResolvable(&r.Keys[i])
}

// neverConfirmed says whether a key replaced a stolen one in its slot, and stopped signing before every
// serving node confirmed it. Some nodes may answer the stolen key there still.
func isUnconfirmedReplacement(k *Key) bool { return k.ConfirmedAt == 0 && k.PublishInterval != 0 }

// returnAt is when signing returns to a retired key, because the customer's DNS lost the record of the
// key that replaced it. It does not if the standby was ready at the time of the loss, and never to a key
// that an emergency replaced.
func (r *Ring) autoRollbackAt(k *Key) (int64, bool) {
	if r.RollbackTarget[k.Algorithm] != k.ID || k.PublicOnly || r.retiredByEmergency(k) || isUnconfirmedReplacement(k) || !r.activeKeyUnresolvable(k.Algorithm) || !r.isResolvable(k) {
		return 0, false
	}
	if i := r.standbyIndex(k.Algorithm); i >= 0 {
		if ready := r.readyAt(&r.Keys[i]); ready != 0 && ready <= r.Observed.ChangedAt {
			return 0, false
		}
	}
	return max(k.RetiredAt, r.observedRecord(k.Algorithm, k.Slot).CacheClearAt), true
}

// stolen says whether an emergency replaced a retired key: replace notes that in LastGivenOut. A person
// can still roll back to it, as when it was a false alarm.
func (r *Ring) retiredByEmergency(k *Key) bool {
	return r.LastDeliveries[k.Selector].At >= k.RetiredAt
}

// MayGoOn says whether a mail vendor may go on with a retired key if it does not find the record of the next one. A
// planned rotation must have replaced the key last.
func (r Ring) VendorMayKeepSigning(k Key) bool {
	routine := k.RoutinelyRetired || r.Mode == FixedSlots && r.Observed.Checked && !r.retiredByEmergency(&k)
	return routine && k.Stage == Retired && r.RollbackTarget[k.Algorithm] == k.ID && !k.PublicOnly && !isUnconfirmedReplacement(&k)
}

// wayBack is the ID of the retired key to which signing returns; 0: there is none.
func (r *Ring) autoRollbackTarget(a Algorithm) uint32 {
	if i := r.keyIndex(r.RollbackTarget[a]); i >= 0 && r.Keys[i].Stage == Retired {
		if _, ok := r.autoRollbackAt(&r.Keys[i]); ok {
			return r.Keys[i].ID
		}
	}
	return 0
}
