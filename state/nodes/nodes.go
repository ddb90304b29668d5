// Package nodes holds the replicated data about the cluster's own nodes: the CA, joins, nodes
// that are marked down, and the platform's secrets. Cluster membership is not stored here but in
// Raft.
//
// [Nodes] is one version of this data, and is part of state.State. Each command is a struct type,
// and the method of Nodes with the same name applies it.
package nodes

import (
	"slices"
	"strings"
)

// Nodes is one version of the replicated data about the cluster's nodes. Its slices are shared
// between versions, so they are never modified in place, and callers must not modify them.
type Nodes struct {
	ca                   CA
	joins                []Join     // sorted by ID
	permanentNonvoterIDs []string   // sorted IDs of the permanent nonvoters
	highestNodeNumber    uint32     // highest number of any node that joined or was removed
	markedDown           []DownNode // sorted by ID
	secrets              []Secret   // sorted by name
	dnsCookieSecrets     CookieSecrets
}

// A SnapshotHeader is the representation of [Nodes] in a snapshot.
type SnapshotHeader struct {
	CA                 *CA            `cbor:"1,keyasint,omitempty"` // nil if not set
	Joins              []Join         `cbor:"2,keyasint,omitempty"`
	DownNodes          []DownNode     `cbor:"3,keyasint,omitempty"`
	Secrets            []Secret       `cbor:"4,keyasint,omitempty"`
	Cookies            *CookieSecrets `cbor:"5,keyasint,omitempty"` // nil if not set
	PermanentNonvoters []string       `cbor:"7,keyasint,omitempty"`
	HighestNodeNumber  uint32         `cbor:"8,keyasint,omitempty"`
}

// SnapshotHeader returns the contents of n for a snapshot.
func (n *Nodes) SnapshotHeader() SnapshotHeader {
	h := SnapshotHeader{
		Joins:              n.joins,
		PermanentNonvoters: n.permanentNonvoterIDs,
		HighestNodeNumber:  n.highestNodeNumber,
		DownNodes:          n.markedDown,
		Secrets:            n.secrets,
	}
	if a := n.ca; len(a.Certificate) > 0 {
		h.CA = &a
	}
	if c := n.dnsCookieSecrets; c != (CookieSecrets{}) {
		h.Cookies = &c
	}
	return h
}

// LoadHeader replaces n with the contents of a snapshot, and reports whether they are valid.
func (n *Nodes) LoadHeader(h SnapshotHeader) bool {
	*n = Nodes{
		joins:                h.Joins,
		permanentNonvoterIDs: h.PermanentNonvoters,
		highestNodeNumber:    h.HighestNodeNumber,
		markedDown:           h.DownNodes,
		secrets:              h.Secrets,
	}
	if h.CA != nil {
		n.ca = *h.CA
	}
	if h.Cookies != nil {
		n.dnsCookieSecrets = *h.Cookies
	}
	return validList(h.Joins, maxJoins) && validNonvoters(h.PermanentNonvoters) &&
		validList(h.DownNodes, maxDownNodes) && validList(h.Secrets, maxSecrets)
}

// ForgetMembers removes what n, which was read from a backup, knows about the old cluster's nodes.
// It still remembers which node IDs were used, so that no new node gets one of them.
func (n *Nodes) ForgetMembers() {
	*n = Nodes{highestNodeNumber: n.highestNodeNumber, secrets: n.secrets, dnsCookieSecrets: n.dnsCookieSecrets}
}

// An item is an element of a list that is sorted by key and never modified in place.
type item interface {
	key() string
	isValid() bool
}

func search[T item](list []T, key string) (int, bool) {
	return slices.BinarySearchFunc(list, key, func(v T, key string) int { return strings.Compare(v.key(), key) })
}

func get[T item](list []T, key string) (v T, ok bool) {
	if i, ok := search(list, key); ok {
		return list[i], true
	}
	return v, false
}

// with returns a copy of list in which v is added or replaced.
func with[T item](list []T, v T) []T {
	list = without(list, v.key())
	i, _ := search(list, v.key())
	return slices.Insert(list, i, v)
}

// without returns a copy of list that lacks the item with the given key.
func without[T item](list []T, key string) []T {
	return slices.DeleteFunc(slices.Clone(list), func(v T) bool { return v.key() == key })
}

// validList reports whether a list from a snapshot is well formed, sorted and within its limit.
func validList[T item](list []T, limit int) bool {
	for i, v := range list {
		isOutOfOrder := i > 0 && list[i-1].key() >= v.key()
		if !v.isValid() || isOutOfOrder {
			return false
		}
	}
	return len(list) <= limit
}
