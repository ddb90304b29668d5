package keys

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"
)

// A Stage is a key's position in its life cycle. The values are stored in the log, so they must
// never change.
type Stage uint8

const (
	Standby Stage = 1 // published, but not signing yet
	Active  Stage = 2 // signing
	Retired Stage = 3 // still published, but no longer signing
	Revoked Stage = 4 // published with an empty p= tag (RFC 6376, section 3.6.1)
	// There is no stage for removed keys, because they are not in the ring.
)

// String returns the stage's name in the API.
func (s Stage) String() string {
	switch s {
	case Standby:
		return "standby"
	case Active:
		return "active"
	case Retired:
		return "retired"
	case Revoked:
		return "revoked"
	}
	return fmt.Sprintf("stage %d", uint8(s))
}

// A Key is one DKIM key in a [Ring]. Times are in Unix seconds, and zero means not set.
type Key struct {
	ID        uint32
	Selector  string // a unique selector, or a slot label such as "k1"
	Slot      uint8  // 1 to 3 with fixed slots, 0 with unique selectors
	Algorithm Algorithm
	Stage     Stage
	// Imported is set if the operator supplied the key.
	Imported bool
	// Compromised is set if an unauthorized party may have the private key. Emergency rotations and
	// [Ring.ForceRevoke] set it, and drills do not. Nothing clears it, not even a rollback. See
	// [Ring.Exposures].
	Compromised bool

	CreatedAt     int64 // when the key and its record were proposed
	ServedByAllAt int64 // when all serving nodes had confirmed that they serve the record
	// PublishInterval is the number of seconds after ServedByAllAt for which caches may still hold
	// an older answer for the selector (the publication interval of RFC 7583). It is 0 if no
	// verifier can have queried the selector, [UniqueSelectorPublishInterval] if the selector did
	// not exist, and otherwise at least the slot's earlier TTL plus [TTLOverrunMargin].
	PublishInterval int64
	ActivatedAt     int64
	RetiredAt       int64 // when the key stopped being active
	RevokedAt       int64
	// RevokeDeadline is the latest time at which the retired key is revoked. Only an emergency
	// rotation with [ActionRevokeAfterSignersSwitch] sets it.
	RevokeDeadline int64
	// RevocationPostponedUntil is the time to which the revocation of the retired key was
	// postponed, because the key was still in use.
	RevocationPostponedUntil int64
	// SignerCachedUntil is the time until which signers may cache the key under the policy of the
	// domain's previous pool. If it is 0, only the current policy applies.
	SignerCachedUntil int64
	// ActivatedByBulkRotation is the number of the bulk rotation that activated the key, or 0 if
	// none did.
	ActivatedByBulkRotation int64

	SealedPrivateKey []byte // sealed compact private key; empty once revoked
	Payload          string // TXT payload of the public key; empty once revoked
}

// A Ring is the immutable set of one domain's DKIM keys. Methods that make a change return a new
// Ring. Times are in Unix seconds.
type Ring struct {
	Mode   SelectorMode
	NextID uint32
	Keys   []Key // sorted by ID
	// SlotFreeAt holds, for each slot that has had a key, the time at which its old record expires
	// from the last cache. The slot cannot get a new key before then. It is used only with fixed
	// slots.
	SlotFreeAt map[string]int64
	// RemovedAtBySelector holds the removal time of each removed selector, to prevent its reuse;
	// see [selectorReservationMonths]. It is used only with unique selectors.
	RemovedAtBySelector map[string]int64
	// LastDeliveryBySlot holds, by slot, the last time at which nodes may have delivered the slot's
	// previous key to a signer. It lists only slots whose key has signed and was then revoked early
	// or replaced in an emergency.
	//
	// A signer that has cached the previous key could sign with it under the slot's new record. The
	// slot's next key must therefore wait for [Policy.SignerCacheTTL] after this time.
	LastDeliveryBySlot map[string]LastDelivery
	// PeriodJitter adjusts the rotation period by -1000 to 1000 thousandths of [maxJitterFraction].
	// See [JitterForID].
	PeriodJitter int16
	// RollbackTarget holds, by algorithm, the ID of the previous key, which a rollback reactivates.
	RollbackTarget map[Algorithm]uint32
	// PendingSwitch holds, by algorithm, the requested key switches that are waiting for a standby.
	PendingSwitch map[Algorithm]PendingSwitch
	// BulkRotation is the number of the bulk rotation that the ring is part of, or 0. It is reset
	// when every algorithm has a standby again. It is used only to report progress, and no step
	// depends on it.
	BulkRotation uint32
	// DeletingSince is the time at which the domain was scheduled for deletion, or 0. While it is
	// set, no key signs and no new key is published.
	DeletingSince int64
	// RemovedLeakCachedUntil is the time until which caches may hold a compromised key that is no
	// longer in Keys, or a removed record that may have contained one. It is 0 if there is neither.
	RemovedLeakCachedUntil int64
	// CustomerDNS is the result of the last check of the customer's DNS. [Ring.AppendEncoded] omits
	// it.
	CustomerDNS CustomerDNS
}

// A LastDelivery is the last time at which a node may have delivered a private key to a signer.
type LastDelivery struct {
	// At is when the key stopped being active or, if Confirmed is set, when all nodes had applied
	// that change.
	At int64
	// Confirmed is set if no node can have delivered the key after At. Otherwise a lagging node may
	// still consider the key active.
	Confirmed bool
}

// A SelectorMode determines how a ring's keys get their selectors.
type SelectorMode uint8

const (
	UniqueSelectors SelectorMode = 1 // every key gets a new selector, which is never reused
	FixedSlots      SelectorMode = 2 // keys rotate through two or three fixed selectors per algorithm
)

// String returns the mode's name in errors and test scenarios.
func (m SelectorMode) String() string {
	switch m {
	case UniqueSelectors:
		return "minted"
	case FixedSlots:
		return "slots"
	}
	return fmt.Sprintf("ring mode %d", uint8(m))
}

// Material is the sealed private key and the public key with which a new key is added to a [Ring].
type Material struct {
	Algorithm Algorithm `cbor:"1,keyasint"`
	// Selector is the key's selector. With fixed slots, it is the slot for which the private key
	// was sealed (see [Ring.NextIDAndSelector]), and the ring uses no other. If it is empty, the
	// ring chooses a slot.
	Selector         string `cbor:"2,keyasint"`
	SealedPrivateKey []byte `cbor:"3,keyasint"`
	Payload          string `cbor:"4,keyasint"`
	Imported         bool   `cbor:"6,keyasint"`
	// SealedForKeyID is the key ID for which the private key was sealed. The ring rejects material
	// sealed for any ID but its next one, because the key could never be opened.
	SealedForKeyID uint32 `cbor:"7,keyasint"`
}

const (
	// maxSlotsPerAlgorithm is the largest number of slots per algorithm: one each for the active,
	// retired and standby keys.
	maxSlotsPerAlgorithm = 3
	// MaxKeysPerAlgorithm limits the keys per algorithm in a ring with unique selectors. The most
	// demanding policy that [Policy.Check] allows needs 26, and the rest is for manual rotations.
	MaxKeysPerAlgorithm = 32
	// maxSealedSize limits the size of a sealed key in bytes. It allows for the prime of a 4096-bit
	// key, [SealedOverhead], and the envelope of a key management service.
	maxSealedSize = 1024
	// maxSelectorLen limits a selector to the length of one DNS label (RFC 1035, section 2.3.4),
	// even if it contains dots (RFC 6376, section 3.1).
	maxSelectorLen = 63
)

// SlotLabel returns the selector of a slot: k1 to k3 for RSA, and ke1 to ke3 for Ed25519. It panics
// if slot is out of range.
func SlotLabel(a Algorithm, slot uint8) string {
	if slot < 1 || slot > maxSlotsPerAlgorithm {
		panic(fmt.Sprintf("keys: invalid slot %d", slot))
	}
	if a == Ed25519 {
		return [...]string{"ke1", "ke2", "ke3"}[slot-1]
	}
	return [...]string{"k1", "k2", "k3"}[slot-1]
}

// parseSlotLabel is the inverse of [SlotLabel]. It returns 0 if label is not a slot of algorithm a.
func parseSlotLabel(a Algorithm, label string) uint8 {
	for slot := uint8(1); slot <= maxSlotsPerAlgorithm; slot++ {
		if SlotLabel(a, slot) == label {
			return slot
		}
	}
	return 0
}

// NewRing returns the ring of a new domain. Its keys have no publish interval, because their
// selectors have never been queried. IDs are assigned from 1, first to active and then to standby.
// With fixed slots, keys get their algorithm's slots in the same order, unless their Selector names
// one.
//
// Usually there is one active key and at most one standby per algorithm. If active is empty,
// [Ring.ActivateFirstKeys] later chooses among the standbys. If both lists are empty,
// [Ring.PlannedSteps] asks for the first key of each algorithm.
func NewRing(mode SelectorMode, jitter int16, at int64, active, standby []Material) (Ring, error) {
	if mode != UniqueSelectors && mode != FixedSlots {
		return Ring{}, fmt.Errorf("creating ring: %s is unknown", mode)
	}
	if at <= 0 {
		return Ring{}, fmt.Errorf("creating ring: time %d is not after 1970", at)
	}
	if jitter < -1000 || jitter > 1000 {
		return Ring{}, fmt.Errorf("creating ring: jitter %d, want -1000 to 1000", jitter)
	}
	r := Ring{Mode: mode, NextID: 1, PeriodJitter: jitter}
	for i := range active {
		key, err := r.newStandbyKey(&active[i], at)
		if err == nil && r.hasKeyInStage(key.Algorithm, Active) {
			err = fmt.Errorf("two active keys of %s", key.Algorithm)
		}
		if err != nil {
			return Ring{}, fmt.Errorf("creating ring: active key %d: %w", i+1, err)
		}
		key.Stage, key.ActivatedAt = Active, at
		r = r.appendKey(key)
	}
	for i := range standby {
		key, err := r.newStandbyKey(&standby[i], at)
		if err == nil && len(active) > 0 && r.hasKeyInStage(key.Algorithm, Standby) {
			err = fmt.Errorf("two standby keys of %s", key.Algorithm)
		}
		if err != nil {
			return Ring{}, fmt.Errorf("creating ring: standby key %d: %w", i+1, err)
		}
		r = r.appendKey(key)
	}
	return r, nil
}

// newStandbyKey validates m and returns it as a standby with the ring's next ID and a selector. It
// does not add the key to the ring.
func (r Ring) newStandbyKey(m *Material, at int64) (Key, error) {
	key, err := r.keyFromMaterial(m, at)
	if err != nil {
		return Key{}, err
	}
	if r.Mode == UniqueSelectors {
		return key, r.checkUniqueSelector(m)
	}
	slot, err := r.chooseSlot(m.Algorithm, m.Selector, at)
	if err != nil {
		return Key{}, err
	}
	key.Slot, key.Selector = slot, SlotLabel(m.Algorithm, slot)
	return key, nil
}

// keyFromMaterial is like [Ring.newStandbyKey], but neither checks the selector nor assigns a slot.
func (r Ring) keyFromMaterial(m *Material, at int64) (Key, error) {
	if err := m.validate(); err != nil {
		return Key{}, err
	}
	if m.SealedForKeyID != r.NextID {
		return Key{}, fmt.Errorf("private key is sealed for key %d, but the next key is %d: use Ring.NextPlacement", m.SealedForKeyID, r.NextID)
	}
	if r.NextID == 1<<32-1 {
		return Key{}, errors.New("key IDs are exhausted")
	}
	return Key{
		ID: r.NextID, Selector: m.Selector, Algorithm: m.Algorithm, Stage: Standby,
		Imported: m.Imported, CreatedAt: at,
		SealedPrivateKey: m.SealedPrivateKey, Payload: m.Payload,
	}, nil
}

func (m *Material) validate() error {
	switch {
	case !m.Algorithm.isValid():
		return fmt.Errorf("%s is unknown", m.Algorithm)
	case m.Payload == "" || m.Payload == RevokedPayload(m.Algorithm):
		return errors.New("no payload")
	case len(m.Payload) > maxTXTPayloadSize:
		return fmt.Errorf("payload of %d bytes exceeds the limit of %d", len(m.Payload), maxTXTPayloadSize)
	case len(m.SealedPrivateKey) > maxSealedSize:
		return fmt.Errorf("sealed key of %d bytes exceeds the limit of %d", len(m.SealedPrivateKey), maxSealedSize)
	case len(m.SealedPrivateKey) == 0:
		return errors.New("no sealed private key")
	}
	return nil
}

// checkUniqueSelector returns an error if m's selector is malformed, in use or used before, or if
// the ring is full.
func (r Ring) checkUniqueSelector(m *Material) error {
	if err := CheckSelector(m.Selector); err != nil {
		return err
	}
	if _, ok := r.KeyBySelector(m.Selector); ok {
		return fmt.Errorf("selector %q is in use", m.Selector)
	}
	if _, ok := r.RemovedAtBySelector[m.Selector]; ok {
		return fmt.Errorf("selector %q was used before: choose another", m.Selector)
	}
	count := r.countKeys(m.Algorithm)
	if len(r.RemovedAtBySelector)+len(r.Keys) >= maxReservedSelectors {
		return fmt.Errorf("the domain has too many recently used selectors (%d): try again in a month", len(r.RemovedAtBySelector))
	}
	if count >= MaxKeysPerAlgorithm {
		return fmt.Errorf("the domain has reached the limit of %d %s keys: wait until a revoked key is deleted", count, m.Algorithm)
	}
	return nil
}

// A NotReadyError reports that a step is valid for the ring, but cannot be applied yet.
type NotReadyError struct {
	ReadyAt int64  // when the step becomes possible, or 0 if unknown
	Subject string // the key or step that is not ready, such as `standby "2611-abcdef"`
	Reason  string // optional explanation, used if ReadyAt is 0
}

func (e *NotReadyError) Error() string {
	if e.ReadyAt == 0 {
		if e.Reason == "" {
			return e.Subject + " is not available yet"
		}
		return e.Subject + " is not ready: " + e.Reason
	}
	return fmt.Sprintf("%s is not ready until %s", e.Subject, time.Unix(e.ReadyAt, 0).UTC().Format(time.RFC3339))
}

// LastReplacedKey returns the key of algorithm a that a pending switch will replace or, if there is
// no such switch, the key that was retired last.
func (r Ring) LastReplacedKey(a Algorithm) (last Key, ok bool) {
	if pending, isPending := r.PendingSwitch[a]; isPending {
		return r.KeyByID(pending.OldKeyID)
	}
	for _, k := range r.Keys {
		if k.Algorithm == a && k.Stage != Active && k.RetiredAt != 0 && k.RetiredAt >= last.RetiredAt {
			last = k
		}
	}
	return last, last.ID != 0
}

// appendKey returns the ring with k added and NextID advanced.
func (r Ring) appendKey(k Key) Ring {
	r.Keys = append(slices.Clip(r.Keys), k)
	r.NextID = k.ID + 1
	return r
}

// ActiveKey returns the active key of algorithm a, and reports whether there is one.
func (r Ring) ActiveKey(a Algorithm) (Key, bool) {
	if i := r.activeIndex(a); i >= 0 {
		return r.Keys[i], true
	}
	return Key{}, false
}

func (r *Ring) activeIndex(a Algorithm) int {
	for i := range r.Keys {
		if r.Keys[i].Algorithm == a && r.Keys[i].Stage == Active {
			return i
		}
	}
	return -1
}

// SigningKeys returns the active keys, at most one per algorithm, with RSA first.
func (r Ring) SigningKeys() (list []Key) {
	for _, a := range []Algorithm{RSA2048, Ed25519} {
		if k, ok := r.ActiveKey(a); ok {
			list = append(list, k)
		}
	}
	return list
}

// StandbyKey returns the key of algorithm a that will sign next, and reports whether there is one.
// With fixed slots, it ignores keys that verifiers cannot resolve.
func (r Ring) StandbyKey(a Algorithm) (Key, bool) {
	i := r.standbyIndex(a)
	if i < 0 || r.Mode == FixedSlots && !r.isResolvable(&r.Keys[i]) {
		return Key{}, false
	}
	return r.Keys[i], true
}

// standbyIndex returns the index of the standby of algorithm a that is ready first, or -1 if there
// is none. Unlike [Ring.StandbyKey], it falls back to a key that verifiers cannot resolve.
func (r *Ring) standbyIndex(a Algorithm) int {
	best, bestAt := -1, int64(0)
	for i := range r.Keys {
		k := &r.Keys[i]
		if k.Algorithm != a || k.Stage != Standby {
			continue
		}
		at := r.activatableAt(k)
		sooner := best < 0 || at != 0 && (bestAt == 0 || at < bestAt)
		if sooner || at == 0 && bestAt == 0 && r.isResolvable(k) && !r.isResolvable(&r.Keys[best]) {
			best, bestAt = i, at
		}
	}
	return best
}

// hasKeyInStage reports whether algorithm a has a key in stage s, which must be Active or Standby.
func (r Ring) hasKeyInStage(a Algorithm, s Stage) bool {
	if s == Active {
		return r.activeIndex(a) >= 0
	}
	_, ok := r.StandbyKey(a)
	return ok
}

// KeyByID returns the key with the given ID, and reports whether it exists.
func (r Ring) KeyByID(id uint32) (Key, bool) {
	for i := range r.Keys {
		if r.Keys[i].ID == id {
			return r.Keys[i], true
		}
	}
	return Key{}, false
}

// KeyBySelector returns the key with the given selector, and reports whether it exists.
func (r Ring) KeyBySelector(selector string) (Key, bool) {
	for i := range r.Keys {
		if r.Keys[i].Selector == selector {
			return r.Keys[i], true
		}
	}
	return Key{}, false
}

// keyIndex returns the index in r.Keys of the key with the given ID, or -1 if there is none.
func (r Ring) keyIndex(id uint32) int {
	for i := range r.Keys {
		if r.Keys[i].ID == id {
			return i
		}
	}
	return -1
}

// clone returns a copy of r that the caller may modify.
func (r Ring) clone() Ring {
	r.Keys = slices.Clone(r.Keys)
	if r.Mode == FixedSlots {
		r.SlotFreeAt = cloneMap(r.SlotFreeAt)
	} else {
		r.RemovedAtBySelector = cloneMap(r.RemovedAtBySelector)
	}
	r.RollbackTarget = cloneMap(r.RollbackTarget)
	r.LastDeliveryBySlot = cloneMap(r.LastDeliveryBySlot)
	r.PendingSwitch = maps.Clone(r.PendingSwitch)
	return r
}

// cloneMap returns a non-nil copy of m with capacity for one more entry.
func cloneMap[K comparable, V any](m map[K]V) map[K]V {
	out := make(map[K]V, len(m)+1)
	maps.Copy(out, m)
	return out
}
