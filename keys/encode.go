package keys

import (
	"encoding/binary"
	"maps"
	"slices"
)

// The first byte of an encoded ring is its version. A new format needs a new version, and
// [DecodeRing] must keep reading the old ones, because snapshots contain them.
//
// Version 2 adds BulkRotation, RemovedLeakCachedUntil, LastDeliveryBySlot and PendingSwitch. It is
// written only if one of them is set.
const (
	ringEncodingV1 = 1
	ringEncodingV2 = 2
)

// maxReservedSelectors limits the entries in [Ring.SlotFreeAt] and [Ring.RemovedAtBySelector]. A
// ring rejects a new key whose removal could exceed the limit.
const maxReservedSelectors = 1024

// The flags of an encoded key hold its boolean fields and indicate which optional fields follow.
const (
	flagConfirmedAt = 1 << iota
	flagPublishInterval
	flagActivatedAt
	flagRetiredAt
	flagRevokedAt
	flagImported
	flagRevokeDeadline
	flagRevocationPostponedUntil
	flagActivatedByBulkRotation
	flagSignerCachedUntil
	flagCompromised
)

// AppendEncoded appends the binary encoding of the ring to dst. It omits the keys' payloads, which
// are stored with the DNS answers. Equal rings have equal encodings.
//
// Version 1 consists of the version, Mode, NextID, Jitter, DeletingSince, Keys, either SlotFreeAt
// or RemovedAtBySelector, and RollbackTarget. Version 2 adds BulkRotation, RemovedLeakCachedUntil,
// LastDeliveryBySlot and PendingSwitch. Maps are sorted by key, and numbers are minimal varints. A
// key's times are relative to its CreatedAt, which is relative to that of the previous key.
func (r Ring) AppendEncoded(dst []byte) []byte {
	version := byte(ringEncodingV1)
	if len(r.PendingSwitch) > 0 || r.BulkRotation != 0 || r.RemovedLeakCachedUntil != 0 || len(r.LastDeliveryBySlot) > 0 {
		version = ringEncodingV2
	}
	dst = append(dst, version, byte(r.Mode))
	dst = binary.AppendUvarint(dst, uint64(r.NextID))
	dst = binary.AppendVarint(dst, int64(r.PeriodJitter))
	dst = binary.AppendVarint(dst, r.DeletingSince)
	dst = binary.AppendUvarint(dst, uint64(len(r.Keys)))
	var prev Key
	for i := range r.Keys {
		dst = r.Keys[i].appendEncoded(dst, r.Mode, &prev)
		prev = r.Keys[i]
	}
	if r.Mode == FixedSlots {
		dst = appendTimeMap(dst, r.SlotFreeAt, unchangedTime)
	} else {
		dst = appendTimeMap(dst, r.RemovedAtBySelector, unchangedTime)
	}
	dst = binary.AppendUvarint(dst, uint64(len(r.RollbackTarget)))
	for _, a := range slices.Sorted(maps.Keys(r.RollbackTarget)) {
		dst = append(dst, byte(a))
		dst = binary.AppendUvarint(dst, uint64(r.RollbackTarget[a]))
	}
	if version == ringEncodingV1 {
		return dst
	}
	dst = binary.AppendUvarint(dst, uint64(r.BulkRotation))
	dst = binary.AppendVarint(dst, r.RemovedLeakCachedUntil)
	dst = appendTimeMap(dst, r.LastDeliveryBySlot, LastDelivery.encode)
	dst = binary.AppendUvarint(dst, uint64(len(r.PendingSwitch)))
	for _, a := range slices.Sorted(maps.Keys(r.PendingSwitch)) {
		dst = append(dst, byte(a), byte(r.PendingSwitch[a].OldKeyAction), r.PendingSwitch[a].flags())
		dst = binary.AppendUvarint(dst, uint64(r.PendingSwitch[a].OldKeyID))
		dst = binary.AppendVarint(dst, r.PendingSwitch[a].CacheWaitDeadline)
	}
	return dst
}

// These are the flags of an encoded [PendingSwitch].
const (
	switchFlagAllKeysLeaked = 1 << iota
	switchFlagPlanned
	switchFlagDrill
)

func (s PendingSwitch) flags() (flags byte) {
	if s.AllKeysLeaked {
		flags |= switchFlagAllKeysLeaked
	}
	if s.Planned {
		flags |= switchFlagPlanned
	}
	if s.Drill {
		flags |= switchFlagDrill
	}
	return flags
}

// appendTimeMap appends a map from selectors to times, sorted by selector. The function toInt
// converts each value to a number.
func appendTimeMap[V any](dst []byte, times map[string]V, toInt func(V) int64) []byte {
	dst = binary.AppendUvarint(dst, uint64(len(times)))
	for _, name := range slices.Sorted(maps.Keys(times)) {
		dst = binary.AppendVarint(appendString(dst, name), toInt(times[name]))
	}
	return dst
}

func unchangedTime(at int64) int64 { return at }

// encode returns d.At, negated if d is not confirmed.
func (d LastDelivery) encode() int64 {
	if d.Confirmed {
		return d.At
	}
	return -d.At
}

func decodeLastDelivery(n int64) LastDelivery { return LastDelivery{max(n, -n), n >= 0} }

func appendString[T string | []byte](dst []byte, s T) []byte {
	dst = binary.AppendUvarint(dst, uint64(len(s)))
	return append(dst, s...)
}

func (k *Key) appendEncoded(dst []byte, mode SelectorMode, prev *Key) []byte {
	var flags uint16
	for _, field := range k.optionalFields() {
		if *field.value != 0 {
			flags |= field.presenceFlag
		}
	}
	if k.Imported {
		flags |= flagImported
	}
	if k.Compromised {
		flags |= flagCompromised
	}
	dst = binary.AppendUvarint(dst, uint64(flags))
	dst = append(dst, byte(k.Algorithm), byte(k.Stage))
	dst = binary.AppendUvarint(dst, uint64(k.ID-prev.ID))
	dst = binary.AppendVarint(dst, k.CreatedAt-prev.CreatedAt)
	for _, field := range k.optionalFields() {
		if *field.value != 0 {
			dst = binary.AppendVarint(dst, *field.value-field.deltaBase)
		}
	}
	if mode == FixedSlots {
		dst = append(dst, k.Slot)
	} else {
		dst = appendString(dst, k.Selector)
	}
	return appendString(dst, k.SealedPrivateKey)
}

type optionalKeyField struct {
	presenceFlag uint16
	value        *int64
	deltaBase    int64
}

// optionalFields returns the key's optional numeric fields in encoding order.
func (k *Key) optionalFields() [9]optionalKeyField {
	return [9]optionalKeyField{
		{flagConfirmedAt, &k.ServedByAllAt, k.CreatedAt},
		{flagPublishInterval, &k.PublishInterval, 0},
		{flagActivatedAt, &k.ActivatedAt, k.CreatedAt},
		{flagRetiredAt, &k.RetiredAt, k.CreatedAt},
		{flagRevokedAt, &k.RevokedAt, k.CreatedAt},
		{flagRevokeDeadline, &k.RevokeDeadline, k.CreatedAt},
		{flagRevocationPostponedUntil, &k.RevocationPostponedUntil, k.CreatedAt},
		{flagActivatedByBulkRotation, &k.ActivatedByBulkRotation, 0},
		{flagSignerCachedUntil, &k.SignerCachedUntil, k.CreatedAt},
	}
}
