package state

import (
	"crypto/sha256"
	"encoding/binary"
	"iter"
	"slices"
	"strings"

	"authd/cluster/state/accounts"
	"authd/cluster/state/apply"
	"authd/cluster/state/cow"
	"authd/keys"
	"authd/zone"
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
//
// Keys without a private key here are not indexed. Anyone can copy a public key from DNS and
// publish it, and that must not block its real owner.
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
func hashPublicKey(payload string) (h publicKeyHash) {
	sum := sha256.Sum256([]byte(payload))
	copy(h[:], sum[:])
	return h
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
	low, high := 0, len(shard)/keyIndexEntrySize
	for low < high {
		mid := (low + high) / 2
		if shard[mid*keyIndexEntrySize:][:keyHashSuffixSize] < rest {
			low = mid + 1
		} else {
			high = mid
		}
	}
	offset = low * keyIndexEntrySize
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
		x.sharedKeyEntries.Set(string(h[:])+other, struct{}{})
		if first == existing {
			return
		}
	}
	x.shards.Set(h.shard(), shard[:offset]+h.suffix()+first+rest)
}

// remove deletes the pair of h and id, which must be in the index.
func (x *publicKeyIndex) remove(h publicKeyHash, id ID) {
	if _, ok := x.sharedKeyEntries.Delete(string(h[:]) + id.prefix()); ok {
		return
	}
	shard := x.shards.Get(h.shard())
	offset, found := h.searchShard(shard)
	if !found || shard[offset+keyHashSuffixSize:][:idPrefixSize] != id.prefix() {
		panic("public key index has no entry for a key of domain " + id.String() + ": this is a bug: stop this node and report it")
	}
	entry, next := "", x.secondDomainWithKey(h)
	if next != "" {
		x.sharedKeyEntries.Delete(string(h[:]) + next)
		entry = h.suffix() + next
	}
	x.shards.Set(h.shard(), shard[:offset]+entry+shard[offset+keyIndexEntrySize:])
}

// secondDomainWithKey returns the ID prefix of the second domain that has the key with hash h, or
// "" if the key is not shared.
func (x *publicKeyIndex) secondDomainWithKey(h publicKeyHash) (idPrefix string) {
	x.sharedKeyEntries.Ascend(string(h[:]), func(key string, _ struct{}) bool {
		idPrefix, _ = strings.CutPrefix(key, string(h[:]))
		if len(idPrefix) != idPrefixSize {
			idPrefix = "" // the entry is for another hash
		}
		return false
	})
	return idPrefix
}

// domainIDsWithKey returns the IDs of up to maxDomainsScannedPerKey domains that have a key with
// hash h, in order.
func (t *tables) domainIDsWithKey(h publicKeyHash) (list []ID) {
	shard := t.publicKeys.shards.Get(h.shard())
	offset, found := h.searchShard(shard)
	if !found {
		return nil
	}
	list = append(list, t.idWithPrefix(shard[offset+keyHashSuffixSize:][:idPrefixSize]))
	t.publicKeys.sharedKeyEntries.Ascend(string(h[:]), func(key string, _ struct{}) bool {
		if !strings.HasPrefix(key, string(h[:])) || len(list) == maxDomainsScannedPerKey {
			return false
		}
		list = append(list, t.idWithPrefix(key[keyHashSize:]))
		return true
	})
	return list
}

// DomainsWithKey iterates over the domains that have the public key with the given canonical TXT
// payload. If many share the key, it yields only the first 64.
func (st State) DomainsWithKey(payload string) iter.Seq[*Domain] {
	return func(yield func(*Domain) bool) {
		t := st.tables()
		for _, id := range t.domainIDsWithKey(hashPublicKey(payload)) {
			if d, ok := t.findDomain(id); ok && hasPublicKey(d, keys.Key{Payload: payload}) && !yield(d) {
				return
			}
		}
	}
}

// idWithPrefix returns the ID of the domain whose ID begins with idPrefix, or the zero ID if there
// is none.
func (t *tables) idWithPrefix(idPrefix string) (id ID) {
	t.domains.Ascend(idPrefix, func(key string, _ storedDomain) bool {
		if strings.HasPrefix(key, idPrefix) {
			id = idFromTableKey(key)
		}
		return false
	})
	return id
}

// checkNewKeys validates and authorizes the keys in ring that are not in oldRing. alreadyInUse is
// set when an admin imports a domain whose keys already sign.
func (w *writer) checkNewKeys(d *Domain, oldRing, ring keys.Ring, alreadyInUse bool) *apply.Rejection {
	for i, k := range ring.Keys {
		if existing, ok := oldRing.KeyByID(k.ID); ok && existing.Payload == k.Payload && len(existing.SealedPrivateKey) == len(k.SealedPrivateKey) {
			continue
		}
		if !apply.IsPrintableASCII(k.Payload) || len(k.Payload) > maxDKIMRecordLen || len(k.SealedPrivateKey) > apply.MaxSealedKeySize {
			return apply.Invalid("keys", "the record of key %d must be at most %d bytes of printable ASCII", k.ID, maxDKIMRecordLen)
		}
		if k.Payload == "" {
			continue
		}
		if k.Imported && w.actorScope() != accounts.ScopeAdmin {
			return apply.Forbidden("keys", "only an admin can import a private key for %s", apply.QuoteName(d.Name))
		}
		if owner, err := d.keyOwnerName(k.Selector); err == nil && slices.ContainsFunc(d.Records, func(s zone.RRset) bool { return s.Owner == owner }) {
			return domainConflict([]ID{d.ID}, "selector", "a custom record already exists at %s: use another selector, or delete that record first", apply.QuoteName(owner))
		}
		for _, o := range ring.Keys[:i] {
			if o.Payload == k.Payload {
				return domainConflict([]ID{d.ID}, "keys", "keys %s and %s of %s are identical: import a different key", apply.Quote(d.Selector(o)), apply.Quote(d.Selector(k)), apply.QuoteName(d.Name))
			}
		}
		if r := w.checkKeyNotShared(d, k, alreadyInUse); r != nil {
			return r
		}
	}
	return nil
}

// checkKeyNotShared rejects k if another tenant has the same key, because the holder of the private
// key could sign for both. With alreadyInUse, an admin may import one key for many tenants, but
// never a key that authd generated.
func (w *writer) checkKeyNotShared(d *Domain, k keys.Key, alreadyInUse bool) *apply.Rejection {
	for _, id := range w.domainIDsWithKey(hashPublicKey(k.Payload)) {
		holder, ok := w.findDomain(id)
		if !ok || holder.Tenant == d.Tenant {
			continue
		}
		for _, other := range holder.Ring().Keys {
			if other.Payload == k.Payload && !(alreadyInUse && other.Imported) {
				return domainConflict([]ID{id}, "keys", "key %s is already used by another tenant (domain %s): import a different key", apply.Quote(d.Selector(k)), id)
			}
		}
	}
	return nil
}

func hasPublicKey(d *Domain, k keys.Key) bool {
	return slices.ContainsFunc(d.Ring().Keys, func(o keys.Key) bool { return o.Payload == k.Payload })
}

// hasDuplicateKeys reports whether two keys in ring have the same public key.
func hasDuplicateKeys(ring keys.Ring) bool {
	for i, k := range ring.Keys {
		for _, o := range ring.Keys[:i] {
			if k.Payload != "" && k.Payload == o.Payload {
				return true
			}
		}
	}
	return false
}

// A keyIndexData is the part of a ring that is indexed: the hashes of the public keys whose private
// keys are stored, and the KEK versions under which those are sealed.
type keyIndexData struct {
	publicKeyHashes []publicKeyHash
	kekVersions     []uint16
}

// changedKeyIndexData returns the index data of ring, omitting the keys that are unchanged in
// other.
func changedKeyIndexData(ring, other keys.Ring) (u keyIndexData) {
	for _, k := range ring.Keys {
		o, _ := other.KeyByID(k.ID)
		if k.Payload != "" && k.Payload != o.Payload {
			if h := hashPublicKey(k.Payload); !slices.Contains(u.publicKeyHashes, h) {
				u.publicKeyHashes = append(u.publicKeyHashes, h)
			}
		}
		if len(k.SealedPrivateKey) > 0 && string(k.SealedPrivateKey) != string(o.SealedPrivateKey) {
			u.kekVersions = append(u.kekVersions, keys.SealingKEKVersion(k.SealedPrivateKey))
		}
	}
	return u
}

// updateKeyIndex updates the public key index and the KEK counts after a domain's ring changes from
// old to next.
func (w *writer) updateKeyIndex(id ID, old, next keys.Ring) {
	w.removeFromKeyIndex(id, changedKeyIndexData(old, next))
	w.addToKeyIndex(id, changedKeyIndexData(next, old))
}

func (w *writer) addToKeyIndex(id ID, u keyIndexData) {
	for _, h := range u.publicKeyHashes {
		w.publicKeys.add(h, id)
	}
	w.adjustSealedCounts(u.kekVersions, 1)
}

func (w *writer) removeFromKeyIndex(id ID, u keyIndexData) {
	for _, h := range u.publicKeyHashes {
		w.publicKeys.remove(h, id)
	}
	w.adjustSealedCounts(u.kekVersions, -1)
}

// A kekKeyCount is the number of private keys that are sealed under one KEK version.
type kekKeyCount struct {
	version uint16
	count   int
}

// adjustSealedCounts adds delta to the count of each listed KEK version, and removes counts that
// reach zero.
func (t *tables) adjustSealedCounts(versions []uint16, delta int) {
	if len(versions) == 0 {
		return
	}
	t.keyCountsByKEK = slices.Clone(t.keyCountsByKEK)
	for _, v := range versions {
		i, found := slices.BinarySearchFunc(t.keyCountsByKEK, v, func(c kekKeyCount, v uint16) int { return int(c.version) - int(v) })
		if !found {
			t.keyCountsByKEK = slices.Insert(t.keyCountsByKEK, i, kekKeyCount{version: v})
		}
		t.keyCountsByKEK[i].count += delta
		if t.keyCountsByKEK[i].count == 0 {
			t.keyCountsByKEK = slices.Delete(t.keyCountsByKEK, i, i+1)
		}
	}
}

// SealedCountByKEK returns the number of sealed private keys and secrets, including the CA's key,
// by KEK version.
func (st State) SealedCountByKEK() map[uint16]int {
	t := st.tables()
	out := make(map[uint16]int)
	for _, c := range t.keyCountsByKEK {
		out[c.version] = c.count
	}
	if ca := t.nodes.CA(); len(ca.SealedKey) > 0 {
		out[keys.SealingKEKVersion(ca.SealedKey)]++
	}
	for _, s := range t.nodes.Secrets() {
		out[keys.SealingKEKVersion(s.Sealed)]++
	}
	return out
}
