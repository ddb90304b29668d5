package state

import "slices"

// Raft assumes that an index and a term identify a log entry. A node whose disk was rolled back can
// reuse both for other entries. The state therefore remembers the entries from which it was built,
// by IDs that package cluster derives from their contents.

// A LogPosition identifies the last log entry that a state includes, and thereby its whole history.
// The zero value is the position of the empty state.
type LogPosition struct {
	Index   uint64 `cbor:"1,keyasint,omitempty"`
	Term    uint64 `cbor:"2,keyasint,omitempty"`
	EntryID uint64 `cbor:"3,keyasint,omitempty"`
	// TermID is the ID of the first entry of Term that the state includes.
	TermID uint64 `cbor:"4,keyasint,omitempty"`
}

// maxEarlierTerms limits the terms that a state remembers.
const maxEarlierTerms = 512

// RecordEntry records the identity of the log entry at index. Call it before [Applier.Apply].
func (a *Applier) RecordEntry(index, term, entryID uint64) {
	w := a.w
	if w.position.Term != term {
		if w.position.Term != 0 {
			kept := w.earlierTerms[max(0, len(w.earlierTerms)+1-maxEarlierTerms):]
			w.earlierTerms = append(slices.Clip(kept), w.position)
		}
		w.position = LogPosition{Term: term, TermID: entryID}
	}
	w.position.Index, w.position.EntryID = index, entryID
}

// An Origin is a random secret that a cluster's first leader appends to the log. Unlike the cluster
// ID and the CA, it is not inherited by a cluster that is rebuilt from a backup.
type Origin [32]byte

// IsZero reports whether o is unset.
func (o Origin) IsZero() bool { return o == Origin{} }

// RecordOrigin makes o the origin of the history, unless it already has one.
func (a *Applier) RecordOrigin(o Origin) {
	if a.w.origin.IsZero() {
		a.w.origin = o
	}
}

// Origin returns the origin of the history of st, or the zero value if it has none yet.
func (st State) Origin() Origin { return st.tables().origin }

// RecordMember records that a Raft configuration includes the node with the given ID.
func (a *Applier) RecordMember(id string) {
	if i, found := slices.BinarySearch(a.w.allMemberIDs, id); !found {
		a.w.allMemberIDs = slices.Insert(slices.Clone(a.w.allMemberIDs), i, id)
	}
}

// WasEverMember reports whether the node with the given ID is or was a member in the history of st.
func (st State) WasEverMember(id string) bool { return slices.Contains(st.tables().allMemberIDs, id) }

// LogPosition returns the position of st.
func (st State) LogPosition() LogPosition { return st.tables().position }

// Contradicts reports whether p cannot be part of the history of st. It reports false for a
// position after that of st, and for one that is too old to tell.
func (st State) Contradicts(p LogPosition) bool {
	t := st.tables()
	if p.Index == 0 || p.Index > t.position.Index {
		return false
	}
	if len(t.earlierTerms) == maxEarlierTerms && p.Term < t.earlierTerms[0].Term {
		return false
	}
	for _, end := range append(slices.Clip(t.earlierTerms), t.position) {
		if end.Term == p.Term {
			return end.TermID != p.TermID || p.Index > end.Index || p.Index == end.Index && p.EntryID != end.EntryID
		}
	}
	return true
}
