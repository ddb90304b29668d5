package keys

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"
)

// A StepKind is a transition in a key's life cycle. The values are stored in the log, so they must
// never change.
type StepKind uint8

const (
	StepPublish  StepKind = 1 // add a standby; requires Material
	StepConfirm  StepKind = 2 // record that every serving node serves the key's record
	StepActivate StepKind = 3 // activate a key and retire the previous one
	StepRevoke   StepKind = 4 // replace a retired key's record with an empty p= tag
	StepDelete   StepKind = 5 // remove a revoked key from the ring
)

// String returns the step's name in the API and in test scenarios.
func (k StepKind) String() string {
	switch k {
	case StepPublish:
		return "publish"
	case StepConfirm:
		return "confirm"
	case StepActivate:
		return "activate"
	case StepRevoke:
		return "revoke"
	case StepDelete:
		return "delete"
	}
	return fmt.Sprintf("step %d", uint8(k))
}

// A Step is one life cycle transition. It applies to a key or, for [StepPublish], to an algorithm.
type Step struct {
	Kind      StepKind  `cbor:"1,keyasint"`
	Algorithm Algorithm `cbor:"2,keyasint"`
	KeyID     uint32    `cbor:"3,keyasint"` // 0 for StepPublish
	// Usage is the evidence that [StepRevoke] needs. It is nil if usage is unknown.
	Usage *RetiredKeyUsage `cbor:"4,keyasint,omitempty"`
	// KeyCreatedAt is the key's creation time in Unix seconds. It identifies the key that the nodes
	// were asked about, because another key may have the same ID after a restore. It is 0 if the
	// step does not depend on such a query.
	KeyCreatedAt int64 `cbor:"5,keyasint,omitempty"`
}

// A PlannedStep is a step and the time at which it is due.
type PlannedStep struct {
	Step
	Due int64 // in Unix seconds
}

// ApplyStep returns the ring after step s is performed at the given Unix time. The argument m must
// be non-nil for [StepPublish], and nil otherwise.
//
// A manual rotation may apply [StepActivate] before it is due. ApplyStep rejects a step that is
// invalid for the ring, and returns a [*NotReadyError] for one that is too early: activating a
// standby that is not ready, revoking a key within the minimum retire interval, or removing a key
// before it is due.
//
// [StepRevoke] needs the [RetiredKeyUsage] from every serving node. If the key is still in use, the
// step succeeds but only postpones the revocation.
//
// Applying StepActivate to the previous key is a rollback. It is allowed within
// [Policy.RollbackPeriod], or later if verifiers cannot resolve the active key.
func (r Ring) ApplyStep(s Step, at int64, p Policy, m *Material) (Ring, error) {
	next, err := r.applyStep(s, at, p, m)
	if err != nil {
		return Ring{}, fmt.Errorf("%s %s: %w", s.Kind, r.describeStepTarget(s), err)
	}
	return next, nil
}

// describeStepTarget returns the key or algorithm that s applies to, for error messages.
func (r Ring) describeStepTarget(s Step) string {
	if s.Kind == StepPublish {
		return s.Algorithm.String()
	}
	if k, ok := r.KeyByID(s.KeyID); ok {
		return fmt.Sprintf("key %d (%s)", k.ID, k.Selector)
	}
	return fmt.Sprintf("key %d", s.KeyID)
}

func (r Ring) applyStep(s Step, at int64, p Policy, m *Material) (Ring, error) {
	if at <= 0 {
		return Ring{}, fmt.Errorf("time %d is not after 1970", at)
	}
	if (m != nil) != (s.Kind == StepPublish) {
		return Ring{}, errors.New("key material is required for publish, and not allowed for other steps")
	}
	if s.Kind == StepPublish {
		return r.publishKey(s, at, m)
	}
	i := r.keyIndex(s.KeyID)
	if i < 0 {
		return Ring{}, errors.New("no such key")
	}
	if s.Algorithm != 0 && s.Algorithm != r.Keys[i].Algorithm {
		return Ring{}, fmt.Errorf("the key's algorithm is %s, not %s", r.Keys[i].Algorithm, s.Algorithm)
	}
	switch s.Kind {
	case StepConfirm:
		return r.confirmKey(i, at, p)
	case StepActivate:
		next, err := r.activateKey(i, at, p)
		return next.finishBulkRotationIfDone(), err
	case StepRevoke:
		return r.revokeOrPostpone(i, at, p, s.Usage)
	case StepDelete:
		return r.removeKey(i, at, p)
	}
	return Ring{}, errors.New("unknown step")
}

// Rotate activates the standby of algorithm a now, ahead of schedule. The argument from is the ID
// of the key that the caller saw as active, or 0 for the current one. If a different key is active
// by now, Rotate returns r unchanged.
func (r Ring) Rotate(a Algorithm, from uint32, at int64, p Policy) (Ring, error) {
	if active, ok := r.ActiveKey(a); ok && from != 0 && from != active.ID {
		return r, nil
	}
	standby, ok := r.StandbyKey(a)
	if i := r.standbyIndex(a); !ok && i >= 0 {
		return Ring{}, unresolvableError(&r.Keys[i])
	}
	if !ok {
		return Ring{}, &NotReadyError{Subject: fmt.Sprintf("the next %s key", a), Reason: "it is not published yet"}
	}
	return r.ApplyStep(Step{Kind: StepActivate, KeyID: standby.ID}, at, p, nil)
}

// Rollback reactivates the previous key of algorithm a, which is allowed within
// [Policy.RollbackPeriod]. The argument from is as for [Ring.Rotate].
func (r Ring) Rollback(a Algorithm, from uint32, at int64, p Policy) (Ring, error) {
	active, ok := r.ActiveKey(a)
	if !ok {
		return Ring{}, fmt.Errorf("cannot roll back: no active %s key", a)
	}
	if from != 0 && from != active.ID {
		return r, nil
	}
	if r.RollbackTarget[a] != 0 {
		return r.ApplyStep(Step{Kind: StepActivate, KeyID: r.RollbackTarget[a]}, at, p, nil)
	}
	if last, _ := r.LastReplacedKey(a); last.Stage == Revoked {
		return Ring{}, fmt.Errorf("%q is %s%s", last.Selector, last.Stage, last.remedyIfRevoked())
	}
	return Ring{}, fmt.Errorf("the active %s key has no predecessor or is the result of a rollback, so it cannot be rolled back: rotate to the standby key instead", a)
}

func (r Ring) publishKey(s Step, at int64, m *Material) (Ring, error) {
	if m.Algorithm != s.Algorithm {
		return Ring{}, fmt.Errorf("key material has algorithm %s", m.Algorithm)
	}
	if r.DeletingSince != 0 {
		return Ring{}, errors.New("the domain is scheduled for deletion")
	}
	if i := r.keyToReplaceInSameSlot(m.Algorithm); i >= 0 {
		return r.replaceInSameSlot(i, m, at)
	}
	if k, ok := r.StandbyKey(m.Algorithm); ok {
		return Ring{}, fmt.Errorf("%q is already the standby key", k.Selector)
	}
	key, err := r.newSuccessorKey(m, at)
	if err != nil {
		return Ring{}, err
	}
	if r.isNeverQueriedFirstKey(m.Algorithm, key.Selector) {
		key.PublishInterval = 0
	}
	return r.appendKey(key).finishBulkRotationIfDone(), nil
}

func (r Ring) confirmKey(i int, at int64, p Policy) (Ring, error) {
	if k := &r.Keys[i]; k.ServedByAllAt != 0 {
		return Ring{}, errors.New("the key is already confirmed")
	} else if !r.awaitsNodeConfirmation(k) {
		return Ring{}, fmt.Errorf("the key is %s, not standby", k.Stage)
	}
	next := r.clone()
	k := &next.Keys[i]
	k.ServedByAllAt = at
	for slot, delivery := range r.LastDeliveryBySlot {
		if !delivery.Confirmed && (slot == k.Selector || k.publishedAfter(delivery.At, parseSlotLabel(k.Algorithm, slot) != 0)) {
			next.LastDeliveryBySlot[slot] = LastDelivery{at, true} // all nodes have applied the old key's retirement
		}
	}
	if last, ok := next.LastDeliveryBySlot[k.Selector]; ok {
		k.PublishInterval = max(k.PublishInterval, last.At+p.remainingSignerCacheTTL(last.At)-at)
	}
	return next, nil
}

// lastDeliveryOf returns the [Ring.LastDeliveryBySlot] entry for a key that is being revoked. If
// all nodes have confirmed a key that was published after k was retired, they had also applied k's
// retirement, so the entry is the time of that confirmation.
func (r Ring) lastDeliveryOf(k *Key) LastDelivery {
	delivery := LastDelivery{At: k.RetiredAt}
	for i := range r.Keys {
		other := &r.Keys[i]
		confirmsRetirement := other.ActivatedAt != k.RetiredAt && other.ServedByAllAt != 0 && other.publishedAfter(k.RetiredAt, other.Algorithm == k.Algorithm)
		if confirmsRetirement && (!delivery.Confirmed || other.ServedByAllAt < delivery.At) {
			delivery = LastDelivery{other.ServedByAllAt, true}
		}
	}
	return delivery
}

// publishedAfter reports whether k was published after another key's retirement at retiredAt.
// Within the same second, that is certain only for keys of the same algorithm, whose next standby
// is generated after the switch.
func (k *Key) publishedAfter(retiredAt int64, sameAlgorithm bool) bool {
	return k.CreatedAt > retiredAt || k.CreatedAt == retiredAt && sameAlgorithm
}

func (r Ring) activateKey(i int, at int64, p Policy) (Ring, error) {
	k := &r.Keys[i]
	if r.DeletingSince != 0 {
		return Ring{}, errors.New("the domain is scheduled for deletion")
	}
	if k.Stage == Retired {
		return r.rollBackTo(i, at, p)
	}
	if k.Stage != Standby {
		return Ring{}, fmt.Errorf("the key is %s, not standby%s", k.Stage, k.remedyIfRevoked())
	}
	if err := r.checkActivatable(k, at); err != nil {
		return Ring{}, err
	}
	return r.switchKey(i, at, p), nil
}

// remedyIfRevoked returns the remedy to append to an error about activating k, or "" if k is not
// revoked.
func (k *Key) remedyIfRevoked() string {
	if k.Stage != Revoked {
		return ""
	}
	return ": a revoked key cannot be reactivated; rotate to the standby key instead"
}

// switchKey activates the key at index i. If an emergency rotation was pending, it also applies the
// [OldKeyAction] to the previous key.
func (r Ring) switchKey(i int, at int64, p Policy) Ring {
	a := r.Keys[i].Algorithm
	pending, isPending := r.PendingSwitch[a]
	next := r.promoteKey(i, at)
	if !r.hasKeyInStage(a, Active) {
		next.setStandbyPublishIntervals(a)
	}
	if pending.IsEmergency() && r.Mode == FixedSlots && r.CustomerDNS.Checked {
		// Prevent an automatic rollback; see [Ring.retiredByEmergency].
		old := r.keyIndex(pending.OldKeyID)
		next.LastDeliveryBySlot[r.Keys[old].Selector] = LastDelivery{At: at}
	}
	if old := next.keyIndex(next.RollbackTarget[a]); old >= 0 && r.Mode == UniqueSelectors {
	}
	if pending.AllKeysLeaked {
		next = next.clearRollbackTarget(a)
	}
	switch {
	case !isPending || pending.Planned || pending.Drill:
		return next // without an emergency, no key is revoked early to free a slot
	case pending.OldKeyAction == ActionRevoke:
		return next.withKeyRevoked(next.keyIndex(pending.OldKeyID), at)
	case pending.OldKeyAction == ActionRevokeAfterSignersSwitch:
		next = next.revokeAfterSignersSwitch(next.keyIndex(pending.OldKeyID), at, p)
	}
	return next.revokeToFreeSlot(a, pending.OldKeyID, at)
}

// promoteKey makes the key at index i active and retires the previous active key.
func (r Ring) promoteKey(i int, at int64) Ring {
	next := r.clone()
	k := &next.Keys[i]
	k.ActivatedByBulkRotation = 0
	if r.PendingSwitch[k.Algorithm].OldKeyID != 0 {
		k.ActivatedByBulkRotation = int64(r.BulkRotation)
	}
	delete(next.RollbackTarget, k.Algorithm)
	delete(next.PendingSwitch, k.Algorithm)
	for j := range next.Keys {
		old := &next.Keys[j]
		if old.Algorithm == k.Algorithm && old.Stage == Active {
			old.Stage, old.RetiredAt = Retired, at
			next.RollbackTarget[k.Algorithm] = old.ID
		}
	}
	k.Stage = Active
	k.ActivatedAt = at
	k.RetiredAt = 0
	k.RevokeDeadline = 0
	k.RevocationPostponedUntil = 0
	delete(next.LastDeliveryBySlot, k.Selector)
	return next
}

// rollBackTo reactivates the retired key at index i, which must be the rollback target.
func (r Ring) rollBackTo(i int, at int64, p Policy) (Ring, error) {
	k := &r.Keys[i]
	if r.RollbackTarget[k.Algorithm] != k.ID {
		return Ring{}, errors.New("the key is retired and is not the active key's predecessor")
	}
	if !r.isResolvable(k) {
		// Unlike a standby, a retired key must be resolvable even in an emergency rotation.
		return Ring{}, unresolvableError(k)
	}
	if isUnconfirmedReplacement(k) {
		return Ring{}, &NotReadyError{Subject: fmt.Sprintf("retired key %q", k.Selector), Reason: "not all nodes have confirmed that they serve its record"}
	}
	_, isAutomatic := r.autoRollbackAt(k)
	if until := k.RetiredAt + seconds(p.RollbackPeriod); at > until && !isAutomatic {
		return Ring{}, fmt.Errorf("the key was retired too long ago: its rollback window of %s ended at %s; rotate to the standby key instead", p.RollbackPeriod, time.Unix(until, 0).UTC().Format(time.RFC3339))
	}
	if clearAt := r.observedRecord(k.Algorithm, k.Slot).OldAnswerExpiresAt; at < clearAt {
		return Ring{}, &NotReadyError{Subject: fmt.Sprintf("retired key %q", k.Selector), ReadyAt: clearAt}
	}
	next := r.switchKey(i, at, p)
	next.Keys[i].ActivatedByBulkRotation = 0
	delete(next.RollbackTarget, k.Algorithm) // a rollback cannot itself be rolled back
	if isAutomatic {
		// The key had been replaced for a reason, so rotate again as soon as possible.
		next = next.withPendingSwitch(k.Algorithm, PendingSwitch{OldKeyID: k.ID, OldKeyAction: ActionRetire, Planned: true})
	}
	return next, nil
}

// withKeyRevoked returns the ring with the key at index i revoked and its private key discarded.
func (r Ring) withKeyRevoked(i int, at int64) Ring {
	next := r.clone()
	k := &next.Keys[i]
	if next.Mode == FixedSlots {
		next.SlotFreeAt[k.Selector] = max(next.SlotFreeAt[k.Selector], at+k.recordTTL()+TTLOverrunMargin, k.SignerCachedUntil)
	}
	if k.Stage == Active {
		k.RetiredAt = at
	}
	if next.Mode == FixedSlots && k.ActivatedAt != 0 {
		next.LastDeliveryBySlot[k.Selector] = r.lastDeliveryOf(k)
	}
	if next.RollbackTarget[k.Algorithm] == k.ID {
		delete(next.RollbackTarget, k.Algorithm)
	}
	if next.PendingSwitch[k.Algorithm].OldKeyID == k.ID {
		delete(next.PendingSwitch, k.Algorithm)
	}
	k.Stage = Revoked
	k.RevokedAt = at
	k.RevokeDeadline = 0
	k.RevocationPostponedUntil = 0
	k.SealedPrivateKey = nil
	k.Payload = ""
	return next
}

func (r Ring) removeKey(i int, at int64, p Policy) (Ring, error) {
	k := &r.Keys[i]
	if k.Stage != Revoked {
		return Ring{}, fmt.Errorf("the key is %s, not revoked", k.Stage)
	}
	if r.hasCustomerTXTCopy(k) {
		return Ring{}, &NotReadyError{Subject: fmt.Sprintf("deletion of revoked key %q", k.Selector), Reason: "the customer's DNS still has its public key as a TXT record"}
	}
	if due := r.removalDueAt(k, p); at < due {
		return Ring{}, &NotReadyError{Subject: fmt.Sprintf("deletion of revoked key %q", k.Selector), ReadyAt: due}
	}
	next := r.clone()
	if next.Mode == UniqueSelectors {
		maps.DeleteFunc(next.RemovedAtBySelector, func(selector string, _ int64) bool { return selectorReservationExpired(selector, at) })
		next.RemovedAtBySelector[k.Selector] = at
	}
	next.RemovedLeakCachedUntil = r.cachedUntilAfterRemoval(k, at)
	next.Keys = slices.Delete(next.Keys, i, i+1)
	return next, nil
}

// finishBulkRotationIfDone resets BulkRotation if no switch is pending and every active key has a
// standby, or if the domain is scheduled for deletion.
func (r Ring) finishBulkRotationIfDone() Ring {
	if r.BulkRotation == 0 || r.DeletingSince == 0 && (len(r.PendingSwitch) > 0 || r.lacksStandby()) {
		return r
	}
	r.BulkRotation = 0
	return r
}

// lacksStandby reports whether some algorithm has an active key but no standby.
func (r Ring) lacksStandby() bool {
	for i := range r.Keys {
		if k := &r.Keys[i]; k.Stage == Active && r.standbyIndex(k.Algorithm) < 0 {
			return true
		}
	}
	return false
}
