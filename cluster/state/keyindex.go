package state

import (
	"crypto/sha256"
	"encoding/binary"
	"iter"
	"slices"
	"strings"

	"authd/cluster/state/apply"
	"authd/cluster/state/cow"
	"authd/keys"
	"authd/zone"
)

// keyIndex finds the domains that have a key, by its public key: some three million for a million domains. An entry is 13 bytes in the sorted
// string of its shard, half of what a tree would take: 7 bytes of the key's hash less
// the shard's number, and the first 8 of the domain's ID, which no other domain shares
// (checkID). A hit is checked against the key itself. With three million keys a
// shard has a dozen.
//
// Domains of one tenant may share a key, and a platform that moves in may have given all
// its customers the same. Then the shard names the first in order of ID, and a tree
// has the others, since each change copies the shard.
//
// Keys whose private key is elsewhere are not in it. Everybody can read a public key in DNS and publish it, so
// it must not keep the key's owner from anything.
type publicKeyIndex struct {
	shards cow.Array[string]
	shared cow.Table[string, struct{}] // hash and the beginning of an ID
}

const (
	keyHashSize          = 7
	keySuffixOffset      = cow.ArrayBits / 8 // the bytes before are the shard's number
	keySuffixSize        = keyHashSize - keySuffixOffset
	keySuffixOverlapBits = cow.ArrayBits % 8 // first bits of the rest that the number has too
	idPrefixSize         = 8                 // bytes of an ID that tell it apart
	keyEntrySize         = keySuffixSize + idPrefixSize
	// maxKeyHolders bounds the domains that are looked at for one hash. Different keys
	// with one hash do not happen by chance.
	maxKeyHolders = 64
)

type keyHash [keyHashSize]byte

// hashOfKey takes the payload in the form that all of ours have.
func hashPublicKey(payload string) (h keyHash) {
	sum := sha256.Sum256([]byte(payload))
	copy(h[:], sum[:])
	return h
}

func (h keyHash) shard() uint32  { return binary.BigEndian.Uint32(h[:]) / (1 << 32 / cow.ArraySize) }
func (h keyHash) suffix() string { return string(h[keySuffixOffset:]) }

// start is the beginning of an ID, as the index holds it.
func (id ID) prefix() string { return string(id[:idPrefixSize]) }

func (x *publicKeyIndex) fork(o *cow.Owner) publicKeyIndex {
	return publicKeyIndex{shards: x.shards.Fork(o), shared: x.shared.Fork(o)}
}

// at is where an entry of a hash is in its shard, or would be.
func (h keyHash) search(shard string) (offset int, found bool) {
	rest := h.suffix()
	low, high := 0, len(shard)/keyEntrySize
	for low < high {
		mid := (low + high) / 2
		if shard[mid*keyEntrySize:][:keySuffixSize] < rest {
			low = mid + 1
		} else {
			high = mid
		}
	}
	offset = low * keyEntrySize
	return offset, strings.HasPrefix(shard[offset:], rest)
}

// add notes that a domain has a key; it must not have been added.
func (x *publicKeyIndex) add(h keyHash, id ID) {
	shard := x.shards.Get(h.shard())
	offset, found := h.search(shard)
	first, rest := id.prefix(), shard[offset:]
	if found {
		existing := rest[keySuffixSize:keyEntrySize]
		rest = rest[keyEntrySize:]
		other := max(existing, first)
		first = min(existing, first)
		x.shared.Set(string(h[:])+other, struct{}{})
		if first == existing {
			return
		}
	}
	x.shards.Set(h.shard(), shard[:offset]+h.suffix()+first+rest)
}

// drop forgets that a domain has a key; it must have been added.
func (x *publicKeyIndex) remove(h keyHash, id ID) {
	if _, ok := x.shared.Delete(string(h[:]) + id.prefix()); ok {
		return
	}
	shard := x.shards.Get(h.shard())
	offset, found := h.search(shard)
	if !found || shard[offset+keySuffixSize:][:idPrefixSize] != id.prefix() {
		panic("the index of public keys does not know one of domain " + id.String() + ": this is a defect: stop this node and report it")
	}
	entry, next := "", x.firstSharer(h)
	if next != "" {
		x.shared.Delete(string(h[:]) + next)
		entry = h.suffix() + next
	}
	x.shards.Set(h.shard(), shard[:offset]+entry+shard[offset+keyEntrySize:])
}

// next is the beginning of an ID of a domain that has a key too, beside the one in the shard; empty: only that one has it.
func (x *publicKeyIndex) firstSharer(h keyHash) (idPrefix string) {
	x.shared.Ascend(string(h[:]), func(key string, _ struct{}) bool {
		idPrefix, _ = strings.CutPrefix(key, string(h[:]))
		if len(idPrefix) != idPrefixSize {
			idPrefix = "" // it is another key's
		}
		return false
	})
	return idPrefix
}

// holders lists the domains that have a key of this hash, in order of ID and at
// most a bounded number.
func (t *tables) keyHolders(h keyHash) (list []ID) {
	shard := t.publicKeys.shards.Get(h.shard())
	offset, found := h.search(shard)
	if !found {
		return nil
	}
	list = append(list, t.idWithPrefix(shard[offset+keySuffixSize:][:idPrefixSize]))
	t.publicKeys.shared.Ascend(string(h[:]), func(key string, _ struct{}) bool {
		if !strings.HasPrefix(key, string(h[:])) || len(list) == maxKeyHolders {
			return false
		}
		list = append(list, t.idWithPrefix(key[keyHashSize:]))
		return true
	})
	return list
}

// WithKey walks the domains that have a key, by its public key in the form that ours have. If a platform gave all customers the same key,
// it walks maxKeyHolders of them.
func (st State) DomainsWithKey(payload string) iter.Seq[*Domain] {
	return func(yield func(*Domain) bool) {
		t := st.tables()
		for _, id := range t.keyHolders(hashPublicKey(payload)) {
			if d, ok := t.find(id); ok && hasPublicKey(d, keys.Key{Payload: payload}) && !yield(d) {
				return
			}
		}
	}
}

// startingWith is the ID of the domain whose ID begins so; the zero one
// where there is none.
func (t *tables) idWithPrefix(idPrefix string) (id ID) {
	t.domains.Ascend(idPrefix, func(key string, _ storedDomain) bool {
		if strings.HasPrefix(key, idPrefix) {
			id = idFromKey(key)
		}
		return false
	})
	return id
}

// checkMaterial checks what a ring has that it did not have before. live: an operator moves in with keys in use.
func (w *writer) checkNewKeys(d *Domain, oldRing, ring keys.Ring, alreadyInUse bool) *apply.Rejection {
	for i, k := range ring.Keys {
		if existing, ok := oldRing.KeyByID(k.ID); ok && existing.Payload == k.Payload && len(existing.Sealed) == len(k.Sealed) {
			continue
		}
		if !apply.IsPrintableASCII(k.Payload) || len(k.Payload) > maxKeyPayloadLen || len(k.Sealed) > apply.MaxSealedKeySize {
			return apply.Invalid("keys", "key %d: want at most %d bytes of printable ASCII", k.ID, maxKeyPayloadLen)
		}
		if k.Payload == "" {
			continue
		}
		if isForeign(&k) {
			if r := w.authorizeGrant(d, Grant{Key: &k}); r != nil {
				return r
			}
		}
		if owner, err := d.keyOwner(k.Selector); err == nil && slices.ContainsFunc(d.Records, func(s zone.RRset) bool { return s.Owner == owner }) {
			return domainConflict([]ID{d.ID}, "selector", "another sender's record stands at %s: use another selector, or remove that record first", apply.QuoteName(owner))
		}
		for _, o := range ring.Keys[:i] {
			if o.Payload == k.Payload {
				return domainConflict([]ID{d.ID}, "keys", "keys %s and %s of %s are the same: bring another", apply.Quote(d.Selector(o)), apply.Quote(d.Selector(k)), apply.QuoteName(d.Name))
			}
		}
		if r := w.checkKeyNotShared(d, k, alreadyInUse); r != nil {
			return r
		}
	}
	return nil
}

// checkForeign refuses a key that another tenant already has, because whoever has the private key
// could sign for both. Only a private key counts: if others merely published the public key, the key's
// owner can still bring it. An operator who moves in may have given one key to many tenants, but never one that authd made.
func (w *writer) checkKeyNotShared(d *Domain, k keys.Key, alreadyInUse bool) *apply.Rejection {
	for _, id := range w.keyHolders(hashPublicKey(k.Payload)) {
		holder, ok := w.find(id)
		if !ok || holder.Tenant == d.Tenant {
			continue
		}
		for _, other := range holder.Ring().Keys {
			if other.Payload == k.Payload && !other.PublicOnly && !(alreadyInUse && other.Imported) {
				return domainConflict([]ID{id}, "keys", "key %s is another tenant's already (domain %s): bring a key of its own", apply.Quote(d.Selector(k)), id)
			}
		}
	}
	return nil
}

func hasPublicKey(d *Domain, k keys.Key) bool {
	return slices.ContainsFunc(d.Ring().Keys, func(o keys.Key) bool { return o.Payload == k.Payload })
}

// sharesWithin says whether two keys of a ring are the same.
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

// keyUse is what the indexes keep of a ring: the hashes of the public keys whose private
// halves are here, and the versions of the key-encryption key that these are sealed under.
type keyIndexData struct {
	hashes   []keyHash
	versions []uint16
}

// useOf leaves out what another ring has as well.
func indexDataOf(ring, other keys.Ring) (u keyIndexData) {
	for _, k := range ring.Keys {
		o, _ := other.KeyByID(k.ID)
		if k.Payload != "" && k.Payload != o.Payload && !k.PublicOnly {
			if h := hashPublicKey(k.Payload); !slices.Contains(u.hashes, h) {
				u.hashes = append(u.hashes, h)
			}
		}
		if len(k.Sealed) > 0 && string(k.Sealed) != string(o.Sealed) {
			u.versions = append(u.versions, keys.SealedVersion(k.Sealed))
		}
	}
	return u
}

// trackKeys keeps the indexes when a domain's ring becomes another.
func (w *writer) updateKeyIndex(id ID, old, next keys.Ring) {
	w.removeFromKeyIndex(id, indexDataOf(old, next))
	w.addToKeyIndex(id, indexDataOf(next, old))
}

func (w *writer) addToKeyIndex(id ID, u keyIndexData) {
	for _, h := range u.hashes {
		w.publicKeys.add(h, id)
	}
	w.adjustSealedCounts(u.versions, 1)
}

func (w *writer) removeFromKeyIndex(id ID, u keyIndexData) {
	for _, h := range u.hashes {
		w.publicKeys.remove(h, id)
	}
	w.adjustSealedCounts(u.versions, -1)
}

// sealedCount is how many private keys are sealed under one version of the
// key-encryption key.
type sealedCount struct {
	version uint16
	count   int
}

// countSealed adds to the counts; those that reach nothing go.
func (t *tables) adjustSealedCounts(versions []uint16, delta int) {
	if len(versions) == 0 {
		return
	}
	t.sealedCounts = slices.Clone(t.sealedCounts)
	for _, v := range versions {
		i, found := slices.BinarySearchFunc(t.sealedCounts, v, func(c sealedCount, v uint16) int { return int(c.version) - int(v) })
		if !found {
			t.sealedCounts = slices.Insert(t.sealedCounts, i, sealedCount{version: v})
		}
		if t.sealedCounts[i].count += delta; t.sealedCounts[i].count == 0 {
			t.sealedCounts = slices.Delete(t.sealedCounts, i, i+1)
		}
	}
}

// SealedUnder counts the private keys, that of the cluster's CA among them, by
// the version of the key-encryption key that they are sealed under.
func (st State) SealedCountByKEK() map[uint16]int {
	t := st.tables()
	out := make(map[uint16]int)
	for _, c := range t.sealedCounts {
		out[c.version] = c.count
	}
	if ca := t.nodes.CA(); len(ca.SealedKey) > 0 {
		out[keys.SealedVersion(ca.SealedKey)]++
	}
	for _, s := range t.nodes.Secrets() {
		out[keys.SealedVersion(s.Sealed)]++
	}
	return out
}
