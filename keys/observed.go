package keys

import (
	"fmt"
	"math"
)

// CustomerDNS records which of a ring's selectors the customer's DNS resolves to authd. It is not
// part of the ring's encoding, so the caller sets it after decoding. The zero value describes a
// domain whose DNS has never been checked, and treats every selector as resolvable.
type CustomerDNS struct {
	Checked bool // the customer's DNS has been checked
	// ChangedAt is when Records last changed, in Unix seconds, or 0 if that is unknown. If the
	// active key's record disappears, and the standby was not ready by this time, the ring rolls
	// back to the previous key.
	ChangedAt         int64
	SlotsPerAlgorithm uint8 // slots per algorithm, 2 or 3; 0 means 3
	// Records is indexed by algorithm, RSA first, and then by slot. With unique selectors, the
	// first entry describes the delegation and applies to all keys.
	Records [2][maxSlotsPerAlgorithm]ObservedRecord
}

// An ObservedRecord is the result of checking one selector in the customer's DNS.
type ObservedRecord struct {
	Found              bool  // the selector resolves to authd's record or to a pasted copy of a key
	OldAnswerExpiresAt int64 // when the previous answer expires from the last cache, in Unix seconds
	// NegativeCacheExpiresAt is when the last cached denial of the name expires, or 0 if there is
	// none. A cache can deny a name that was never queried; see [state.Domain.AggressiveNSECTTL].
	NegativeCacheExpiresAt int64
	TXTKeyID               uint32 // the key that the customer copied into a TXT record, or 0 for a CNAME
	PlatformZoneDown       bool   // not found only because the CNAME's target zone is down
}

// slotsPerAlgorithm returns the number of slots per algorithm.
func (r *Ring) slotsPerAlgorithm() uint8 {
	if r.CustomerDNS.SlotsPerAlgorithm == 0 {
		return maxSlotsPerAlgorithm
	}
	return r.CustomerDNS.SlotsPerAlgorithm
}

// observedRecord returns the last observation of a slot in the customer's DNS. With unique
// selectors, it ignores its arguments and returns that of the delegation.
func (r *Ring) observedRecord(a Algorithm, slot uint8) ObservedRecord {
	switch {
	case !r.CustomerDNS.Checked:
		return ObservedRecord{Found: true}
	case r.Mode == UniqueSelectors:
		return r.CustomerDNS.Records[0][0]
	case a == Ed25519:
		return r.CustomerDNS.Records[1][slot-1]
	}
	return r.CustomerDNS.Records[0][slot-1]
}

// IsResolvable reports whether verifiers can resolve k's record, either because the customer's DNS
// points to its selector or because the customer pasted a copy of k.
func (r Ring) IsResolvable(k Key) bool { return r.isResolvable(&k) }

func (r *Ring) isResolvable(k *Key) bool {
	rec := r.observedRecord(k.Algorithm, k.Slot)
	return rec.Found && (rec.TXTKeyID == 0 || rec.TXTKeyID == k.ID)
}

// ActivatableAt returns the time from which k may be activated: all nodes serve its record, the
// customer's DNS points to it, and the previous answers of both have expired from caches. It
// returns 0 if that time is not known yet.
func (r Ring) ActivatableAt(k Key) int64 { return r.activatableAt(&k) }

func (r *Ring) activatableAt(k *Key) int64 {
	switch {
	case k.ServedByAllAt == 0:
		return 0
	case r.mayActivateUnresolvable(k):
		return k.ServedByAllAt + k.PublishInterval
	case !r.isResolvable(k):
		return 0
	}
	if r.activeIndex(k.Algorithm) < 0 {
		// No mail has been signed yet, so no verifier has queried the selector. Only caches that
		// deny names without querying them matter.
		return max(k.ServedByAllAt+k.PublishInterval, r.observedRecord(k.Algorithm, k.Slot).NegativeCacheExpiresAt)
	}
	return max(k.ServedByAllAt+k.PublishInterval, r.observedRecord(k.Algorithm, k.Slot).OldAnswerExpiresAt)
}

// ActivateFirstKeys activates a standby that is ready for each algorithm that has no active key. If
// none is ready, [StepActivate] becomes due when one is.
func (r Ring) ActivateFirstKeys(at int64, p Policy) Ring {
	for _, a := range []Algorithm{RSA2048, Ed25519} {
		k, ok := r.StandbyKey(a)
		if !ok || r.hasKeyInStage(a, Active) {
			continue
		}
		if next, err := r.activateKey(r.keyIndex(k.ID), at, p); err == nil {
			r = next
		}
	}
	return r
}

// setStandbyPublishIntervals sets the regular publish interval on the remaining standbys once the
// first key is active. Until then they had none, because any of them could have been first. Unique
// selectors need none, because no mail has named them and they never had an empty record. It
// modifies r's keys in place.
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

// mayActivateUnresolvable reports whether k may be activated even though verifiers cannot resolve
// it. That holds in an emergency rotation with unique selectors: without the delegation, the
// compromised key is unresolvable too, and it must still be replaced.
func (r *Ring) mayActivateUnresolvable(k *Key) bool {
	return r.Mode == UniqueSelectors && r.PendingSwitch[k.Algorithm].IsEmergency()
}

// unresolvableError returns the error for an attempt to activate a key that verifiers cannot
// resolve.
func unresolvableError(k *Key) error {
	return &NotReadyError{Subject: fmt.Sprintf("%s key %q", k.Stage, k.Selector), Reason: "the selector's record is missing from the customer's DNS"}
}

// checkActivatable returns a [*NotReadyError] if some verifier may not see k's record at the given
// time.
func (r *Ring) checkActivatable(k *Key, at int64) error {
	subject := fmt.Sprintf("%s key %q", k.Stage, k.Selector)
	switch ready := r.activatableAt(k); {
	case !r.mayActivateUnresolvable(k) && !r.isResolvable(k):
		return unresolvableError(k)
	case k.ServedByAllAt == 0:
		return &NotReadyError{Subject: subject, Reason: "not all nodes have confirmed that they serve its record"}
	case at < ready:
		return &NotReadyError{Subject: subject, ReadyAt: ready}
	}
	return nil
}

// NeedsCustomerRecord reports whether the next key of algorithm a is waiting for the customer to
// add a DNS record. With fixed slots, only the active key's slot points to authd. With unique
// selectors, the delegation is missing. The rotation resumes automatically when the record appears.
func (r Ring) NeedsCustomerRecord(a Algorithm) bool {
	switch {
	case !r.CustomerDNS.Checked || r.DeletingSince != 0:
		return false
	case r.Mode == UniqueSelectors:
		return !r.observedRecord(a, 0).Found && !r.PendingSwitch[a].IsEmergency()
	}
	return !r.hasKeyInStage(a, Standby) && !r.hasSpareSlotByDeadline(a, true, math.MaxInt64) && r.keyToReplaceInSameSlot(a) < 0
}

// hasCustomerTXTCopy reports whether the customer's DNS has a copy of k's public key in a TXT
// record. authd cannot change or revoke such a copy.
func (r *Ring) hasCustomerTXTCopy(k *Key) bool {
	return r.Mode == FixedSlots && r.observedRecord(k.Algorithm, k.Slot).TXTKeyID == k.ID
}

// HasCustomerTXTCopy reports whether the customer's DNS has a copy of k's public key in a TXT
// record.
func (r Ring) HasCustomerTXTCopy(k Key) bool { return r.hasCustomerTXTCopy(&k) }

// RevokedKeysWithTXTCopy returns the IDs of the keys that are revoked or have a revocation
// deadline, but of which the customer's DNS still has a copy. An attacker who has such a key can
// sign until the customer removes the record.
func (r Ring) RevokedKeysWithTXTCopy() []uint32 {
	var list []uint32
	for i := range r.Keys {
		if k := &r.Keys[i]; (k.Stage == Revoked || k.RevokeDeadline != 0) && r.hasCustomerTXTCopy(k) {
			list = append(list, k.ID)
		}
	}
	return list
}

// SlotHasTXTCopy reports whether the customer's DNS has a copy of one of the ring's keys at the
// given slot.
func (r Ring) SlotHasTXTCopy(a Algorithm, slot uint8) bool {
	return r.observedRecord(a, slot).TXTKeyID != 0
}

// AwaitsNodeConfirmation reports whether k is waiting for [StepConfirm]. That applies to a new
// standby, and to an active key that took over its predecessor's slot in an emergency.
func (r Ring) AwaitsNodeConfirmation(k Key) bool { return r.awaitsNodeConfirmation(&k) }

func (r *Ring) awaitsNodeConfirmation(k *Key) bool {
	if k.ServedByAllAt != 0 {
		return false
	}
	_, replaced := r.LastDeliveryBySlot[k.Selector]
	return k.Stage == Standby || k.Stage == Active && k.PublishInterval != 0 && replaced
}

// VerifiableAt returns the time from which all verifiers can verify signatures of the active key k,
// assuming that the customer's record already existed. It returns 0 if k is unresolvable or not yet
// confirmed by every serving node.
func (r Ring) VerifiableAt(k Key) int64 {
	if !r.IsResolvable(k) || r.AwaitsNodeConfirmation(k) {
		return 0
	}
	servedAt := k.ServedByAllAt
	if servedAt == 0 {
		servedAt = k.CreatedAt // a domain's first key
	}
	return servedAt + k.PublishInterval
}

// IsVerifiable reports whether verifiers can verify the signatures of at least one active key at
// the given time.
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

// RotationDueAt returns the time at which the active key of algorithm a is scheduled to be
// replaced. It returns 0, meaning as soon as possible, if there is no active key or a switch is
// pending.
func (r Ring) RotationDueAt(a Algorithm, p Policy) int64 {
	active, ok := r.ActiveKey(a)
	if _, isPending := r.PendingSwitch[a]; !ok || isPending {
		return 0
	}
	return active.ActivatedAt + r.jitteredPeriod(p)
}

// NextSwitchIsRoutine reports whether the next key switch for algorithm a is routine, because the
// active key is resolvable and no emergency rotation is pending.
func (r Ring) NextSwitchIsRoutine(a Algorithm) bool {
	return r.hasKeyInStage(a, Active) && !r.activeKeyUnresolvable(a) && !r.PendingSwitch[a].IsEmergency()
}

// activeKeyUnresolvable reports whether verifiers can no longer resolve the active key of algorithm
// a. In that case another key is activated as soon as possible.
func (r *Ring) activeKeyUnresolvable(a Algorithm) bool {
	i := r.activeIndex(a)
	return i >= 0 && !r.isResolvable(&r.Keys[i])
}

// isUnconfirmedReplacement reports whether k took over a compromised key's slot and was retired
// before every serving node had confirmed it. Some nodes may still serve the compromised key in
// that slot.
func isUnconfirmedReplacement(k *Key) bool { return k.ServedByAllAt == 0 && k.PublishInterval != 0 }

// autoRollbackAt returns the time at which the retired key k is reactivated because its successor's
// record has disappeared from the customer's DNS. It reports false if no such rollback is due, in
// particular if the standby was ready when the record disappeared, or if an emergency rotation
// replaced k.
func (r *Ring) autoRollbackAt(k *Key) (int64, bool) {
	if r.RollbackTarget[k.Algorithm] != k.ID || r.retiredByEmergency(k) || isUnconfirmedReplacement(k) || !r.activeKeyUnresolvable(k.Algorithm) || !r.isResolvable(k) {
		return 0, false
	}
	if i := r.standbyIndex(k.Algorithm); i >= 0 {
		if ready := r.activatableAt(&r.Keys[i]); ready != 0 && ready <= r.CustomerDNS.ChangedAt {
			return 0, false
		}
	}
	return max(k.RetiredAt, r.observedRecord(k.Algorithm, k.Slot).OldAnswerExpiresAt), true
}

// retiredByEmergency reports whether an emergency rotation replaced the retired key k, which
// [Ring.switchKey] records in LastDeliveryBySlot. An operator can still roll back to such a key,
// for example after a false alarm.
func (r *Ring) retiredByEmergency(k *Key) bool {
	return r.LastDeliveryBySlot[k.Selector].At >= k.RetiredAt
}

// autoRollbackTarget returns the ID of the retired key that an automatic rollback will reactivate,
// or 0 if there is none.
func (r *Ring) autoRollbackTarget(a Algorithm) uint32 {
	if i := r.keyIndex(r.RollbackTarget[a]); i >= 0 && r.Keys[i].Stage == Retired {
		if _, ok := r.autoRollbackAt(&r.Keys[i]); ok {
			return r.Keys[i].ID
		}
	}
	return 0
}
