package state

import (
	"encoding/binary"

	"authd/cluster/state/apply"
	"authd/zone"
)

func (r record) sum() apply.Sum { return apply.HashOf(apply.SumDomain, r.meta, string(r.branch)) }

func (v keptResult) sum(key string) apply.Sum {
	b := append(v.request[:], v.id[:]...)
	b = binary.BigEndian.AppendUint64(b, v.index)
	b = binary.BigEndian.AppendUint64(b, uint64(v.at))
	if v.changed {
		b = append(b, 1)
	}
	return apply.HashOf(apply.SumResults, key, string(b))
}

// Sum is the sum of the machine at its index. It costs the same in any fleet.
func (m Machine) Sum() apply.Sum {
	t := m.tables()
	return t.sums + t.accounts.Sum() + t.results.sums + t.headerSum()
}

// scrubStep is how many entries Scrub reads between two rests.
const scrubStep = 256

// Scrub is the Sum computed anew from the whole machine, which shows memory that went
// bad since. Every scrubStep entries it calls rest, unless that is nil; once rest says
// false it stops, and its result means nothing.
func (m Machine) Scrub(rest func() bool) apply.Sum {
	t := m.tables()
	var all apply.Sum
	entries := 0
	add := func(v apply.Sum) bool {
		all += v
		entries++
		return rest == nil || entries%scrubStep != 0 || rest()
	}
	t.domains.Scan(func(_ string, r record) bool { return add(r.sum()) })
	t.gone.Scan(func(v [16]byte) bool { return add(apply.HashOf(apply.SumGone, string(v[:]))) })
	t.goneBound.Scan(func(v [16]byte) bool { return add(apply.HashOf(apply.SumGoneBound, string(v[:]))) })
	t.accounts.Scrub(add)
	t.results.byKey.Scan(func(key string, v keptResult) bool { return add(v.sum(key)) })
	return all + t.headerSum()
}

// headerSum sums what is bounded by little: counters, platform zones, name servers,
// pools, and where the chain of changes stands.
func (t *tables) headerSum() apply.Sum {
	return apply.HashOfObject(apply.SumHeader, t.snapshot()) + t.zones.Sum()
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
func (t *tables) loadDomains(lists [][]record, sum apply.Sum) {
	t.domains.Fill(func(yield func(string, record) bool) {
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
		t.sums += apply.HashOf(apply.SumGone, id.key())
	}
}

func (t *tables) addTombstoneName(n zone.Name) { t.addTombstoneHash(hash16(string(n))) }

func (t *tables) addTombstoneHash(h [16]byte) {
	if t.goneBound.Add(h) {
		t.sums += apply.HashOf(apply.SumGoneBound, string(h[:]))
	}
}
