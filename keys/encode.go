package keys

import (
	"encoding/binary"
	"maps"
	"slices"
)

// ringVersion is the first byte of an encoded ring. A new form gets a new number,
// and DecodeRing goes on reading the old ones, because snapshots have them.
//
// pendingVersion also has Rotation, DroppedUntil, LastGivenOut and PendingSwitch. It is written if a
// ring has one of them.
const (
	ringVersion1 = 1
	ringVersion2 = 2
)

// maxNames bounds SlotFreeAt and RemovedAt: three slots of two algorithms, or the selectors removed
// in reservedFor months. A ring publishes nothing that could pass it.
const maxReservedSelectors = 1024

// Flags of an encoded key: which optional parts follow.
const (
	flagConfirmedAt = 1 << iota
	flagPublishInterval
	flagActivatedAt
	flagRetiredAt
	flagRevokedAt
	flagPublicOnly
	flagImported
	flagRevokeDeadline
	flagInUseUntil
	flagActivatedByRotation
	flagSignerCachedUntil
	flagRoutinelyRetired
	flagCompromised
)

// Append encodes the ring without the payloads of its keys, which DNS holds
// already. Equal rings encode to equal bytes.
//
// Version 1: version, mode, NextID, jitter, LeftAt, the keys, SlotFreeAt or RemovedAt by name,
// RolledFrom by algorithm. Version 2 adds Rotation, DroppedUntil, LastGivenOut by slot and
// PendingSwitch by algorithm.
// Numbers are varints in their shortest form. A key's times are relative to its creation, and that is relative to
// the previous key's.
func (r Ring) AppendEncoded(dst []byte) []byte {
	version := byte(ringVersion1)
	if len(r.PendingSwitch) > 0 || r.BulkRotation != 0 || r.DroppedCachedUntil != 0 || len(r.LastDeliveries) > 0 {
		version = ringVersion2
	}
	dst = append(dst, version, byte(r.Mode))
	dst = binary.AppendUvarint(dst, uint64(r.NextID))
	dst = binary.AppendVarint(dst, int64(r.Jitter))
	dst = binary.AppendVarint(dst, r.DeletingSince)
	dst = binary.AppendUvarint(dst, uint64(len(r.Keys)))
	var prev Key
	for i := range r.Keys {
		dst = r.Keys[i].appendEncoded(dst, r.Mode, &prev)
		prev = r.Keys[i]
	}
	if r.Mode == FixedSlots {
		dst = appendTimeMap(dst, r.SlotFreeAt, identityTime)
	} else {
		dst = appendTimeMap(dst, r.RemovedAt, identityTime)
	}
	dst = binary.AppendUvarint(dst, uint64(len(r.RollbackTarget)))
	for _, a := range slices.Sorted(maps.Keys(r.RollbackTarget)) {
		dst = append(dst, byte(a))
		dst = binary.AppendUvarint(dst, uint64(r.RollbackTarget[a]))
	}
	if version == ringVersion1 {
		return dst
	}
	dst = binary.AppendUvarint(dst, uint64(r.BulkRotation))
	dst = binary.AppendVarint(dst, r.DroppedCachedUntil)
	dst = appendTimeMap(dst, r.LastDeliveries, LastDelivery.encode)
	dst = binary.AppendUvarint(dst, uint64(len(r.PendingSwitch)))
	for _, a := range slices.Sorted(maps.Keys(r.PendingSwitch)) {
		dst = append(dst, byte(a), byte(r.PendingSwitch[a].OldKeyAction), r.PendingSwitch[a].flags())
		dst = binary.AppendUvarint(dst, uint64(r.PendingSwitch[a].KeyID))
		dst = binary.AppendVarint(dst, r.PendingSwitch[a].CacheDeadline)
	}
	return dst
}

// Flags of an encoded wish.
const (
	flagStoreLeaked = 1 << iota
	flagPlanned
	flagDrill
)

func (s PendingSwitch) flags() (flags byte) {
	if s.StoreCompromised {
		flags |= flagStoreLeaked
	}
	if s.Planned {
		flags |= flagPlanned
	}
	if s.Drill {
		flags |= flagDrill
	}
	return flags
}

// appendTimes writes what a map says of names, each as the number that number gives.
func appendTimeMap[V any](dst []byte, times map[string]V, toInt func(V) int64) []byte {
	dst = binary.AppendUvarint(dst, uint64(len(times)))
	for _, name := range slices.Sorted(maps.Keys(times)) {
		dst = binary.AppendVarint(appendString(dst, name), toInt(times[name]))
	}
	return dst
}

func identityTime(at int64) int64 { return at }

// number is the time, negative unless it is confirmed.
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
			flags |= field.flag
		}
	}
	if k.PublicOnly {
		flags |= flagPublicOnly
	}
	if k.Imported {
		flags |= flagImported
	}
	if k.RoutinelyRetired {
		flags |= flagRoutinelyRetired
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
			dst = binary.AppendVarint(dst, *field.value-field.base)
		}
	}
	if mode == FixedSlots {
		dst = append(dst, k.Slot)
	} else {
		dst = appendString(dst, k.Selector)
	}
	return appendString(dst, k.Sealed)
}

type optionalKeyField struct {
	flag  uint16
	value *int64
	base  int64
}

// parts are the optional numbers of a key, in the order in which they are encoded.
func (k *Key) optionalFields() [9]optionalKeyField {
	return [9]optionalKeyField{
		{flagConfirmedAt, &k.ConfirmedAt, k.CreatedAt},
		{flagPublishInterval, &k.PublishInterval, 0},
		{flagActivatedAt, &k.ActivatedAt, k.CreatedAt},
		{flagRetiredAt, &k.RetiredAt, k.CreatedAt},
		{flagRevokedAt, &k.RevokedAt, k.CreatedAt},
		{flagRevokeDeadline, &k.RevokeDeadline, k.CreatedAt},
		{flagInUseUntil, &k.InUseUntil, k.CreatedAt},
		{flagActivatedByRotation, &k.ActivatedByRotation, 0},
		{flagSignerCachedUntil, &k.SignerCachedUntil, k.CreatedAt},
	}
}
