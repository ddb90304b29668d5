package state

import (
	"slices"

	"authd/state/apply"
	"authd/state/internal/cow"
)

func (s storedDomain) checksum() apply.Checksum {
	return apply.HashStrings(apply.SeedDomain, s.encodedFields, string(s.answers))
}

func (r cachedResult) checksum(key string) apply.Checksum {
	return apply.HashObject(apply.SeedCachedResult, r.toSnapshot(key))
}

// Checksum returns the checksum of st, which nodes compare to detect that their data differs. It is
// maintained incrementally, so its cost does not depend on the number of domains.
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

// tombstones records what must never be used again: the IDs of purged domains, the targets that an
// admin had chosen for them, and the imported keys that were stolen.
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

// Raft assumes that an index and a term identify a log entry. A node whose disk was rolled back can
// reuse both for other entries. The state therefore remembers the entries from which it was built,
// by IDs that package cluster derives from their contents.

// A History describes the Raft log from which a state was built, so that nodes can detect that
// their logs conflict. Its slices are never modified.
type History struct {
	position     LogPosition
	earlierTerms []LogPosition // the last entry of each earlier term, oldest first
	origin       Origin
	allMemberIDs []string // current and former members, sorted
}

// History returns the log history of st.
func (st State) History() *History { return &st.history }

// A LogPosition identifies the last log entry that a state includes, and so also all entries before
// it. The zero value is the position of the empty state.
type LogPosition struct {
	Index   uint64 `cbor:"1,keyasint,omitempty"`
	Term    uint64 `cbor:"2,keyasint,omitempty"`
	EntryID uint64 `cbor:"3,keyasint,omitempty"`
	// TermID is the ID of the first entry of Term that the state includes.
	TermID uint64 `cbor:"4,keyasint,omitempty"`
}

// maxEarlierTerms limits the past Raft terms whose last entries a [History] remembers.
const maxEarlierTerms = 512

// RecordEntry records the identity of the log entry at index. Call it before [Applier.Apply].
func (a *Applier) RecordEntry(index, term, entryID uint64) {
	a.do(func(w *writer) {
		h := &w.history
		if h.position.Term != term {
			if h.position.Term != 0 {
				kept := h.earlierTerms[max(0, len(h.earlierTerms)+1-maxEarlierTerms):]
				h.earlierTerms = append(slices.Clip(kept), h.position)
			}
			h.position = LogPosition{Term: term, TermID: entryID}
		}
		h.position.Index, h.position.EntryID = index, entryID
	})
}

// An Origin is a random secret that a cluster's first leader appends to the log, and that
// identifies this one cluster. A cluster that is rebuilt from a backup inherits the cluster ID and
// the CA, but gets a new Origin, so nodes can tell the two apart.
type Origin [32]byte

// IsZero reports whether o is unset.
func (o Origin) IsZero() bool { return o == Origin{} }

// RecordOrigin stores o as the [Origin] that identifies the cluster, unless the state already has
// one.
func (a *Applier) RecordOrigin(o Origin) {
	a.do(func(w *writer) {
		if w.history.origin.IsZero() {
			w.history.origin = o
		}
	})
}

// Origin returns the origin of h, or the zero value if it has none yet.
func (h *History) Origin() Origin { return h.origin }

// RecordMember records that a Raft configuration includes the node with the given ID.
func (a *Applier) RecordMember(id string) {
	a.do(func(w *writer) {
		if i, found := slices.BinarySearch(w.history.allMemberIDs, id); !found {
			w.history.allMemberIDs = slices.Insert(slices.Clone(w.history.allMemberIDs), i, id)
		}
	})
}

// WasEverMember reports whether the node with the given ID is or was a member in h.
func (h *History) WasEverMember(id string) bool { return slices.Contains(h.allMemberIDs, id) }

// Position identifies the last entry of h.
func (h *History) Position() LogPosition { return h.position }

// Contradicts reports whether p, a position in another node's log, proves that this log conflicts
// with the one that h describes. It reports false if it cannot tell, because p is after the end of
// h, or is older than the terms that h remembers.
func (h *History) Contradicts(p LogPosition) bool {
	if p.Index == 0 || p.Index > h.position.Index {
		return false
	}
	if len(h.earlierTerms) == maxEarlierTerms && p.Term < h.earlierTerms[0].Term {
		return false
	}
	for _, end := range append(slices.Clip(h.earlierTerms), h.position) {
		if end.Term == p.Term {
			isOtherEntry := p.Index == end.Index && p.EntryID != end.EntryID
			return end.TermID != p.TermID || p.Index > end.Index || isOtherEntry
		}
	}
	return true
}

// MemberIDs returns the IDs of all current and former members. The caller must not modify them.
func (h *History) MemberIDs() []string { return h.allMemberIDs }
