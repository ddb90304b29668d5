package nodes

import (
	"slices"
	"strings"

	"authd/cluster/state/apply"
)

// A DownNode is a node that an operator has marked down. It receives no DNS queries, so propagation
// checks do not wait for it.
type DownNode struct {
	ID     string `cbor:"1,keyasint"`
	Since  int64  `cbor:"2,keyasint"`
	Reason string `cbor:"3,keyasint"` // the operator's justification
}

// maxDownNodes limits the nodes that are marked down. A cluster has only a handful of nodes.
const maxDownNodes = 64

func findDownNode(list []DownNode, id string) (int, bool) {
	return slices.BinarySearchFunc(list, id, func(node DownNode, id string) int { return strings.Compare(node.ID, id) })
}

// validDownNodes reports whether the down nodes in a snapshot are well formed, sorted and within
// the limit.
func validDownNodes(list []DownNode) bool {
	for i, node := range list {
		if CheckIDAndAddress(node.ID, "any") != nil || len(node.Reason) > apply.MaxReasonLen || i > 0 && list[i-1].ID >= node.ID {
			return false
		}
	}
	return len(list) <= maxDownNodes
}

// DownNodes returns the nodes that are marked down, sorted by ID. The caller must not modify the
// slice.
func (n *Nodes) DownNodes() []DownNode { return n.markedDown }

// MarkedDown reports whether an operator has marked the node down, and returns the details.
func (n *Nodes) MarkedDown(id string) (DownNode, bool) {
	i, found := findDownNode(n.markedDown, id)
	if !found {
		return DownNode{}, false
	}
	return n.markedDown[i], true
}

// MarkDown marks a node down, or removes the mark. Marking it again keeps the first reason, which
// explains why propagation checks have skipped the node since then.
func (n *Nodes) MarkDown(w apply.Writer, c MarkDown) (changed bool, r *apply.Rejection) {
	if r := CheckIDAndAddress(c.Node, "any"); r != nil {
		return false, r
	}
	i, found := findDownNode(n.markedDown, c.Node)
	if !c.Down {
		if !found {
			return false, nil
		}
		n.markedDown = slices.Delete(slices.Clone(n.markedDown), i, i+1)
		auditFlag(w, c.Node, "marked_down", c.Down)
		return true, nil
	}
	if found {
		return false, nil
	}
	if len(n.markedDown) >= maxDownNodes {
		return false, apply.Invalid("id", "%d nodes are already marked down, and at most %d are allowed: mark a node up or delete one first", len(n.markedDown), maxDownNodes)
	}
	n.markedDown = slices.Insert(slices.Clone(n.markedDown), i, DownNode{c.Node, w.Time(), w.Reason()})
	auditFlag(w, c.Node, "marked_down", c.Down)
	return true, nil
}
