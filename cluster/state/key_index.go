package state

import (
	"iter"
	"maps"

	"authd/cluster/state/apply"
	"authd/keys"
)

// importedKeyPrefix returns the prefix of a key's entries in indexByImportedKey.
func importedKeyPrefix(payload string) string {
	sum := truncatedSHA256(payload)
	return string(sum[:])
}

// DomainsSharingKey iterates over the domains that have imported the key with the given record, and
// in which it is not marked as leaked.
func (st State) DomainsSharingKey(payload string) iter.Seq[*Domain] {
	return st.indexedDomains(indexByImportedKey, importedKeyPrefix(payload), "")
}

// rememberLeakedKeys adds a tombstone for each imported key of d that the emergency r covers. The
// domain may revoke such a key within a second, and other domains may still have it.
func (w *writer) rememberLeakedKeys(r *Rotation, d *Domain) {
	for s := range d.Slots() {
		if s.Key.Imported && w.hasLeaked(r, d, &s) {
			w.tombstones.addName(truncatedSHA256(s.Key.Payload))
		}
	}
}

// isLeakedKey reports whether an emergency has ever covered the imported key with the given record.
func (st State) isLeakedKey(payload string) bool {
	return st.tombstones.names.Has(truncatedSHA256(payload))
}

// LeakedSharedKeys iterates over the records of the imported keys that an emergency has covered in
// some domains, but not in all. Its cost does not depend on how many domains share a key.
func (st State) LeakedSharedKeys() iter.Seq[string] {
	return func(yield func(string) bool) {
		st.tombstones.names.Scan(func(sum [16]byte) bool {
			for d := range st.indexedDomains(indexByImportedKey, string(sum[:]), "") {
				for s := range d.Slots() {
					if truncatedSHA256(s.Key.Payload) == sum {
						return yield(s.Key.Payload)
					}
				}
			}
			return true
		})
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
		return apply.Conflict("keys", "the key has been reported as leaked: add the domain without it")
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
