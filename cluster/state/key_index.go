package state

import (
	"crypto/sha256"
	"encoding/binary"
	"iter"
	"maps"
	"slices"
	"sort"
	"strings"

	"authd/cluster/state/apply"
	"authd/cluster/state/cow"
	"authd/keys"
)

// A publicKeyIndex maps public keys to the domains that have them. A million domains have about
// three million keys, so it is compact: each of its shards is a sorted string of about a dozen
// 13-byte entries, half the size of a tree. An entry holds the key's 7-byte hash without the bytes
// that select the shard, and the first 8 bytes of the domain's ID, which checkIDUnused keeps
// unique. A match must be confirmed against the key itself.
//
// Domains of one tenant may share a key, and an imported platform may have given the same key to
// all its customers. The shard then holds the lowest ID and a tree holds the others, because every
// write copies the whole shard.
type publicKeyIndex struct {
	shards           cow.Array[string]
	sharedKeyEntries cow.Table[string, struct{}] // keyed by hash and ID prefix
}

const (
	keyHashSize                = 7
	keyHashSuffixOffset        = cow.ArrayIndexBits / 8 // the preceding bytes are implied by the shard number
	keyHashSuffixSize          = keyHashSize - keyHashSuffixOffset
	hashSuffixShardOverlapBits = cow.ArrayIndexBits % 8 // leading bits of the suffix that are also in the shard number
	idPrefixSize               = 8                      // leading bytes of an ID, which are unique among domains
	keyIndexEntrySize          = keyHashSuffixSize + idPrefixSize
	// maxDomainsScannedPerKey limits the domains that are examined for one hash. Different keys do
	// not collide by chance, so those domains normally have the same key.
	maxDomainsScannedPerKey = 64
)

type publicKeyHash [keyHashSize]byte

// hashPublicKey hashes the TXT payload of a key, which must be in authd's canonical form.
func hashPublicKey(payload string) publicKeyHash {
	sum := sha256.Sum256([]byte(payload))
	return publicKeyHash(sum[:])
}

func (h publicKeyHash) shard() uint32 {
	return binary.BigEndian.Uint32(h[:]) / (1 << 32 / cow.ArraySize)
}
func (h publicKeyHash) suffix() string { return string(h[keyHashSuffixOffset:]) }

// prefix returns the leading bytes of id that the publicKeyIndex stores.
func (id ID) prefix() string { return string(id[:idPrefixSize]) }

func (x *publicKeyIndex) fork(o *cow.ForkID) publicKeyIndex {
	return publicKeyIndex{shards: x.shards.Fork(o), sharedKeyEntries: x.sharedKeyEntries.Fork(o)}
}

// searchShard returns the offset in shard of the entry for h, or its insertion point, and reports
// whether it is present.
func (h publicKeyHash) searchShard(shard string) (offset int, found bool) {
	rest := h.suffix()
	isAtOrAfter := func(i int) bool { return shard[i*keyIndexEntrySize:][:keyHashSuffixSize] >= rest }
	offset = sort.Search(len(shard)/keyIndexEntrySize, isAtOrAfter) * keyIndexEntrySize
	return offset, strings.HasPrefix(shard[offset:], rest)
}

// add records that the domain id has the key with hash h. The pair must not be in the index yet.
func (x *publicKeyIndex) add(h publicKeyHash, id ID) {
	shard := x.shards.Get(h.shard())
	offset, found := h.searchShard(shard)
	first, rest := id.prefix(), shard[offset:]
	if found {
		existing := rest[keyHashSuffixSize:keyIndexEntrySize]
		rest = rest[keyIndexEntrySize:]
		other := max(existing, first)
		first = min(existing, first)
		cow.Put(&x.sharedKeyEntries, string(h[:])+other, struct{}{})
		if first == existing {
			return
		}
	}
	x.shards.Set(h.shard(), shard[:offset]+h.suffix()+first+rest)
}

// remove deletes the pair of h and id, which must be in the index.
func (x *publicKeyIndex) remove(h publicKeyHash, id ID) {
	if _, ok := cow.Delete(&x.sharedKeyEntries, string(h[:])+id.prefix()); ok {
		return
	}
	shard := x.shards.Get(h.shard())
	offset, found := h.searchShard(shard)
	if !found || shard[offset+keyHashSuffixSize:][:idPrefixSize] != id.prefix() {
		panic("public key index has no entry for a key of domain " + id.String() + ": this is a bug: " +
			"stop this node and report it")
	}
	entry := ""
	if next := firstKey(&x.sharedKeyEntries, string(h[:]), string(h[:])); next != "" {
		cow.Delete(&x.sharedKeyEntries, next)
		entry = h.suffix() + next[keyHashSize:]
	}
	x.shards.Set(h.shard(), shard[:offset]+entry+shard[offset+keyIndexEntrySize:])
}

// domainIDsWithKey returns the IDs of up to maxDomainsScannedPerKey domains that have a key with
// hash h, in order.
func (st State) domainIDsWithKey(h publicKeyHash) (list []ID) {
	st.scanDomainsWithKey(h, func(id ID) bool {
		list = append(list, id)
		return len(list) < maxDomainsScannedPerKey
	})
	return list
}

// scanDomainsWithKey calls yield for each domain that has a key with hash h, until it returns false.
func (st State) scanDomainsWithKey(h publicKeyHash, yield func(ID) bool) {
	shard := st.publicKeys.shards.Get(h.shard())
	offset, found := h.searchShard(shard)
	if !found || !yield(st.domains.idWithPrefix(shard[offset+keyHashSuffixSize:][:idPrefixSize])) {
		return
	}
	st.publicKeys.sharedKeyEntries.Ascend(string(h[:]), func(key string, _ struct{}) bool {
		return strings.HasPrefix(key, string(h[:])) && yield(st.domains.idWithPrefix(key[keyHashSize:]))
	})
}

// idWithPrefix returns the ID of the domain whose ID begins with idPrefix, or the zero ID if there
// is none.
func (t *domainTable) idWithPrefix(idPrefix string) ID {
	return idFromTableKey(firstKey(&t.Table, idPrefix, idPrefix))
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

// checkNewKey rejects k if it is malformed or d has it. It also rejects a key of another tenant,
// whose holder could sign for both. An admin may import one key for many tenants, but never a key
// that authd generated.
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
	for _, holder := range w.findDomains(w.domainIDsWithKey(hashPublicKey(k.Payload))) {
		s := holder.slotWithKey(k.Payload)
		if s != nil && s.Leaked && k.Imported {
			const format = "the key has been reported as leaked (domain %s): add the domain without it"
			return domainConflict(holder.ID, "keys", format, holder.ID)
		}
		if s != nil && holder.Tenant != d.Tenant && !(k.Imported && s.Key.Imported) {
			const format = "the key is already used by another tenant (domain %s): import a different key"
			return domainConflict(holder.ID, "keys", format, holder.ID)
		}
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

// addedKeyHashes returns the hashes of the public keys that d has and other lacks. Either may be nil.
func addedKeyHashes(d, other *Domain) (list []publicKeyHash) {
	for s := range d.Slots() {
		if payload := s.Key.Payload; payload != "" && other.slotWithKey(payload) == nil {
			if h := hashPublicKey(payload); !slices.Contains(list, h) {
				list = append(list, h)
			}
		}
	}
	return list
}

// update changes the keys of the domain id from those of old to those of next. Either may be nil.
func (x *publicKeyIndex) update(id ID, old, next *Domain) {
	for _, h := range addedKeyHashes(old, next) {
		x.remove(h, id)
	}
	for _, h := range addedKeyHashes(next, old) {
		x.add(h, id)
	}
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

// DomainsWithKey iterates over all domains that publish the key with the given record.
func (st State) DomainsWithKey(payload string) iter.Seq[*Domain] {
	return func(yield func(*Domain) bool) {
		st.scanDomainsWithKey(hashPublicKey(payload), func(id ID) bool {
			d, _ := st.Domain(id)
			return d.slotWithKey(payload) == nil || yield(d)
		})
	}
}
