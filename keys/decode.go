package keys

import (
	"errors"
	"fmt"
	"slices"
	"unsafe"
)

// DecodeRing reads what Append wrote; payload gives the TXT payload served for
// a selector, and is not asked for revoked keys. Selectors and sealed keys
// alias b: the latter are READ-ONLY.
func DecodeRing(b string, payload func(selector string) string) (Ring, error) {
	return Ring{}.DecodeReusing(b, payload)
}

// DecodeAgain is DecodeRing in the memory of a ring that is nobody's any more.
func (spent Ring) DecodeReusing(b string, payload func(selector string) string) (Ring, error) {
	d := ringDecoder{rest: b}
	r, err := d.ring(spent, payload)
	if err != nil {
		return Ring{}, fmt.Errorf("decoding ring at byte %d: %w", len(b)-len(d.rest), err)
	}
	if err := r.check(); err != nil {
		return Ring{}, fmt.Errorf("decoding ring: %w", err)
	}
	return r, nil
}

// ringDecoder reads fields one after the other; the first error stays.
type ringDecoder struct {
	rest string
	err  error
}

func (d *ringDecoder) ring(spent Ring, payload func(string) string) (Ring, error) {
	version := d.byte()
	if d.err == nil && version != ringVersion && version != pendingVersion {
		return Ring{}, fmt.Errorf("version %d is newer than this release", version)
	}
	r := Ring{Mode: SelectorMode(d.byte())}
	if d.err == nil && r.Mode != UniqueSelectors && r.Mode != FixedSlots {
		return Ring{}, fmt.Errorf("%s is unknown", r.Mode)
	}
	r.NextID = d.uint32()
	jitter := d.varint()
	if jitter < -1000 || jitter > 1000 {
		return Ring{}, fmt.Errorf("jitter %d", jitter)
	}
	r.Jitter = int16(jitter)
	r.DeletingSince = d.varint()
	count := d.count(2 * MaxKeys)
	r.Keys = slices.Grow(spent.Keys[:0], count)
	var before Key
	for range count {
		key := d.key(r.Mode, &before)
		if d.err != nil {
			return Ring{}, d.err
		}
		if key.Stage != Revoked {
			if key.Payload = payload(key.Selector); key.Payload == "" {
				return Ring{}, fmt.Errorf("selector %q has no payload", key.Selector)
			}
		}
		r.Keys = append(r.Keys, key)
		before = key
	}
	if names := readTimes(d, maxNames, sameTime); r.Mode == FixedSlots {
		r.SlotFreeAt = names
	} else {
		r.RemovedAt = names
	}
	d.rolled(&r, spent.RollbackTarget)
	if version == pendingVersion {
		d.pendingSwitches(&r)
	}
	if d.err == nil && d.rest != "" {
		return Ring{}, fmt.Errorf("%d bytes too many", len(d.rest))
	}
	return r, d.err
}

func (d *ringDecoder) key(mode SelectorMode, before *Key) Key {
	flags := d.flags()
	if flags >= isCompromised<<1 {
		d.fail(fmt.Errorf("key flags %#x", flags))
	}
	k := Key{
		Algorithm: Algorithm(d.byte()), Stage: Stage(d.byte()),
		PublicOnly: flags&isPublicOnly != 0, Imported: flags&isImported != 0, RoutinelyRetired: flags&isOutdated != 0,
		Compromised: flags&isCompromised != 0,
	}
	step := d.uint32()
	if k.ID = before.ID + step; k.ID <= before.ID {
		d.fail(errors.New("key IDs do not rise"))
	}
	k.CreatedAt = before.CreatedAt + d.varint()
	for _, part := range k.parts() {
		if flags&part.flag == 0 {
			continue
		}
		if *part.value = part.base + d.varint(); *part.value == 0 {
			d.fail(errors.New("optional number is 0"))
		}
	}
	if mode == FixedSlots {
		if k.Slot = d.byte(); k.Slot < 1 || k.Slot > slotCount {
			d.fail(fmt.Errorf("slot %d", k.Slot))
			return k
		}
		k.Selector = SlotLabel(k.Algorithm, k.Slot)
	} else {
		k.Selector = d.string(maxSelector)
	}
	if sealed := d.string(maxSealed); sealed != "" {
		k.Sealed = unsafe.Slice(unsafe.StringData(sealed), len(sealed))
	}
	return k
}

func (d *ringDecoder) flags() uint16 {
	u := d.uvarint()
	if u > 1<<16-1 {
		d.fail(fmt.Errorf("key flags %#x", u))
	}
	return uint16(u)
}

// readTimes reads what appendTimes wrote.
func readTimes[V any](d *ringDecoder, most int, value func(number int64) V) (times map[string]V) {
	count := d.count(most)
	if count > 0 {
		times = make(map[string]V, count)
	}
	last := ""
	for range count {
		name := d.string(maxSelector)
		if name <= last {
			d.fail(errors.New("names are not in order"))
			return nil
		}
		times[name] = value(d.varint())
		last = name
	}
	return times
}

func (d *ringDecoder) rolled(r *Ring, spent map[Algorithm]uint32) {
	count := d.count(2)
	if clear(spent); count > 0 {
		if r.RollbackTarget = spent; spent == nil {
			r.RollbackTarget = make(map[Algorithm]uint32, count)
		}
	}
	last := Algorithm(0)
	for range count {
		a := Algorithm(d.byte())
		if a <= last {
			d.fail(errors.New("algorithms are not in order"))
			return
		}
		r.RollbackTarget[a] = d.uint32()
		last = a
	}
}

func (d *ringDecoder) pendingSwitches(r *Ring) {
	r.BulkRotation = d.uint32()
	r.DroppedCachedUntil = d.varint()
	if r.LastDeliveries = readTimes(d, 2*slotCount, givenOut); len(r.LastDeliveries) > 0 && r.Mode != FixedSlots {
		d.fail(errors.New("slots in a ring that has none"))
	}
	count := d.count(2)
	if count == 0 {
		if r.BulkRotation == 0 && r.DroppedCachedUntil == 0 && len(r.LastDeliveries) == 0 {
			d.fail(errors.New("no emergency waits: version 1 would do"))
		}
		return
	}
	r.PendingSwitch = make(map[Algorithm]PendingSwitch, count)
	last := Algorithm(0)
	for range count {
		a := Algorithm(d.byte())
		if a <= last {
			d.fail(errors.New("algorithms are not in order"))
			return
		}
		wish := PendingSwitch{OldKeyAction: OldKeyAction(d.byte())}
		flags := d.byte()
		if flags&^(isStoreLeaked|isPlanned|isDrill) != 0 {
			d.fail(fmt.Errorf("wish flags %#x", flags))
		}
		wish.StoreCompromised, wish.Planned, wish.Drill = flags&isStoreLeaked != 0, flags&isPlanned != 0, flags&isDrill != 0
		wish.KeyID, wish.CacheDeadline = d.uint32(), d.varint()
		r.PendingSwitch[a] = wish
		last = a
	}
}

func (d *ringDecoder) fail(err error) {
	if d.err == nil {
		d.err = err
	}
}

func (d *ringDecoder) byte() byte {
	if d.err != nil || d.rest == "" {
		d.fail(errors.New("cut short"))
		return 0
	}
	b := d.rest[0]
	d.rest = d.rest[1:]
	return b
}

func (d *ringDecoder) uvarint() uint64 {
	var value uint64
	for shift := 0; ; shift += 7 {
		b := d.byte()
		if d.err != nil {
			return 0
		}
		if shift == 63 && b > 1 {
			d.fail(errors.New("number is too long"))
			return 0
		}
		value |= uint64(b&0x7f) << shift
		if b < 0x80 {
			if b == 0 && shift > 0 {
				d.fail(errors.New("number is not in its shortest form"))
			}
			return value
		}
	}
}

func (d *ringDecoder) varint() int64 {
	u := d.uvarint()
	return int64(u>>1) ^ -int64(u&1)
}

func (d *ringDecoder) uint32() uint32 {
	u := d.uvarint()
	if u > 1<<32-1 {
		d.fail(fmt.Errorf("number %d is too large", u))
		return 0
	}
	return uint32(u)
}

func (d *ringDecoder) count(most int) int {
	u := d.uvarint()
	if u > uint64(most) {
		d.fail(fmt.Errorf("%d items, at most %d", u, most))
		return 0
	}
	return int(u)
}

func (d *ringDecoder) string(most int) string {
	length := d.count(most)
	if length > len(d.rest) {
		d.fail(errors.New("cut short"))
		return ""
	}
	s := d.rest[:length]
	d.rest = d.rest[length:]
	return s
}

// check refuses a ring that no sequence of steps makes.
func (r Ring) check() error {
	var single [Ed25519 + 1][Active + 1]bool
	for i := range r.Keys {
		k := &r.Keys[i]
		switch {
		case !k.Algorithm.known():
			return fmt.Errorf("key %d: %s is unknown", k.ID, k.Algorithm)
		case k.Stage < Standby || k.Stage > Revoked:
			return fmt.Errorf("key %d: %s is unknown", k.ID, k.Stage)
		case k.ID >= r.NextID:
			return fmt.Errorf("key %d is not below the next ID %d", k.ID, r.NextID)
		case (k.RevokeDeadline != 0 || k.InUseUntil != 0) && k.Stage != Retired:
			return fmt.Errorf("key %d is %s and has a time until which it stays retired", k.ID, k.Stage)
		case k.RoutinelyRetired && (k.Stage != Retired || r.Mode != UniqueSelectors):
			return fmt.Errorf("key %d is %s and counts as replaced", k.ID, k.Stage)
		case k.PublicOnly && len(k.Sealed) > 0:
			return fmt.Errorf("key %d is public-only with a sealed key", k.ID)
		}
		for j := range i {
			if r.Keys[j].Selector == k.Selector {
				return fmt.Errorf("keys %d and %d have the same selector", r.Keys[j].ID, k.ID)
			}
		}
		// In slots, a key can wait for the customer's record beside the standby. And before the first key signs, all wait:
		// see Reconfirm.
		if k.isStandby() && r.Mode == UniqueSelectors && r.has(k.Algorithm, Active) || k.Stage == Active {
			if single[k.Algorithm][k.Stage] {
				return fmt.Errorf("two %s keys of %s", k.Stage, k.Algorithm)
			}
			single[k.Algorithm][k.Stage] = true
		}
		if r.Mode == UniqueSelectors {
			if err := CheckSelector(k.Selector); err != nil {
				return fmt.Errorf("key %d: %w", k.ID, err)
			}
		}
	}
	for a := range r.RollbackTarget {
		if !a.known() {
			return fmt.Errorf("rolled from: %s is unknown", a)
		}
	}
	for a, wish := range r.PendingSwitch {
		if !wish.OldKeyAction.known() {
			return fmt.Errorf("pending switch: %s is unknown", wish.OldKeyAction)
		}
		k, _ := r.KeyByID(wish.KeyID)
		signs := k.Stage == Active && r.DeletingSince == 0
		signed := k.Stage == Retired && r.DeletingSince != 0 && k.RetiredAt == r.DeletingSince
		if k.Algorithm != a || !signs && !signed {
			return fmt.Errorf("pending switch: key %d of %s is not active", wish.KeyID, a)
		}
	}
	return nil
}
