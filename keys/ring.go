package keys

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"
)

// Stage is where a key is in its life. Values are kept in the log: never renumber.
type Stage uint8

const (
	Standby Stage = 1 // published, not signing yet
	Active  Stage = 2 // signs
	Retired Stage = 3 // published, no longer signs
	Revoked Stage = 4 // answered with an empty p= (RFC 6376 section 3.6.1)
	// A removed key is not in the ring; its selector is never used again.
)

// String is the stage's name in the API.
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

// Key is one key of a ring. Times are seconds since 1970, 0 where not reached.
type Key struct {
	ID        uint32
	Selector  string // minted name, or the slot's label: "k1"
	Slot      uint8  // 1…3 in CNAME mode, 0 for minted selectors
	Algorithm Algorithm
	Stage     Stage
	// PublicOnly: the private key is elsewhere; Sealed is empty.
	PublicOnly bool
	// Imported: brought by the operator, not from the key generator.
	Imported bool
	// Outdated: a planned rotation replaced the key, so nobody believes that it was stolen. It is only written with minted
	// selectors: with slots, stolen says it.
	RoutinelyRetired bool
	// Compromised reports that somebody who must not sign for the domain may have the private key.
	// Emergencies and [Ring.RevokeAnyway] set it, and drills do not. Nothing clears it, not even a
	// rollback. See [Ring.Exposures].
	Compromised bool

	CreatedAt   int64 // proposed with its record
	ConfirmedAt int64 // every serving node confirmed that it answers the record
	// Gap is how many seconds after ConfirmedAt a cache may still hold an older answer for the
	// name. It is 0 if nobody can have asked for the name before, the negative TTL if the name did
	// not exist, and an hour more than the slot's earlier TTL otherwise.
	PublishInterval int64
	ActivatedAt     int64
	RetiredAt       int64 // left Active
	RevokedAt       int64
	// SwitchBy is set by an emergency with ActionSwitch: the retired key is revoked at this time
	// at the latest. 0 otherwise.
	RevokeDeadline int64
	// RetiredUntil: the retired key is still in use, so it is not revoked before this time.
	InUseUntil int64
	// SignersHoldUntil: the domain was in another pool, whose policy let mail servers keep the key until this
	// time. 0: the present pool's policy counts.
	SignerCachedUntil int64
	// BroughtBy is the number of the rotation of many domains that activated the key; 0: none did.
	ActivatedByRotation int64

	Sealed  []byte // sealed compact private key; empty once revoked
	Payload string // TXT payload of the public key; empty once revoked
}

// Ring is the keys of one domain: an immutable value. Methods that change anything
// return another ring. Times are seconds since 1970.
type Ring struct {
	Mode   SelectorMode
	NextID uint32
	Keys   []Key // by ID
	// SlotFreeAt says for each slot that had a key when the last cache forgets the slot's old answer. Only
	// then can the slot get a new key. It is for slots mode alone.
	SlotFreeAt map[string]int64
	// RemovedAt has the selectors that were removed, with the time, so that none is used again: see
	// reservedFor. It is for minted mode alone.
	RemovedAt map[string]int64
	// LastGivenOut says for each slot until when nodes may have given the slot's old key to
	// mail servers. It lists only slots whose key signed and was revoked in a hurry, or replaced in an
	// emergency.
	//
	// A mail server may keep the old key and sign with it under the slot's new record. So
	// the slot's next key must wait for SignerHold after this time.
	LastDeliveries map[string]LastDelivery
	// Jitter spreads the period, -1000 to 1000 thousandths of jitterShare,
	// derived from the domain's ID: JitterOf.
	Jitter int16
	// RolledFrom has, by algorithm, the ID of the previous key, to which a rollback can return.
	RollbackTarget map[Algorithm]uint32
	// PendingSwitch are the emergencies that wait for their standby, by algorithm.
	PendingSwitch map[Algorithm]PendingSwitch
	// Rotation is the number of the rotation of many domains that the ring takes part in, until every
	// algorithm has a standby again; 0: none. It is only for counts: no step depends on it.
	BulkRotation uint32
	// LeftAt is when the domain began to leave: nothing signs, nothing new is
	// published. 0 otherwise.
	DeletingSince int64
	// DroppedUntil is until when caches may hold a compromised key that is no longer in Keys, or a
	// removed record that may have had one. It is 0 if there is neither.
	DroppedCachedUntil int64
	// Seen is what the customer's DNS shows of the keys. Append does not write it.
	Observed Observed
}

// GivenOut is until when nodes may have given a private key to mail servers.
type LastDelivery struct {
	// At is when the key stopped signing or, if Confirmed, when all nodes knew that.
	At int64
	// Confirmed: no node gives the key out after At. Otherwise, some nodes may not know yet that it stopped signing.
	Confirmed bool
}

// RingMode says how selectors are named.
type SelectorMode uint8

const (
	UniqueSelectors SelectorMode = 1 // a fresh selector for every key, never reused
	FixedSlots      SelectorMode = 2 // three fixed selectors per algorithm
)

// String is the mode's name in scenarios and errors.
func (m SelectorMode) String() string {
	switch m {
	case UniqueSelectors:
		return "minted"
	case FixedSlots:
		return "slots"
	}
	return fmt.Sprintf("ring mode %d", uint8(m))
}

// Material is what a new key brings into a ring.
type Material struct {
	Algorithm Algorithm `cbor:"1,keyasint"`
	// Selector is the name in minted mode. In slots mode it is the slot that the
	// private key was sealed for (Ring.Place) and the ring takes no other; empty,
	// the ring chooses.
	Selector   string `cbor:"2,keyasint"`
	Sealed     []byte `cbor:"3,keyasint"`
	Payload    string `cbor:"4,keyasint"`
	PublicOnly bool   `cbor:"5,keyasint"`
	Imported   bool   `cbor:"6,keyasint"`
	// ID is the key ID that the private key was sealed for. The ring refuses
	// sealed material made for another ID: nobody could ever open it. It may be 0
	// where nothing is sealed.
	ID uint32 `cbor:"7,keyasint"`
}

const (
	// slotCount is how many slots an algorithm has: active, retired, standby.
	maxSlots = 3
	// MaxKeys bounds the keys of one algorithm in minted mode. The longest
	// policy that Check allows keeps 26 in flight; the rest is room for rotations
	// by hand.
	MaxKeys = 32
	// maxSealed bounds a sealed key: the prime of a 4096-bit key and its overhead,
	// with room for a key-management service's own envelope.
	maxSealedSize = 1024
	// maxSelector is the longest selector (RFC 1035 section 2.3.4 allows a label of
	// 63; dots are allowed by RFC 6376 section 3.1).
	maxSelectorLen = 63
)

// SlotLabel is the label of a slot: k1…k3 for RSA, ke1…ke3 for Ed25519.
func SlotLabel(a Algorithm, slot uint8) string {
	if slot < 1 || slot > maxSlots {
		panic(fmt.Sprintf("keys: slot %d", slot))
	}
	if a == Ed25519 {
		return [...]string{"ke1", "ke2", "ke3"}[slot-1]
	}
	return [...]string{"k1", "k2", "k3"}[slot-1]
}

// slotOf reads what SlotLabel writes; 0 where it is no slot of the algorithm.
func parseSlotLabel(a Algorithm, label string) uint8 {
	for slot := uint8(1); slot <= maxSlots; slot++ {
		if SlotLabel(a, slot) == label {
			return slot
		}
	}
	return 0
}

// Start is the ring of a new domain, whose keys have Gap 0, because their names were never answered
// before. IDs count from 1 through active and then standby. In slots mode, the keys of an algorithm get
// its slots in this order, unless their Selector says otherwise.
//
// Usually there is one active key and at most one standby per algorithm. With no active key, all are
// standbys, and Begin chooses the one that signs first. With no keys, the ring is empty. Plan then asks for
// the first key of each algorithm.
func NewRing(mode SelectorMode, jitter int16, at int64, active, standby []Material) (Ring, error) {
	if mode != UniqueSelectors && mode != FixedSlots {
		return Ring{}, fmt.Errorf("starting ring: %s is unknown", mode)
	}
	if at <= 0 {
		return Ring{}, fmt.Errorf("starting ring: time %d is not after 1970", at)
	}
	if jitter < -1000 || jitter > 1000 {
		return Ring{}, fmt.Errorf("starting ring: jitter %d, want -1000 to 1000", jitter)
	}
	r := Ring{Mode: mode, NextID: 1, Jitter: jitter}
	for i := range active {
		key, err := r.newStandbyKey(&active[i], at)
		if err == nil && r.hasKey(key.Algorithm, Active) {
			err = fmt.Errorf("two active keys of %s", key.Algorithm)
		}
		if err != nil {
			return Ring{}, fmt.Errorf("starting ring: active key %d: %w", i+1, err)
		}
		key.Stage, key.ActivatedAt = Active, at
		r = r.appendKey(key)
	}
	for i := range standby {
		key, err := r.newStandbyKey(&standby[i], at)
		if err == nil && len(active) > 0 && r.hasKey(key.Algorithm, Standby) {
			err = fmt.Errorf("two standby keys of %s", key.Algorithm)
		}
		if err != nil {
			return Ring{}, fmt.Errorf("starting ring: standby key %d: %w", i+1, err)
		}
		r = r.appendKey(key)
	}
	return r, nil
}

// newKey checks material and makes the ring's next key of it, a standby.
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

// keyOf is newKey before it has a slot.
func (r Ring) keyFromMaterial(m *Material, at int64) (Key, error) {
	if err := m.validate(); err != nil {
		return Key{}, err
	}
	if len(m.Sealed) > 0 && m.ID != r.NextID {
		return Key{}, fmt.Errorf("private key is sealed for key %d, but the next key is %d: seal it for that (Ring.Place)", m.ID, r.NextID)
	}
	if r.NextID == 1<<32-1 {
		return Key{}, errors.New("key IDs are used up")
	}
	return Key{
		ID: r.NextID, Selector: m.Selector, Algorithm: m.Algorithm, Stage: Standby,
		PublicOnly: m.PublicOnly, Imported: m.Imported, CreatedAt: at,
		Sealed: m.Sealed, Payload: m.Payload,
	}, nil
}

func (m *Material) validate() error {
	switch {
	case !m.Algorithm.isValid():
		return fmt.Errorf("%s is unknown", m.Algorithm)
	case m.Payload == "" || m.Payload == RevokedPayload(m.Algorithm):
		return errors.New("no payload")
	case len(m.Payload) > maxPayloadSize:
		return fmt.Errorf("payload of %d bytes, at most %d", len(m.Payload), maxPayloadSize)
	case len(m.Sealed) > maxSealedSize:
		return fmt.Errorf("sealed key of %d bytes, at most %d", len(m.Sealed), maxSealedSize)
	case m.PublicOnly && len(m.Sealed) > 0:
		return errors.New("public-only key with a sealed private key")
	case !m.PublicOnly && len(m.Sealed) == 0:
		return errors.New("no sealed private key: set public-only where it is kept elsewhere")
	}
	return nil
}

// mintable refuses a selector that is malformed, in use, or was used before.
func (r Ring) checkUniqueSelector(m *Material) error {
	if err := CheckSelector(m.Selector); err != nil {
		return err
	}
	if _, ok := r.KeyBySelector(m.Selector); ok {
		return fmt.Errorf("selector %q is in use", m.Selector)
	}
	if _, ok := r.RemovedAt[m.Selector]; ok {
		return fmt.Errorf("selector %q was used before: mint another", m.Selector)
	}
	count := r.countKeys(m.Algorithm)
	if len(r.RemovedAt)+len(r.Keys) >= maxReservedSelectors {
		return fmt.Errorf("%d selectors used of late, the most a domain keeps: wait a month", len(r.RemovedAt))
	}
	if count >= MaxKeys {
		return fmt.Errorf("%d keys of %s, the most a domain keeps: wait until one is removed", count, m.Algorithm)
	}
	return nil
}

// NotReady is why a step is refused that fits the ring but not yet the time.
type NotReadyError struct {
	ReadyAt int64  // when it can be done; 0 where that is not known yet
	Subject string // what is waited for: "standby 2611-abcdef"
	Reason  string // further words where the time is not known; may be empty
}

// Error says what is waited for, and until when.
func (e *NotReadyError) Error() string {
	if e.ReadyAt == 0 {
		if e.Reason == "" {
			return e.Subject + " is not free yet"
		}
		return e.Subject + " is not ready: " + e.Reason
	}
	return fmt.Sprintf("%s is not ready before %s", e.Subject, time.Unix(e.ReadyAt, 0).UTC().Format(time.RFC3339))
}

// LastReplaced is the key of an algorithm that another one replaced last, or is about to replace.
func (r Ring) LastReplacedKey(a Algorithm) (last Key, ok bool) {
	if pending, isPending := r.PendingSwitch[a]; isPending {
		return r.KeyByID(pending.KeyID)
	}
	for _, k := range r.Keys {
		if k.Algorithm == a && k.Stage != Active && k.RetiredAt != 0 && k.RetiredAt >= last.RetiredAt {
			last = k
		}
	}
	return last, last.ID != 0
}

// with is the ring with one more key.
func (r Ring) appendKey(k Key) Ring {
	r.Keys = append(slices.Clip(r.Keys), k)
	r.NextID = k.ID + 1
	return r
}

// Active is the signing key of an algorithm, if any.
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

// Signing are the keys that sign here, one an algorithm, RSA first.
func (r Ring) SigningKeys() (list []Key) {
	for _, a := range []Algorithm{RSA2048, Ed25519} {
		if k, ok := r.ActiveKey(a); ok && !k.PublicOnly {
			list = append(list, k)
		}
	}
	return list
}

// Standby is the standby of an algorithm, if any: the key that signs next. A public-only key never is.
// In slots mode, neither is a key that receivers cannot find.
func (r Ring) StandbyKey(a Algorithm) (Key, bool) {
	i := r.standbyIndex(a)
	if i < 0 || r.Mode == FixedSlots && !r.isResolvable(&r.Keys[i]) {
		return Key{}, false
	}
	return r.Keys[i], true
}

// standby is the index of the key that signs next, or would if receivers found it; -1: there is none.
// Of several, it is the one that is ready first.
func (r *Ring) standbyIndex(a Algorithm) int {
	best, bestAt := -1, int64(0)
	for i := range r.Keys {
		k := &r.Keys[i]
		if k.Algorithm != a || !k.isStandby() {
			continue
		}
		at := r.readyAt(k)
		sooner := best < 0 || at != 0 && (bestAt == 0 || at < bestAt)
		if sooner || at == 0 && bestAt == 0 && r.isResolvable(k) && !r.isResolvable(&r.Keys[best]) {
			best, bestAt = i, at
		}
	}
	return best
}

// has says whether Active or Standby finds a key.
func (r Ring) hasKey(a Algorithm, s Stage) bool {
	if s == Active {
		return r.activeIndex(a) >= 0
	}
	_, ok := r.StandbyKey(a)
	return ok
}

// ByID finds a key.
func (r Ring) KeyByID(id uint32) (Key, bool) {
	for i := range r.Keys {
		if r.Keys[i].ID == id {
			return r.Keys[i], true
		}
	}
	return Key{}, false
}

// BySelector finds a key.
func (r Ring) KeyBySelector(selector string) (Key, bool) {
	for i := range r.Keys {
		if r.Keys[i].Selector == selector {
			return r.Keys[i], true
		}
	}
	return Key{}, false
}

// index is the place of a key; -1 where it is gone.
func (r Ring) keyIndex(id uint32) int {
	for i := range r.Keys {
		if r.Keys[i].ID == id {
			return i
		}
	}
	return -1
}

// clone is a copy that may be changed before it is handed out.
func (r Ring) clone() Ring {
	r.Keys = slices.Clone(r.Keys)
	if r.Mode == FixedSlots {
		r.SlotFreeAt = cloneMap(r.SlotFreeAt)
	} else {
		r.RemovedAt = cloneMap(r.RemovedAt)
	}
	r.RollbackTarget, r.LastDeliveries = cloneMap(r.RollbackTarget), cloneMap(r.LastDeliveries)
	r.PendingSwitch = maps.Clone(r.PendingSwitch)
	return r
}

// roomy copies a map that gets one more entry soon. The copy is never nil.
func cloneMap[K comparable, V any](m map[K]V) map[K]V {
	out := make(map[K]V, len(m)+1)
	maps.Copy(out, m)
	return out
}
