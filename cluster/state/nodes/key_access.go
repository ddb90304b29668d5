package nodes

import (
	"cmp"
	"slices"

	"authd/cluster/state/apply"
	"authd/cluster/state/audit"
)

// maxKeyAccessHeads limits the number of current and former nodes whose KeyAccessLogHead is stored.
// Beyond it, the least recently updated one is evicted.
const maxKeyAccessHeads = 64

// maxNodeNameLen is the maximum length of KeyAccessLogHead.Node, in bytes.
const maxNodeNameLen = 128

// A KeyAccessLogHead is the last reported end of a node's key access log, which records who fetched
// which private key.
type KeyAccessLogHead struct {
	Node            string     `cbor:"1,keyasint"`
	Seq             uint64     `cbor:"2,keyasint"` // number of entries
	LastEntryHash   audit.Hash `cbor:"3,keyasint"` // hash of the last entry
	RepeatedFetches uint64     `cbor:"4,keyasint"` // repeated fetches that got no entry of their own
	RecordedAt      int64      `cbor:"5,keyasint"`
}

func findKeyAccessHead(list []KeyAccessLogHead, node string) (int, bool) {
	return slices.BinarySearchFunc(list, node, func(h KeyAccessLogHead, node string) int { return cmp.Compare(h.Node, node) })
}

// validKeyAccessHeads reports whether the heads in a snapshot are sorted by node, distinct and
// within the limit.
func validKeyAccessHeads(list []KeyAccessLogHead) bool {
	return len(list) <= maxKeyAccessHeads && slices.IsSortedFunc(list, func(a, b KeyAccessLogHead) int {
		return cmp.Or(cmp.Compare(a.Node, b.Node), -1) // a duplicate counts as out of order
	})
}

// KeyAccessHeads returns the last reported end of each node's key access log, sorted by node.
func (n *Nodes) KeyAccessHeads() []KeyAccessLogHead { return slices.Clone(n.keyAccessHeads) }

// KeyAccessHead returns the last reported end of one node's key access log.
func (n *Nodes) KeyAccessHead(node string) (KeyAccessLogHead, bool) {
	i, found := findKeyAccessHead(n.keyAccessHeads, node)
	if !found {
		return KeyAccessLogHead{}, false
	}
	return n.keyAccessHeads[i], true
}

// RecordKeyAccessHead stores the end of a node's key access log. It rejects a head that contradicts
// the stored one: the log only grows, so it must have been tampered with.
func (n *Nodes) RecordKeyAccessHead(w apply.Writer, c RecordKeyAccessHead) (changed bool, r *apply.Rejection) {
	if c.Node == "" || len(c.Node) > maxNodeNameLen {
		return false, apply.Invalid("node", "%s must be a node ID of at most %d bytes", apply.Quote(c.Node), maxNodeNameLen)
	}
	next := KeyAccessLogHead{c.Node, c.Seq, c.HeadHash, c.RepeatedFetches, w.Time()}
	i, found := findKeyAccessHead(n.keyAccessHeads, c.Node)
	if found {
		old := n.keyAccessHeads[i]
		switch {
		case c.Seq < old.Seq || c.RepeatedFetches < old.RepeatedFetches:
			return false, apply.Stale("seq", "the key access log of node %s was already recorded at a later position (entry %d, repeat count %d)", apply.Quote(c.Node), old.Seq, old.RepeatedFetches)
		case c.Seq == old.Seq && c.HeadHash != old.LastEntryHash:
			return false, apply.Conflict("head", "the key access log of node %s has a different hash at entry %d than it reported before", apply.Quote(c.Node), old.Seq)
		case c.Seq == old.Seq && c.RepeatedFetches == old.RepeatedFetches:
			return false, nil
		}
	}
	n.keyAccessHeads = slices.Clone(n.keyAccessHeads)
	switch {
	case found:
		n.keyAccessHeads[i] = next
		return true, nil
	case len(n.keyAccessHeads) == maxKeyAccessHeads:
		oldest := slices.MinFunc(n.keyAccessHeads, func(a, b KeyAccessLogHead) int {
			return cmp.Or(cmp.Compare(a.RecordedAt, b.RecordedAt), cmp.Compare(a.Node, b.Node))
		})
		n.keyAccessHeads = slices.DeleteFunc(n.keyAccessHeads, func(h KeyAccessLogHead) bool { return h.Node == oldest.Node })
		i, _ = findKeyAccessHead(n.keyAccessHeads, c.Node)
	}
	n.keyAccessHeads = slices.Insert(n.keyAccessHeads, i, next)
	return true, nil
}
