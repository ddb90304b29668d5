package nodes

import (
	"cmp"
	"slices"

	"authd/cluster/state/apply"
	"authd/cluster/state/audit"
)

// maxReadsHeads is how many nodes' journals of key reads are remembered: members
// of now and of before. Past it the one that was heard of longest ago goes.
const maxReadsHeads = 64

// maxNode bounds the name of a node, in bytes.
const maxNode = 128

// ReadsHead is where a node's journal of key reads ended when it last said so.
type KeyAccessHead struct {
	Node       string     `cbor:"1,keyasint"`
	Seq        uint64     `cbor:"2,keyasint"` // entries so far
	Head       audit.Hash `cbor:"3,keyasint"` // hash of the last
	Repeats    uint64     `cbor:"4,keyasint"` // further reads of keys that it has an entry for
	RecordedAt int64      `cbor:"5,keyasint"`
}

func findReads(list []KeyAccessHead, node string) (int, bool) {
	return slices.BinarySearchFunc(list, node, func(h KeyAccessHead, node string) int { return cmp.Compare(h.Node, node) })
}

// soundReads says whether heads are as SetReads keeps them.
func soundReads(list []KeyAccessHead) bool {
	return len(list) <= maxReadsHeads && slices.IsSortedFunc(list, func(a, b KeyAccessHead) int {
		return cmp.Or(cmp.Compare(a.Node, b.Node), 1) // equal names are out of order
	})
}

// ReadsHeads lists where the nodes' journals of key reads ended, by node.
func (n *Nodes) KeyAccessHeads() []KeyAccessHead { return slices.Clone(n.reads) }

// ReadsHead is where one node's journal ended.
func (n *Nodes) KeyAccessHead(node string) (KeyAccessHead, bool) {
	i, found := findReads(n.reads, node)
	if !found {
		return KeyAccessHead{}, false
	}
	return n.reads[i], true
}

// SetReads stores where a node's journal ends. A journal only grows, so if it ends earlier one day,
// somebody cut it.
func (n *Nodes) RecordKeyAccessHead(w apply.Writer, c RecordKeyAccessHead) (changed bool, r *apply.Rejection) {
	if c.Node == "" || len(c.Node) > maxNode {
		return false, apply.Invalid("node", "%s: want the name of a node, of at most %d bytes", apply.Quote(c.Node), maxNode)
	}
	next := KeyAccessHead{c.Node, c.Seq, c.Head, c.Repeats, w.Time()}
	i, found := findReads(n.reads, c.Node)
	if found {
		had := n.reads[i]
		switch {
		case c.Seq < had.Seq || c.Repeats < had.Repeats:
			return false, apply.Stale("seq", "the journal of %s had %d entries and %d repeats already", apply.Quote(c.Node), had.Seq, had.Repeats)
		case c.Seq == had.Seq && c.Head != had.Head:
			return false, apply.Conflict("head", "the journal of %s had another entry %d", apply.Quote(c.Node), had.Seq)
		case c.Seq == had.Seq && c.Repeats == had.Repeats:
			return false, nil
		}
	}
	n.reads = slices.Clone(n.reads)
	switch {
	case found:
		n.reads[i] = next
		return true, nil
	case len(n.reads) == maxReadsHeads:
		oldest := slices.MinFunc(n.reads, func(a, b KeyAccessHead) int {
			return cmp.Or(cmp.Compare(a.RecordedAt, b.RecordedAt), cmp.Compare(a.Node, b.Node))
		})
		n.reads = slices.DeleteFunc(n.reads, func(h KeyAccessHead) bool { return h.Node == oldest.Node })
		i, _ = findReads(n.reads, c.Node)
	}
	n.reads = slices.Insert(n.reads, i, next)
	return true, nil
}
