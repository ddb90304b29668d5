package state

import (
	"encoding/binary"

	"authd/cluster/state/apply"
	"authd/cluster/state/cow"
)

func (r storedDomain) checksum() apply.Checksum {
	return apply.HashStrings(apply.SeedDomain, r.encodedFields, string(r.answers))
}

func (v cachedResult) checksum(key string) apply.Checksum {
	b := append(v.requestHash[:], v.objectID[:]...)
	b = binary.BigEndian.AppendUint64(b, v.raftIndex)
	b = binary.BigEndian.AppendUint64(b, uint64(v.appliedAt))
	if v.changed {
		b = append(b, 1)
	}
	return apply.HashStrings(apply.SeedCachedResult, key, string(b))
}

// Checksum returns the checksum of st, which nodes compare to detect divergence. It is maintained
// incrementally, so its cost does not depend on the number of domains.
func (st State) Checksum() apply.Checksum {
	t := st.tables()
	return t.checksum + t.accounts.Checksum() + t.idempotentResults.checksum + t.headerChecksum()
}

// checksumEntriesPerPause is the number of entries that RecomputeChecksum hashes between calls of
// its pause function.
const checksumEntriesPerPause = 256

// RecomputeChecksum computes [State.Checksum] from all data, which reveals memory corruption. It
// periodically calls pause, unless that is nil. If pause returns false, the scan is cut short and
// the result is meaningless.
func (st State) RecomputeChecksum(pause func() bool) apply.Checksum {
	t := st.tables()
	var total apply.Checksum
	entries := 0
	add := func(v apply.Checksum) bool {
		total += v
		entries++
		return pause == nil || entries%checksumEntriesPerPause != 0 || pause()
	}
	t.domains.Scan(func(_ string, r storedDomain) bool { return add(r.checksum()) })
	t.idTombstones.Scan(func(v [16]byte) bool { return add(apply.HashStrings(apply.SeedIDTombstone, string(v[:]))) })
	t.nameTombstones.Scan(func(v [16]byte) bool {
		return add(apply.HashStrings(apply.SeedNameTombstone, string(v[:])))
	})
	t.accounts.RecomputeEntryChecksums(add)
	t.idempotentResults.byKey.Scan(func(key string, v cachedResult) bool { return add(v.checksum(key)) })
	return total + t.headerChecksum()
}

// headerChecksum hashes the parts of the state that are small: the snapshotCore, platform zones,
// name servers and pools.
func (t *tables) headerChecksum() apply.Checksum {
	return apply.HashObject(apply.SeedHeader, t.coreSnapshot()) + t.platformConfig.Checksum()
}

// The tables that are covered by tables.checksum must be modified only through the following
// methods.

func (t *tables) setDomain(r storedDomain) (old storedDomain) {
	old, ok := cow.Put(&t.domains, r.encodedFields[:len(ID{})], r)
	if ok {
		t.checksum -= old.checksum()
	}
	t.checksum += r.checksum()
	return old
}

// loadDomains fills the empty domain table from lists, which must be sorted by ID and have the
// combined checksum sum.
func (t *tables) loadDomains(lists [][]storedDomain, sum apply.Checksum) {
	cow.BulkLoad(&t.domains, func(yield func(string, storedDomain) bool) {
		for _, list := range lists {
			for _, r := range list {
				yield(r.encodedFields[:len(ID{})], r)
			}
		}
	})
	t.checksum += sum
}

func (t *tables) dropDomain(id ID) (old storedDomain) {
	old, ok := cow.Delete(&t.domains, id.tableKey())
	if ok {
		t.checksum -= old.checksum()
	}
	return old
}

// addIDTombstone records the ID of a deleted domain, so that it is never reused.
func (t *tables) addIDTombstone(id ID) {
	if t.idTombstones.Add(id) {
		t.checksum += apply.HashStrings(apply.SeedIDTombstone, id.tableKey())
	}
}

func (t *tables) addNameTombstone(h [16]byte) {
	if t.nameTombstones.Add(h) {
		t.checksum += apply.HashStrings(apply.SeedNameTombstone, string(h[:]))
	}
}
