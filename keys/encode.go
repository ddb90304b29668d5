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
	ringVersion    = 1
	pendingVersion = 2
)

// maxNames bounds SlotFreeAt and RemovedAt: three slots of two algorithms, or the selectors removed
// in reservedFor months. A ring publishes nothing that could pass it.
const maxNames = 1024

// Flags of an encoded key: which optional parts follow.
const (
	hasConfirmed = 1 << iota
	hasGap
	hasActivated
	hasRetired
	hasRevoked
	isPublicOnly
	isImported
	hasSwitchBy
	hasRetiredUntil
	hasBroughtBy
	hasSignersHoldUntil
	isOutdated
	isCompromised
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
	version := byte(ringVersion)
	if len(r.PendingSwitch) > 0 || r.BulkRotation != 0 || r.DroppedCachedUntil != 0 || len(r.LastDeliveries) > 0 {
		version = pendingVersion
	}
	dst = append(dst, version, byte(r.Mode))
	dst = binary.AppendUvarint(dst, uint64(r.NextID))
	dst = binary.AppendVarint(dst, int64(r.Jitter))
	dst = binary.AppendVarint(dst, r.DeletingSince)
	dst = binary.AppendUvarint(dst, uint64(len(r.Keys)))
	var before Key
	for i := range r.Keys {
		dst = r.Keys[i].append(dst, r.Mode, &before)
		before = r.Keys[i]
	}
	if r.Mode == FixedSlots {
		dst = appendTimes(dst, r.SlotFreeAt, sameTime)
	} else {
		dst = appendTimes(dst, r.RemovedAt, sameTime)
	}
	dst = binary.AppendUvarint(dst, uint64(len(r.RollbackTarget)))
	for _, a := range slices.Sorted(maps.Keys(r.RollbackTarget)) {
		dst = append(dst, byte(a))
		dst = binary.AppendUvarint(dst, uint64(r.RollbackTarget[a]))
	}
	if version == ringVersion {
		return dst
	}
	dst = binary.AppendUvarint(dst, uint64(r.BulkRotation))
	dst = binary.AppendVarint(dst, r.DroppedCachedUntil)
	dst = appendTimes(dst, r.LastDeliveries, LastDelivery.number)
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
	isStoreLeaked = 1 << iota
	isPlanned
	isDrill
)

func (u PendingSwitch) flags() (flags byte) {
	if u.StoreCompromised {
		flags |= isStoreLeaked
	}
	if u.Planned {
		flags |= isPlanned
	}
	if u.Drill {
		flags |= isDrill
	}
	return flags
}

// appendTimes writes what a map says of names, each as the number that number gives.
func appendTimes[V any](dst []byte, times map[string]V, number func(V) int64) []byte {
	dst = binary.AppendUvarint(dst, uint64(len(times)))
	for _, name := range slices.Sorted(maps.Keys(times)) {
		dst = binary.AppendVarint(appendString(dst, name), number(times[name]))
	}
	return dst
}

func sameTime(at int64) int64 { return at }

// number is the time, negative unless it is confirmed.
func (g LastDelivery) number() int64 {
	if g.Confirmed {
		return g.At
	}
	return -g.At
}

func givenOut(number int64) LastDelivery { return LastDelivery{max(number, -number), number >= 0} }

func appendString[T string | []byte](dst []byte, s T) []byte {
	dst = binary.AppendUvarint(dst, uint64(len(s)))
	return append(dst, s...)
}

func (k *Key) append(dst []byte, mode SelectorMode, before *Key) []byte {
	var flags uint16
	for _, part := range k.parts() {
		if *part.value != 0 {
			flags |= part.flag
		}
	}
	if k.PublicOnly {
		flags |= isPublicOnly
	}
	if k.Imported {
		flags |= isImported
	}
	if k.RoutinelyRetired {
		flags |= isOutdated
	}
	if k.Compromised {
		flags |= isCompromised
	}
	dst = binary.AppendUvarint(dst, uint64(flags))
	dst = append(dst, byte(k.Algorithm), byte(k.Stage))
	dst = binary.AppendUvarint(dst, uint64(k.ID-before.ID))
	dst = binary.AppendVarint(dst, k.CreatedAt-before.CreatedAt)
	for _, part := range k.parts() {
		if *part.value != 0 {
			dst = binary.AppendVarint(dst, *part.value-part.base)
		}
	}
	if mode == FixedSlots {
		dst = append(dst, k.Slot)
	} else {
		dst = appendString(dst, k.Selector)
	}
	return appendString(dst, k.Sealed)
}

type keyPart struct {
	flag  uint16
	value *int64
	base  int64
}

// parts are the optional numbers of a key, in the order in which they are encoded.
func (k *Key) parts() [9]keyPart {
	return [9]keyPart{
		{hasConfirmed, &k.ConfirmedAt, k.CreatedAt},
		{hasGap, &k.PublishInterval, 0},
		{hasActivated, &k.ActivatedAt, k.CreatedAt},
		{hasRetired, &k.RetiredAt, k.CreatedAt},
		{hasRevoked, &k.RevokedAt, k.CreatedAt},
		{hasSwitchBy, &k.RevokeDeadline, k.CreatedAt},
		{hasRetiredUntil, &k.InUseUntil, k.CreatedAt},
		{hasBroughtBy, &k.ActivatedByRotation, 0},
		{hasSignersHoldUntil, &k.SignerCachedUntil, k.CreatedAt},
	}
}
