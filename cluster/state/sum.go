package state

import (
	"encoding/binary"

	"authd/cluster/state/apply"
	"authd/zone"
)

func (r record) sum() apply.Checksum {
	return apply.HashStrings(apply.SeedDomain, r.meta, string(r.branch))
}

func (v keptResult) sum(key string) apply.Checksum {
	b := append(v.request[:], v.id[:]...)
	b = binary.BigEndian.AppendUint64(b, v.index)
	b = binary.BigEndian.AppendUint64(b, uint64(v.at))
	if v.changed {
		b = append(b, 1)
	}
	return apply.HashStrings(apply.SeedResult, key, string(b))
}

// Sum is the sum of the machine at its index. It costs the same in any fleet.
func (m State) Checksum() apply.Checksum {
	t := m.tables()
	return t.sums + t.accounts.Checksum() + t.results.sums + t.headerSum()
}

// scrubStep is how many entries Scrub reads between two rests.
const scrubStep = 256

// Scrub is the Sum computed anew from the whole machine, which shows memory that went
// bad since. Every scrubStep entries it calls rest, unless that is nil; once rest says
// false it stops, and its result means nothing.
func (m State) RecomputeChecksum(rest func() bool) apply.Checksum {
	t := m.tables()
	var all apply.Checksum
	entries := 0
	add := func(v apply.Checksum) bool {
		all += v
		entries++
		return rest == nil || entries%scrubStep != 0 || rest()
	}
	t.domains.Scan(func(_ string, r record) bool { return add(r.sum()) })
	t.gone.Scan(func(v [16]byte) bool { return add(apply.HashStrings(apply.SeedIDTombstone, string(v[:]))) })
	t.goneBound.Scan(func(v [16]byte) bool { return add(apply.HashStrings(apply.SeedNameTombstone, string(v[:]))) })
	t.accounts.Scrub(add)
	t.results.byKey.Scan(func(key string, v keptResult) bool { return add(v.sum(key)) })
	return all + t.headerSum()
}

// headerSum sums what is bounded by little: counters, platform zones, name servers,
// pools, and where the chain of changes stands.
func (t *tables) headerSum() apply.Checksum {
	return apply.HashObject(apply.SeedHeader, t.snapshot()) + t.zones.Checksum()
}

// The maps that have a sum are written by these alone.

func (t *tables) setDomain(r record) (old record) {
	old, ok := t.domains.Set(r.meta[:len(ID{})], r)
	if ok {
		t.sums -= old.sum()
	}
	t.sums += r.sum()
	return old
}

// loadDomains is setDomain for all domains, in order, none twice; sum is that of all.
func (t *tables) loadDomains(lists [][]record, sum apply.Checksum) {
	t.domains.BulkLoad(func(yield func(string, record) bool) {
		for _, list := range lists {
			for _, r := range list {
				yield(r.meta[:len(ID{})], r)
			}
		}
	})
	t.sums += sum
}

func (t *tables) dropDomain(id ID) (old record) {
	old, ok := t.domains.Delete(id.key())
	if ok {
		t.sums -= old.sum()
	}
	return old
}

// addTombstone keeps an ID as a tombstone; addTombstoneName the hash of a name that was bound.
func (t *tables) addTombstone(id ID) {
	if t.gone.Add(id) {
		t.sums += apply.HashStrings(apply.SeedIDTombstone, id.key())
	}
}

func (t *tables) addTombstoneName(n zone.Name) { t.addTombstoneHash(hash16(string(n))) }

func (t *tables) addTombstoneHash(h [16]byte) {
	if t.goneBound.Add(h) {
		t.sums += apply.HashStrings(apply.SeedNameTombstone, string(h[:]))
	}
}
