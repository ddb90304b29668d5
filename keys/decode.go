package keys

import (
	"errors"
	"fmt"
	"slices"
	"unsafe"
)

// DecodeRing decodes a ring encoded by [Ring.AppendEncoded]. It calls payload for each key that is
// not revoked, to get the TXT payload served for the key's selector. The result's selectors and
// sealed keys share memory with b, so the caller must not modify the sealed keys.
func DecodeRing(b string, payload func(selector string) string) (Ring, error) {
	return Ring{}.DecodeReusing(b, payload)
}

// DecodeReusing is like [DecodeRing], but reuses the memory of old, which must no longer be in use.
func (old Ring) DecodeReusing(b string, payload func(selector string) string) (Ring, error) {
	d := ringDecoder{unread: b}
	r, err := d.readRing(old, payload)
	if err != nil {
		return Ring{}, fmt.Errorf("decoding ring at byte %d: %w", len(b)-len(d.unread), err)
	}
	if err := r.validate(); err != nil {
		return Ring{}, fmt.Errorf("decoding ring: %w", err)
	}
	return r, nil
}

// A ringDecoder reads the fields of an encoded ring in order. It keeps the first error.
type ringDecoder struct {
	unread string
	err    error
}

func (d *ringDecoder) readRing(old Ring, payload func(string) string) (Ring, error) {
	version := d.readByte()
	if d.err == nil && version != ringEncodingV1 && version != ringEncodingV2 {
		return Ring{}, fmt.Errorf("version %d is newer than this release", version)
	}
	r := Ring{Mode: SelectorMode(d.readByte())}
	if d.err == nil && r.Mode != UniqueSelectors && r.Mode != FixedSlots {
		return Ring{}, fmt.Errorf("%s is unknown", r.Mode)
	}
	r.NextID = d.readUint32()
	jitter := d.readVarint()
	if jitter < -1000 || jitter > 1000 {
		return Ring{}, fmt.Errorf("invalid jitter %d", jitter)
	}
	r.PeriodJitter = int16(jitter)
	r.DeletingSince = d.readVarint()
	count := d.readCount(2 * MaxKeysPerAlgorithm)
	r.Keys = slices.Grow(old.Keys[:0], count)
	var prev Key
	for range count {
		key := d.readKey(r.Mode, &prev)
		if d.err != nil {
			return Ring{}, d.err
		}
		if key.Stage != Revoked {
			key.Payload = payload(key.Selector)
			if key.Payload == "" {
				return Ring{}, fmt.Errorf("selector %q has no payload", key.Selector)
			}
		}
		r.Keys = append(r.Keys, key)
		prev = key
	}
	names := readTimeMap(d, maxReservedSelectors, unchangedTime)
	if r.Mode == FixedSlots {
		r.SlotFreeAt = names
	} else {
		r.RemovedAtBySelector = names
	}
	d.readRollbackTargets(&r, old.RollbackTarget)
	if version == ringEncodingV2 {
		d.readVersion2Fields(&r)
	}
	if d.err == nil && d.unread != "" {
		return Ring{}, fmt.Errorf("%d trailing bytes", len(d.unread))
	}
	return r, d.err
}

func (d *ringDecoder) readKey(mode SelectorMode, prev *Key) Key {
	flags := d.readKeyFlags()
	if flags >= flagCompromised<<1 {
		d.setError(fmt.Errorf("invalid key flags %#x", flags))
	}
	k := Key{
		Algorithm: Algorithm(d.readByte()), Stage: Stage(d.readByte()),
		Imported:    flags&flagImported != 0,
		Compromised: flags&flagCompromised != 0,
	}
	idDelta := d.readUint32()
	k.ID = prev.ID + idDelta
	if k.ID <= prev.ID {
		d.setError(errors.New("key IDs are not increasing"))
	}
	k.CreatedAt = prev.CreatedAt + d.readVarint()
	for _, field := range k.optionalFields() {
		if flags&field.presenceFlag == 0 {
			continue
		}
		*field.value = field.deltaBase + d.readVarint()
		if *field.value == 0 {
			d.setError(errors.New("optional field is 0"))
		}
	}
	if mode == FixedSlots {
		k.Slot = d.readByte()
		if k.Slot < 1 || k.Slot > maxSlotsPerAlgorithm {
			d.setError(fmt.Errorf("invalid CNAME selector number %d", k.Slot))
			return k
		}
		k.Selector = SlotLabel(k.Algorithm, k.Slot)
	} else {
		k.Selector = d.readString(maxSelectorLen)
	}
	if sealed := d.readString(maxSealedSize); sealed != "" {
		k.SealedPrivateKey = unsafe.Slice(unsafe.StringData(sealed), len(sealed))
	}
	return k
}

func (d *ringDecoder) readKeyFlags() uint16 {
	u := d.readUvarint()
	if u > 1<<16-1 {
		d.setError(fmt.Errorf("invalid key flags %#x", u))
	}
	return uint16(u)
}

// readTimeMap decodes a map encoded by [appendTimeMap]. The map may have at most limit entries.
func readTimeMap[V any](d *ringDecoder, limit int, fromInt func(number int64) V) (times map[string]V) {
	count := d.readCount(limit)
	if count > 0 {
		times = make(map[string]V, count)
	}
	last := ""
	for range count {
		name := d.readString(maxSelectorLen)
		if name <= last {
			d.setError(errors.New("selectors are not in order"))
			return nil
		}
		times[name] = fromInt(d.readVarint())
		last = name
	}
	return times
}

func (d *ringDecoder) readRollbackTargets(r *Ring, old map[Algorithm]uint32) {
	count := d.readCount(2)
	clear(old)
	if count > 0 {
		r.RollbackTarget = old
		if old == nil {
			r.RollbackTarget = make(map[Algorithm]uint32, count)
		}
	}
	last := Algorithm(0)
	for range count {
		a := Algorithm(d.readByte())
		if a <= last {
			d.setError(errors.New("algorithms are not in order"))
			return
		}
		r.RollbackTarget[a] = d.readUint32()
		last = a
	}
}

func (d *ringDecoder) readVersion2Fields(r *Ring) {
	r.BulkRotation = d.readUint32()
	r.RemovedLeakCachedUntil = d.readVarint()
	r.LastDeliveryBySlot = readTimeMap(d, 2*maxSlotsPerAlgorithm, decodeLastDelivery)
	if len(r.LastDeliveryBySlot) > 0 && r.Mode != FixedSlots {
		d.setError(errors.New("per-selector delivery times in a ring that is not in CNAME mode"))
	}
	count := d.readCount(2)
	if count == 0 {
		if r.BulkRotation == 0 && r.RemovedLeakCachedUntil == 0 && len(r.LastDeliveryBySlot) == 0 {
			d.setError(errors.New("version 2 ring has only version 1 fields"))
		}
		return
	}
	r.PendingSwitch = make(map[Algorithm]PendingSwitch, count)
	last := Algorithm(0)
	for range count {
		a := Algorithm(d.readByte())
		if a <= last {
			d.setError(errors.New("algorithms are not in order"))
			return
		}
		pending := PendingSwitch{OldKeyAction: OldKeyAction(d.readByte())}
		flags := d.readByte()
		if flags&^(switchFlagAllKeysLeaked|switchFlagPlanned|switchFlagDrill) != 0 {
			d.setError(fmt.Errorf("invalid pending switch flags %#x", flags))
		}
		pending.AllKeysLeaked = flags&switchFlagAllKeysLeaked != 0
		pending.Planned = flags&switchFlagPlanned != 0
		pending.Drill = flags&switchFlagDrill != 0
		pending.OldKeyID = d.readUint32()
		pending.CacheWaitDeadline = d.readVarint()
		r.PendingSwitch[a] = pending
		last = a
	}
}

func (d *ringDecoder) setError(err error) {
	if d.err == nil {
		d.err = err
	}
}

func (d *ringDecoder) readByte() byte {
	if d.err != nil || d.unread == "" {
		d.setError(errors.New("unexpected end of data"))
		return 0
	}
	b := d.unread[0]
	d.unread = d.unread[1:]
	return b
}

func (d *ringDecoder) readUvarint() uint64 {
	var value uint64
	for shift := 0; ; shift += 7 {
		b := d.readByte()
		if d.err != nil {
			return 0
		}
		if shift == 63 && b > 1 {
			d.setError(errors.New("varint overflows 64 bits"))
			return 0
		}
		value |= uint64(b&0x7f) << shift
		if b < 0x80 {
			if b == 0 && shift > 0 {
				d.setError(errors.New("varint is not minimally encoded"))
			}
			return value
		}
	}
}

func (d *ringDecoder) readVarint() int64 {
	u := d.readUvarint()
	return int64(u>>1) ^ -int64(u&1)
}

func (d *ringDecoder) readUint32() uint32 {
	u := d.readUvarint()
	if u > 1<<32-1 {
		d.setError(fmt.Errorf("number %d is too large", u))
		return 0
	}
	return uint32(u)
}

func (d *ringDecoder) readCount(limit int) int {
	u := d.readUvarint()
	if u > uint64(limit) {
		d.setError(fmt.Errorf("%d items exceed the limit of %d", u, limit))
		return 0
	}
	return int(u)
}

func (d *ringDecoder) readString(limit int) string {
	length := d.readCount(limit)
	if length > len(d.unread) {
		d.setError(errors.New("unexpected end of data"))
		return ""
	}
	s := d.unread[:length]
	d.unread = d.unread[length:]
	return s
}

// validate returns an error if no sequence of steps could have produced r.
func (r Ring) validate() error {
	var seen [Ed25519 + 1][Active + 1]bool
	for i := range r.Keys {
		k := &r.Keys[i]
		switch {
		case !k.Algorithm.isValid():
			return fmt.Errorf("key %d: %s is unknown", k.ID, k.Algorithm)
		case k.Stage < Standby || k.Stage > Revoked:
			return fmt.Errorf("key %d: %s is unknown", k.ID, k.Stage)
		case k.ID >= r.NextID:
			return fmt.Errorf("key %d is not below the next ID %d", k.ID, r.NextID)
		case (k.RevokeDeadline != 0 || k.RevocationPostponedUntil != 0) && k.Stage != Retired:
			return fmt.Errorf("key %d is %s but has a revocation time", k.ID, k.Stage)
		}
		for j := range i {
			if r.Keys[j].Selector == k.Selector {
				return fmt.Errorf("keys %d and %d have the same selector", r.Keys[j].ID, k.ID)
			}
		}
		// Several standbys are legal in two cases. With fixed slots, one may be waiting for the
		// customer's record. And before the first key signs, all keys are standbys; see
		// [Ring.RequireReconfirmation].
		if k.Stage == Standby && r.Mode == UniqueSelectors && r.hasKeyInStage(k.Algorithm, Active) || k.Stage == Active {
			if seen[k.Algorithm][k.Stage] {
				return fmt.Errorf("two %s keys of %s", k.Stage, k.Algorithm)
			}
			seen[k.Algorithm][k.Stage] = true
		}
		if r.Mode == UniqueSelectors {
			if err := CheckSelector(k.Selector); err != nil {
				return fmt.Errorf("key %d: %w", k.ID, err)
			}
		}
	}
	for a := range r.RollbackTarget {
		if !a.isValid() {
			return fmt.Errorf("rollback target: %s is unknown", a)
		}
	}
	for a, pending := range r.PendingSwitch {
		if !pending.OldKeyAction.isValid() {
			return fmt.Errorf("pending switch: %s is unknown", pending.OldKeyAction)
		}
		k, _ := r.KeyByID(pending.OldKeyID)
		isActive := k.Stage == Active && r.DeletingSince == 0
		wasActiveAtDeletion := k.Stage == Retired && r.DeletingSince != 0 && k.RetiredAt == r.DeletingSince
		if k.Algorithm != a || !isActive && !wasActiveAtDeletion {
			return fmt.Errorf("pending switch: key %d of %s is not active", pending.OldKeyID, a)
		}
	}
	return nil
}
