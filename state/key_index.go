package state

import (
	"encoding/binary"
	"iter"
	"maps"

	"authd/keys"
	"authd/state/apply"
	"authd/state/health"
)

// importedKeyPrefix returns the prefix of a key's entries in indexByImportedKey.
func importedKeyPrefix(key health.KeyHash) string {
	return string(binary.BigEndian.AppendUint64(nil, uint64(key)))
}

// keyTombstone returns the tombstone of a leaked key.
func keyTombstone(key health.KeyHash) (v [16]byte) {
	binary.BigEndian.PutUint64(v[:], uint64(key))
	return v
}

// ImportedKeys iterates over the slots of d whose keys other domains may share. These include an
// empty slot whose former key the customer still publishes, because that may have been imported.
func (d *Domain) ImportedKeys() iter.Seq2[keys.Slot, health.KeyHash] {
	return func(yield func(keys.Slot, health.KeyHash) bool) {
		for i := range d.Rings {
			r := &d.Rings[i]
			for j, s := range r.Slots {
				var key health.KeyHash
				if s.Key.Imported {
					key = health.HashKey(s.Key.Payload)
				} else if s.Stage == keys.Empty && d.HasKeyCopy(r, j) {
					key = d.health.CopyAt(d.keySubject(r, j))
				}
				if key != 0 && !yield(s, key) {
					return
				}
			}
		}
	}
}

// DomainsSharingKey iterates over the domains that have an imported key or a copy of it, and in
// which it is not marked as leaked. It also yields the key's slot.
func (st State) DomainsSharingKey(key health.KeyHash) iter.Seq2[*Domain, keys.Slot] {
	return func(yield func(*Domain, keys.Slot) bool) {
		for d := range st.indexedDomains(indexByImportedKey, importedKeyPrefix(key), "") {
			for s, k := range d.ImportedKeys() {
				if k == key && !yield(d, s) {
					return
				}
			}
		}
	}
}

// rememberLeakedKeys adds a tombstone for each imported key of d that the emergency r covers. The
// domain may revoke such a key within a second, and other domains may still have it.
func (w *writer) rememberLeakedKeys(r *Rotation, d *Domain) {
	for s, key := range d.ImportedKeys() {
		if r.Leak != LeakGenerated && w.hasLeaked(r, d, &s) {
			w.tombstones.addName(keyTombstone(key))
		}
	}
}

// isLeakedKey reports whether an emergency has ever covered the imported key with the given record.
func (st State) isLeakedKey(payload string) bool {
	return st.tombstones.names.Has(keyTombstone(health.HashKey(payload)))
}

// LeakedSharedKeys iterates over the imported keys that an emergency has covered in some domains,
// but not in all. It decodes no domain, and skips ahead in the tombstones and in the index by turns,
// so the shorter of the two limits its cost.
func (st State) LeakedSharedKeys() iter.Seq[health.KeyHash] {
	return func(yield func(health.KeyHash) bool) {
		index := &st.indexes[indexByImportedKey].Table
		for entry := firstKey(index, "", ""); entry != ""; {
			key := health.KeyHash(binary.BigEndian.Uint64([]byte(entry)))
			if st.tombstones.names.Has(keyTombstone(key)) && !yield(key) {
				return
			}
			next, ok := st.tombstones.names.HighHalfAfter(uint64(key))
			if !ok {
				return
			}
			entry = firstKey(index, importedKeyPrefix(health.KeyHash(next)), "")
		}
	}
}

// checkFreshKeys validates generated keys that are offered to d.
func (w *writer) checkFreshKeys(d *Domain, list []keys.Key) *apply.Rejection {
	for i, k := range list {
		if k.Imported || keyOf(list[:i], k.Algorithm()).Payload != "" {
			return apply.Invalid("keys", "at most one %s key is allowed, which must be a generated one", k.Algorithm())
		}
		if r := w.checkNewKey(d, k); r != nil {
			return r
		}
	}
	return nil
}

// checkNewKey rejects k if it is malformed, if d has it, or if it is an import that has leaked.
func (w *writer) checkNewKey(d *Domain, k keys.Key) *apply.Rejection {
	switch {
	case !apply.IsPrintableASCII(k.Payload) || len(k.Payload) > maxDKIMRecordLen:
		return apply.Invalid("keys", "the record of a key must be at most %d bytes of printable ASCII",
			maxDKIMRecordLen)
	case k.Payload == "" || k.Payload == keys.RevokedPayload(k.Algorithm()):
		return apply.Invalid("keys", "the record of a key has no public key")
	case k.IsLost() || len(k.SealedPrivateKey) > apply.MaxSealedKeySize:
		return apply.Invalid("keys", "a sealed private key must have 1 to %d bytes", apply.MaxSealedKeySize)
	}
	if s := d.slotWithKey(k.Payload); s != nil {
		const format = "%s already has this key at selector %s"
		return domainConflict(d.ID, "keys", format, apply.QuoteName(d.Name), apply.Quote(s.Selector))
	}
	if k.Imported && w.isLeakedKey(k.Payload) {
		return apply.Conflict("keys", "the key has been reported as stolen: add the domain without it")
	}
	return nil
}

// slotWithKey returns the slot of d that holds the public key with the given record, or nil.
func (d *Domain) slotWithKey(payload string) *keys.Slot {
	for s := range d.allSlots() {
		if s.Key.Payload == payload {
			return s
		}
	}
	return nil
}

// kekCounts counts the domains' private keys by KEK version. The map is replaced, never modified.
type kekCounts map[uint16]int

// add adds delta to the count of a version, and removes the count if it reaches zero.
func (c *kekCounts) add(version uint16, delta int) {
	counts := make(kekCounts)
	maps.Copy(counts, *c)
	counts[version] += delta
	maps.DeleteFunc(counts, func(_ uint16, n int) bool { return n == 0 })
	*c = counts
}

// SealedCountByKEK returns the number of sealed private keys and secrets, including the CA's key,
// by KEK version.
func (st State) SealedCountByKEK() map[uint16]int {
	out := make(map[uint16]int)
	maps.Copy(out, st.keyCountsByKEK)
	if ca := st.nodes.CA(); len(ca.SealedKey) > 0 {
		out[keys.SealingKEKVersion(ca.SealedKey)]++
	}
	for _, s := range st.nodes.Secrets() {
		out[keys.SealingKEKVersion(s.Sealed)]++
	}
	return out
}

func (d *Domain) hasImportedKey() bool {
	for s := range d.Slots() {
		if s.Key.Imported {
			return true
		}
	}
	return false
}
