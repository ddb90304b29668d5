package state

import (
	"authd/state/apply"
	"authd/state/internal/cow"
)

func (s storedDomain) checksum() apply.Checksum {
	return apply.HashStrings(apply.SeedDomain, s.encodedFields, string(s.answers))
}

func (r cachedResult) checksum(key string) apply.Checksum {
	return apply.HashObject(apply.SeedCachedResult, r.toSnapshot(key))
}

// Checksum returns the checksum of st, which nodes compare to detect divergence. It is maintained
// incrementally, so its cost does not depend on the number of domains.
func (st State) Checksum() apply.Checksum {
	entries := st.domains.checksum + st.tombstones.checksum + st.accounts.Checksum() + st.idempotentResults.checksum
	return entries + st.headerChecksum()
}

// headerChecksum hashes the parts of the state that are small: the snapshotCore, rotations,
// platform zones, name servers and pools.
func (st State) headerChecksum() apply.Checksum {
	sum := apply.HashObject(apply.SeedHeader, st.coreSnapshot()) + st.platformConfig.Checksum()
	for _, r := range st.rotations {
		sum += apply.HashObject(apply.SeedHeader, r)
	}
	return sum
}

// A domainTable holds the domains by [ID.tableKey]. It must be modified only through set, load and
// drop, which maintain its checksum.
type domainTable struct {
	cow.Table[string, storedDomain]
	checksum apply.Checksum
}

func (t *domainTable) set(r storedDomain) {
	if old, ok := cow.Put(&t.Table, r.encodedFields[:len(ID{})], r); ok {
		t.checksum -= old.checksum()
	}
	t.checksum += r.checksum()
}

// load fills the empty domain table from lists, which must be sorted by ID and have the
// combined checksum sum.
func (t *domainTable) load(lists [][]storedDomain, sum apply.Checksum) {
	cow.BulkLoad(&t.Table, func(yield func(string, storedDomain) bool) {
		for _, list := range lists {
			for _, r := range list {
				yield(r.encodedFields[:len(ID{})], r)
			}
		}
	})
	t.checksum += sum
}

func (t *domainTable) drop(id ID) {
	if old, ok := cow.Delete(&t.Table, id.tableKey()); ok {
		t.checksum -= old.checksum()
	}
}

// scanChanged visits the domains that were added or changed since old, and a few others.
func (t *domainTable) scanChanged(old *domainTable, visit func(key string, r storedDomain)) {
	cow.ScanChanged(&t.Table, &old.Table, visit)
}

// tombstones records the IDs and bound names of deleted domains, and the imported keys that have
// leaked, so that they are never reused.
type tombstones struct {
	ids, names cow.Set // names has the truncatedSHA256 of each bound name, and each keyTombstone
	checksum   apply.Checksum
}

func (t *tombstones) fork(o *cow.ForkID) tombstones {
	return tombstones{ids: t.ids.Fork(o), names: t.names.Fork(o), checksum: t.checksum}
}

func (t *tombstones) addID(id ID) {
	if t.ids.Add(id) {
		t.checksum += apply.HashStrings(apply.SeedIDTombstone, id.tableKey())
	}
}

func (t *tombstones) addName(h [16]byte) {
	if t.names.Add(h) {
		t.checksum += apply.HashStrings(apply.SeedNameTombstone, string(h[:]))
	}
}
