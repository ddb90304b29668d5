package nodes

import (
	"slices"
	"strings"

	"authd/cluster/state/apply"
)

// OffNode is a node that an operator declared off: no change waits for it, because nobody asks it for answers.
type DownNode struct {
	ID     string `cbor:"1,keyasint"`
	Since  int64  `cbor:"2,keyasint"`
	Reason string `cbor:"3,keyasint"` // how the operator knows
}

// maxOff bounds the list: a cluster has a handful of nodes.
const maxOff = 64

func findOff(list []DownNode, id string) (int, bool) {
	return slices.BinarySearchFunc(list, id, func(o DownNode, id string) int { return strings.Compare(o.ID, id) })
}

// soundOff says whether what a snapshot holds could have been applied.
func soundOff(list []DownNode) bool {
	for i, o := range list {
		if soundNode(o.ID, "any") != nil || len(o.Reason) > apply.MaxReasonLen || i > 0 && list[i-1].ID >= o.ID {
			return false
		}
	}
	return len(list) <= maxOff
}

// OffNodes are the nodes that are off, by id. READ-ONLY.
func (n *Nodes) DownNodes() []DownNode { return n.off }

// Off says whether an operator declared a node off.
func (n *Nodes) MarkedDown(id string) (DownNode, bool) {
	at, found := findOff(n.off, id)
	if !found {
		return DownNode{}, false
	}
	return n.off[at], true
}

// SetOff declares a node off, or on again. The first reason stays: it is why nothing has waited since.
func (n *Nodes) MarkDown(w apply.Writer, c MarkDown) (changed bool, r *apply.Rejection) {
	if r := soundNode(c.Node, "any"); r != nil {
		return false, r
	}
	at, found := findOff(n.off, c.Node)
	if !c.Down {
		if !found {
			return false, nil
		}
		n.off = slices.Delete(slices.Clone(n.off), at, at+1)
		tellNode(w, "node.on", Invitation{ID: c.Node})
		return true, nil
	}
	if found {
		return false, nil
	}
	if len(n.off) >= maxOff {
		return false, apply.Invalid("id", "%d nodes are off already: at most %d; put back or remove others", len(n.off), maxOff)
	}
	n.off = slices.Insert(slices.Clone(n.off), at, DownNode{c.Node, w.Time(), w.Reason()})
	tellNode(w, "node.off", Invitation{ID: c.Node})
	return true, nil
}
