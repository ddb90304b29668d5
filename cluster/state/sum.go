package state

import (
	"encoding/binary"

	"authd/cluster/state/apply"
	"authd/zone"
)

func (r storedDomain) checksum() apply.Checksum {
	return apply.HashStrings(apply.SeedDomain, r.meta, string(r.answers))
}

func (v cachedResult) checksum(key string) apply.Checksum {
	b := append(v.request[:], v.id[:]...)
	b = binary.BigEndian.AppendUint64(b, v.index)
	b = binary.BigEndian.AppendUint64(b, uint64(v.at))
	if v.changed {
		b = append(b, 1)
	}
	return apply.HashStrings(apply.SeedResult, key, string(b))
}

// Sum is the sum of the machine at its index. It costs the same in any fleet.
func (st State) Checksum() apply.Checksum {
	t := st.tables()
	return t.checksum + t.accounts.Checksum() + t.results.checksum + t.headerChecksum()
}

// scrubStep is how many entries Scrub reads between two rests.
const entriesPerPause = 256

// Scrub is the Sum computed anew from the whole machine, which shows memory that went
// bad since. Every scrubStep entries it calls rest, unless that is nil; once rest says
// false it stops, and its result means nothing.
func (st State) RecomputeChecksum(pause func() bool) apply.Checksum {
	t := st.tables()
	var total apply.Checksum
	entries := 0
	add := func(v apply.Checksum) bool {
		total += v
		entries++
		return pause == nil || entries%entriesPerPause != 0 || pause()
	}
	t.domains.Scan(func(_ string, r storedDomain) bool { return add(r.checksum()) })
	t.tombstones.Scan(func(v [16]byte) bool { return add(apply.HashStrings(apply.SeedIDTombstone, string(v[:]))) })
	t.nameTombstones.Scan(func(v [16]byte) bool { return add(apply.HashStrings(apply.SeedNameTombstone, string(v[:]))) })
	t.accounts.Scrub(add)
	t.results.byKey.Scan(func(key string, v cachedResult) bool { return add(v.checksum(key)) })
	return total + t.headerChecksum()
}

// headerSum sums what is bounded by little: counters, platform zones, name servers,
// pools, and where the chain of changes stands.
func (t *tables) headerChecksum() apply.Checksum {
	return apply.HashObject(apply.SeedHeader, t.coreSnapshot()) + t.platformConfig.Checksum()
}

// The maps that have a sum are written by these alone.

func (t *tables) setDomain(r storedDomain) (old storedDomain) {
	old, ok := t.domains.Set(r.meta[:len(ID{})], r)
	if ok {
		t.checksum -= old.checksum()
	}
	t.checksum += r.checksum()
	return old
}

// loadDomains is setDomain for all domains, in order, none twice; sum is that of all.
func (t *tables) loadDomains(lists [][]storedDomain, sum apply.Checksum) {
	t.domains.BulkLoad(func(yield func(string, storedDomain) bool) {
		for _, list := range lists {
			for _, r := range list {
				yield(r.meta[:len(ID{})], r)
			}
		}
	})
	t.checksum += sum
}

func (t *tables) dropDomain(id ID) (old storedDomain) {
	old, ok := t.domains.Delete(id.key())
	if ok {
		t.checksum -= old.checksum()
	}
	return old
}

// addTombstone keeps an ID as a tombstone; addTombstoneName the hash of a name that was bound.
func (t *tables) addTombstone(id ID) {
	if t.tombstones.Add(id) {
		t.checksum += apply.HashStrings(apply.SeedIDTombstone, id.key())
	}
}

func (t *tables) addTombstoneName(n zone.Name) { t.addTombstoneHash(hash16(string(n))) }

func (t *tables) addTombstoneHash(h [16]byte) {
	if t.nameTombstones.Add(h) {
		t.checksum += apply.HashStrings(apply.SeedNameTombstone, string(h[:]))
	}
}
