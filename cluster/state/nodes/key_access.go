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

func (h KeyAccessLogHead) key() string { return h.Node }

func (h KeyAccessLogHead) isValid() bool { return h.Node != "" && len(h.Node) <= maxNodeNameLen }

// KeyAccessHeads returns the last reported end of each node's key access log, sorted by node.
func (n *Nodes) KeyAccessHeads() []KeyAccessLogHead { return slices.Clone(n.keyAccessHeads) }

// KeyAccessHead returns the last reported end of one node's key access log.
func (n *Nodes) KeyAccessHead(node string) (KeyAccessLogHead, bool) {
	return get(n.keyAccessHeads, node)
}

// RecordKeyAccessHead stores the end of a node's key access log. It rejects a head that contradicts
// the stored one: the log only grows, so it must have been tampered with.
func (n *Nodes) RecordKeyAccessHead(w apply.Writer, c RecordKeyAccessHead) (changed bool, r *apply.Rejection) {
	next := KeyAccessLogHead{c.Node, c.Seq, c.HeadHash, c.RepeatedFetches, w.Time()}
	if !next.isValid() {
		return false, apply.Invalid("node",
			"%s must be a node ID of at most %d bytes", apply.Quote(c.Node), maxNodeNameLen)
	}
	old, found := n.KeyAccessHead(c.Node)
	if found {
		switch {
		case c.Seq < old.Seq || c.RepeatedFetches < old.RepeatedFetches:
			return false, apply.Stale("seq",
				"the key access log of node %s was already recorded at a later position (entry %d, repeat count %d)",
				apply.Quote(c.Node), old.Seq, old.RepeatedFetches)
		case c.Seq == old.Seq && c.HeadHash != old.LastEntryHash:
			return false, apply.Conflict("head",
				"the key access log of node %s has a different hash at entry %d than it reported before",
				apply.Quote(c.Node), old.Seq)
		case c.Seq == old.Seq && c.RepeatedFetches == old.RepeatedFetches:
			return false, nil
		}
	}
	if !found && len(n.keyAccessHeads) == maxKeyAccessHeads {
		byTime := func(a, b KeyAccessLogHead) int { return cmp.Compare(a.RecordedAt, b.RecordedAt) }
		n.keyAccessHeads = without(n.keyAccessHeads, slices.MinFunc(n.keyAccessHeads, byTime).Node)
	}
	n.keyAccessHeads = with(n.keyAccessHeads, next)
	return true, nil
}
