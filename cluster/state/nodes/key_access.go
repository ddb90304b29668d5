package nodes

import (
	"cmp"
	"slices"

	"authd/cluster/state/apply"
	"authd/cluster/state/audit"
)

// maxKeyAccessHeads limits the number of current and former nodes whose KeyAccessHead is stored.
// Beyond it, the least recently updated one is evicted.
const maxKeyAccessHeads = 64

// maxNodeNameLen is the maximum length of KeyAccessHead.Node, in bytes.
const maxNodeNameLen = 128

// A KeyAccessHead is the last reported end of a node's key access log, which records who fetched
// which private key.
type KeyAccessHead struct {
	Node       string     `cbor:"1,keyasint"`
	Seq        uint64     `cbor:"2,keyasint"` // number of entries
	Head       audit.Hash `cbor:"3,keyasint"` // hash of the last entry
	Repeats    uint64     `cbor:"4,keyasint"` // repeated fetches that got no entry of their own
	RecordedAt int64      `cbor:"5,keyasint"`
}

func findKeyAccessHead(list []KeyAccessHead, node string) (int, bool) {
	return slices.BinarySearchFunc(list, node, func(h KeyAccessHead, node string) int { return cmp.Compare(h.Node, node) })
}

// validKeyAccessHeads reports whether the heads in a snapshot are sorted by node, distinct and
// within the limit.
func validKeyAccessHeads(list []KeyAccessHead) bool {
	return len(list) <= maxKeyAccessHeads && slices.IsSortedFunc(list, func(a, b KeyAccessHead) int {
		return cmp.Or(cmp.Compare(a.Node, b.Node), -1) // a duplicate counts as out of order
	})
}

// KeyAccessHeads returns the last reported end of each node's key access log, sorted by node.
func (n *Nodes) KeyAccessHeads() []KeyAccessHead { return slices.Clone(n.keyAccessHeads) }

// KeyAccessHead returns the last reported end of one node's key access log.
func (n *Nodes) KeyAccessHead(node string) (KeyAccessHead, bool) {
	i, found := findKeyAccessHead(n.keyAccessHeads, node)
	if !found {
		return KeyAccessHead{}, false
	}
	return n.keyAccessHeads[i], true
}

// RecordKeyAccessHead stores the end of a node's key access log. It rejects a head that contradicts
// the stored one: the log only grows, so it must have been tampered with.
func (n *Nodes) RecordKeyAccessHead(w apply.Writer, c RecordKeyAccessHead) (changed bool, r *apply.Rejection) {
	if c.Node == "" || len(c.Node) > maxNodeNameLen {
		return false, apply.Invalid("node", "%s: want the name of a node, of at most %d bytes", apply.Quote(c.Node), maxNodeNameLen)
	}
	next := KeyAccessHead{c.Node, c.Seq, c.Head, c.Repeats, w.Time()}
	i, found := findKeyAccessHead(n.keyAccessHeads, c.Node)
	if found {
		old := n.keyAccessHeads[i]
		switch {
		case c.Seq < old.Seq || c.Repeats < old.Repeats:
			return false, apply.Stale("seq", "the journal of %s had %d entries and %d repeats already", apply.Quote(c.Node), old.Seq, old.Repeats)
		case c.Seq == old.Seq && c.Head != old.Head:
			return false, apply.Conflict("head", "the journal of %s had another entry %d", apply.Quote(c.Node), old.Seq)
		case c.Seq == old.Seq && c.Repeats == old.Repeats:
			return false, nil
		}
	}
	n.keyAccessHeads = slices.Clone(n.keyAccessHeads)
	switch {
	case found:
		n.keyAccessHeads[i] = next
		return true, nil
	case len(n.keyAccessHeads) == maxKeyAccessHeads:
		oldest := slices.MinFunc(n.keyAccessHeads, func(a, b KeyAccessHead) int {
			return cmp.Or(cmp.Compare(a.RecordedAt, b.RecordedAt), cmp.Compare(a.Node, b.Node))
		})
		n.keyAccessHeads = slices.DeleteFunc(n.keyAccessHeads, func(h KeyAccessHead) bool { return h.Node == oldest.Node })
		i, _ = findKeyAccessHead(n.keyAccessHeads, c.Node)
	}
	n.keyAccessHeads = slices.Insert(n.keyAccessHeads, i, next)
	return true, nil
}
