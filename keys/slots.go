package keys

import (
	"fmt"
	"math"
	"slices"
)

// slotRank says how good a free slot is for a new key. The lowest is the best.
type slotRank uint8

const (
	rankHasCNAME  slotRank = iota // the customer's DNS has an alias to the slot
	rankNoRecord                  // it has nothing there; the customer can paste a key once it exists
	rankPastedKey                 // it has the public key of an old key, which the customer must replace
	rankUnusable                  // worse than any
)

func (r *Ring) rankSlot(a Algorithm, slot uint8) slotRank {
	switch rec := r.observedRecord(a, slot); {
	case rec.TXTKeyID != 0:
		return rankPastedKey
	case !rec.Found:
		return rankNoRecord
	}
	return rankHasCNAME
}

// otherFound says whether the customer's DNS points to a slot that the next key can get: it is free, or
// will be when an old key has left it, or the next key is there already.
func (r *Ring) hasSpareSlot(a Algorithm) bool { return r.hasSpareSlotBy(a, false, math.MaxInt64) }

// otherSlot is otherFound. With down, slots in a platform zone that is down count too: the customer has done
// their part. If caches forget only after clearBy what the customer's DNS had at a slot, it does not count.
func (r *Ring) hasSpareSlotBy(a Algorithm, includeDown bool, deadline int64) bool {
	for slot := uint8(1); slot <= r.numSlots(); slot++ {
		k, used := r.KeyBySelector(SlotLabel(a, slot))
		hasCNAME := r.rankSlot(a, slot) == rankHasCNAME || includeDown && r.observedRecord(a, slot).PlatformZoneDown
		if hasCNAME && r.observedRecord(a, slot).CacheClearAt <= deadline && (!used || k.isStandby() || k.Stage == Retired || k.Stage == Revoked) {
			return true
		}
	}
	return false
}

// worstRank is the worst slot that may get a new key now. Usually the customer's DNS must lead there.
// But a customer can only paste a key that exists. So if no other slot is found, one key is made for a
// slot that is not.
func (r *Ring) worstUsableRank(a Algorithm) slotRank {
	isUnresolvableStandby := func(k Key) bool { return k.Algorithm == a && k.isStandby() && !r.isResolvable(&k) }
	if !r.Observed.Checked || r.hasSpareSlot(a) || slices.ContainsFunc(r.Keys, isUnresolvableStandby) {
		return rankHasCNAME
	}
	return rankPastedKey
}

// slotFor finds the slot for a new key: the wanted one, or the best that is empty and past every
// cache.
func (r Ring) chooseSlot(a Algorithm, wanted string, at int64) (uint8, error) {
	if slot := parseSlotLabel(a, wanted); wanted != "" && (slot == 0 || slot > r.numSlots()) {
		return 0, fmt.Errorf("selector %q is no slot of %s, want %s to %s", truncateForError(wanted), a, SlotLabel(a, 1), SlotLabel(a, r.numSlots()))
	}
	notReady := NotReadyError{Subject: fmt.Sprintf("a slot of %s", a)}
	worst := r.worstUsableRank(a)
	best, bestRank := uint8(0), rankUnusable
	clearAt := func(slot uint8) int64 { return max(at, r.observedRecord(a, slot).CacheClearAt) }
	for slot := uint8(1); slot <= r.numSlots(); slot++ {
		label, rank := SlotLabel(a, slot), r.rankSlot(a, slot)
		if wanted != "" && label != wanted {
			continue
		}
		if rank > worst && wanted == "" {
			notReady.Reason = "the customer's DNS does not have the record of a free one"
			continue
		}
		k, used := r.KeyBySelector(label)
		freeAt := r.SlotFreeAt[label]
		if !used && freeAt <= at {
			if rank < bestRank || rank == bestRank && clearAt(slot) < clearAt(best) {
				best, bestRank = slot, rank
			}
			continue
		}
		if used && (k.Stage != Revoked || r.isTXTKey(&k)) {
			continue
		}
		// A revoked key is removed, and its slot empty, once it has left all caches.
		if freeAt = max(freeAt, at); notReady.ReadyAt == 0 || freeAt < notReady.ReadyAt {
			notReady.ReadyAt = freeAt
		}
	}
	if best != 0 {
		return best, nil
	}
	if wanted != "" {
		notReady.Subject = "slot " + wanted
	}
	return 0, &notReady
}

// Place is where a ring puts its next key: what a private key is sealed for.
type Placement struct {
	ID       uint32
	Selector string // empty in minted mode: the caller mints one
}

// Place says where StepPublish of an algorithm would put the key.
func (r Ring) NextPlacement(a Algorithm, at int64) (Placement, error) {
	if r.Mode == UniqueSelectors {
		return Placement{ID: r.NextID}, nil
	}
	if i := r.keyToReplaceInPlace(a); i >= 0 {
		return Placement{ID: r.NextID, Selector: r.Keys[i].Selector}, nil
	}
	slot, err := r.chooseSlot(a, "", at)
	if err != nil {
		return Placement{}, err
	}
	return Placement{ID: r.NextID, Selector: SlotLabel(a, slot)}, nil
}

// laterKey is newKey for a ring that has had keys before: names may be in caches.
func (r Ring) newSuccessorKey(m *Material, at int64) (Key, error) {
	key, err := r.newStandbyKey(m, at)
	if err != nil {
		return Key{}, err
	}
	if r.Mode == UniqueSelectors && reservationExpired(key.Selector, at) {
		return Key{}, fmt.Errorf("selector %q is of a month long past and may have been used: mint another", key.Selector)
	}
	key.PublishInterval = r.publishInterval(key.Selector)
	return key, nil
}

// isFirst says whether a new key may be the first of its algorithm that signs, at a name that nobody was told
// before.
func (r Ring) isFirstKey(a Algorithm, selector string) bool {
	_, used := r.SlotFreeAt[selector]
	return !used && !r.hasEverSigned(a)
}

// signed says whether a key of an algorithm signs, or did before.
func (r Ring) hasEverSigned(a Algorithm) bool {
	return slices.ContainsFunc(r.Keys, func(k Key) bool { return k.Algorithm == a && k.ActivatedAt != 0 })
}

// gap is how long caches hold what a name answers before its next key.
func (r Ring) publishInterval(selector string) int64 {
	if r.Mode == UniqueSelectors {
		return UniquePublishInterval
	}
	// A slot that was used answers a short empty p= by now, but nobody has
	// confirmed since when: its key may have been served up to this moment.
	if _, used := r.SlotFreeAt[selector]; used {
		return TTLLong + TTLOverrunMargin
	}
	return TTLShort + TTLOverrunMargin
}

// publishAt is when an algorithm is due to get its first key, or a standby.
func (r Ring) publishDueAt(a Algorithm, p Policy) (int64, bool) {
	count, latest := 0, int64(0)
	for i := range r.Keys {
		if k := &r.Keys[i]; k.Algorithm == a {
			count++
			latest = max(latest, k.ActivatedAt)
		}
	}
	switch {
	case r.keyToReplaceInPlace(a) >= 0:
		return latest, true
	case r.DeletingSince != 0 || r.hasKey(a, Standby) || count == 0 && !slices.Contains(p.Algorithms, a):
		return 0, false
	case r.Mode == UniqueSelectors:
		return latest, count < MaxKeys
	}
	free, worst, best := int64(0), r.worstUsableRank(a), rankUnusable
	for slot := uint8(1); slot <= r.numSlots(); slot++ {
		label, rank := SlotLabel(a, slot), r.rankSlot(a, slot)
		if _, used := r.KeyBySelector(label); used || rank > worst || rank > best {
			continue
		}
		if freeAt := r.SlotFreeAt[label]; rank < best || freeAt < free {
			free, best = freeAt, rank
		}
	}
	return max(latest, free), best != rankUnusable
}

// freeSlot makes room for a standby: if no slot that the customer's DNS points to is free, it revokes
// the key that has been retired longest in one. It never revokes the key with the ID spared.
func (r Ring) revokeToFreeSlot(a Algorithm, keepID uint32, at int64) Ring {
	if r.Mode != FixedSlots {
		return r
	}
	oldest := -1
	for slot := uint8(1); slot <= r.numSlots(); slot++ {
		if r.rankSlot(a, slot) != rankHasCNAME {
			continue
		}
		k, used := r.KeyBySelector(SlotLabel(a, slot))
		if !used || k.Stage == Revoked {
			return r
		}
		if k.Stage == Retired && k.ID != keepID && (oldest < 0 || k.RetiredAt < r.Keys[oldest].RetiredAt) {
			oldest = r.keyIndex(k.ID)
		}
	}
	if oldest < 0 {
		return r
	}
	return r.withKeyRevoked(oldest, at)
}

// inPlace is the index of a stolen key that the next key replaces in its own slot; -1: there is none.
//
// That happens only in an emergency, if the customer's DNS points to no other slot, or if caches keep for
// long what it had there. Otherwise the stolen key would sign on, or be revoked with nothing to follow it.
// If the customer pasted the key, replacing it here would change nothing for receivers.
func (r *Ring) keyToReplaceInPlace(a Algorithm) int {
	pending := r.PendingSwitch[a]
	if r.Mode != FixedSlots || !r.Observed.Checked || r.DeletingSince != 0 || !pending.IsEmergency() || pending.OldKeyAction == ActionRetire {
		return -1
	}
	i := r.keyIndex(pending.KeyID)
	if i < 0 || r.Keys[i].Stage != Active || r.isTXTKey(&r.Keys[i]) || r.hasSpareSlotInTime(a, pending.CacheDeadline) {
		return -1
	}
	return i
}

// otherSoon says whether the next key can get another slot than the active one's, of which caches forget
// by a given time what the customer's DNS had there. If there is a standby, its slot decides.
func (r *Ring) hasSpareSlotInTime(a Algorithm, deadline int64) bool {
	if k, ok := r.StandbyKey(a); ok {
		return r.observedRecord(a, k.Slot).CacheClearAt <= deadline
	}
	return r.hasSpareSlotBy(a, false, deadline)
}

// replaceInPlace gives a stolen key's slot to the next key, which signs at once. Until all nodes have
// confirmed its record, and caches and mail servers have forgotten the old key, receivers may not
// verify it: see VerifiableAt.
func (r Ring) replaceInPlace(i int, m *Material, at int64) (Ring, error) {
	old := &r.Keys[i]
	if m.Selector != "" && m.Selector != old.Selector {
		return Ring{}, fmt.Errorf("it is sealed for %q, but it replaces the stolen key at %q: seal it for that (Ring.Place)", truncateForError(m.Selector), old.Selector)
	}
	key, err := r.keyFromMaterial(m, at)
	if err != nil {
		return Ring{}, err
	}
	key.Slot, key.Selector = old.Slot, old.Selector
	key.Stage, key.ActivatedAt, key.PublishInterval = Active, at, TTLLong+TTLOverrunMargin
	key.ActivatedByRotation = int64(r.BulkRotation)
	next := r.clone()
	next.LastDeliveries[old.Selector] = LastDelivery{At: at}
	delete(next.RollbackTarget, old.Algorithm)
	delete(next.PendingSwitch, old.Algorithm)
	next.DroppedCachedUntil = r.cachedUntilAfterDrop(old, at)
	next.Keys = slices.Delete(next.Keys, i, i+1)
	return next.appendKey(key).finishBulkRotationIfDone(), nil
}
