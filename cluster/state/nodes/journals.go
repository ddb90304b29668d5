package nodes

import (
	"cmp"
	"slices"

	"authd/cluster/state/apply"
	"authd/cluster/state/audit"
)

// maxReadsHeads is how many nodes' journals of key reads are remembered: members
// of now and of before. Past it the one that was heard of longest ago goes.
const maxKeyAccessHeads = 64

// maxNode bounds the name of a node, in bytes.
const maxNodeNameLen = 128

// ReadsHead is where a node's journal of key reads ended when it last said so.
type KeyAccessHead struct {
	Node       string     `cbor:"1,keyasint"`
	Seq        uint64     `cbor:"2,keyasint"` // entries so far
	Head       audit.Hash `cbor:"3,keyasint"` // hash of the last
	Repeats    uint64     `cbor:"4,keyasint"` // further reads of keys that it has an entry for
	RecordedAt int64      `cbor:"5,keyasint"`
}

func findKeyAccessHead(list []KeyAccessHead, node string) (int, bool) {
	return slices.BinarySearchFunc(list, node, func(h KeyAccessHead, node string) int { return cmp.Compare(h.Node, node) })
}

// soundReads says whether heads are as SetReads keeps them.
func validKeyAccessHeads(list []KeyAccessHead) bool {
	return len(list) <= maxKeyAccessHeads && slices.IsSortedFunc(list, func(a, b KeyAccessHead) int {
		return cmp.Or(cmp.Compare(a.Node, b.Node), 1) // equal names are out of order
	})
}

// ReadsHeads lists where the nodes' journals of key reads ended, by node.
func (n *Nodes) KeyAccessHeads() []KeyAccessHead { return slices.Clone(n.keyAccessHeads) }

// ReadsHead is where one node's journal ended.
func (n *Nodes) KeyAccessHead(node string) (KeyAccessHead, bool) {
	i, found := findKeyAccessHead(n.keyAccessHeads, node)
	if !found {
		return KeyAccessHead{}, false
	}
	return n.keyAccessHeads[i], true
}

// SetReads stores where a node's journal ends. A journal only grows, so if it ends earlier one day,
// somebody cut it.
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
