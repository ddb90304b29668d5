package nodes

import (
	"authd/state/apply"
)

// A DownNode is a node that an operator has marked down. It receives no DNS queries, so new keys do
// not wait until it has them.
type DownNode struct {
	ID     string `cbor:"1,keyasint"`
	Since  int64  `cbor:"2,keyasint"`
	Reason string `cbor:"3,keyasint"` // the operator's justification
}

// maxDownNodes limits the nodes that are marked down. A cluster has only a handful of nodes.
const maxDownNodes = 64

func (d DownNode) key() string { return d.ID }

func (d DownNode) isValid() bool { return apply.CheckID("id", d.ID) == nil }

// DownNodes returns the nodes that are marked down, sorted by ID. The caller must not modify the
// slice.
func (n *Nodes) DownNodes() []DownNode { return n.markedDown }

// MarkedDown reports whether an operator has marked the node down, and returns the details.
func (n *Nodes) MarkedDown(id string) (DownNode, bool) { return get(n.markedDown, id) }

// MarkDown marks a node down, or removes the mark. While a node is marked, new keys do not wait
// until it has them. Marking it again keeps the first reason, because that explains why the node
// has been ignored since then.
func (n *Nodes) MarkDown(w apply.Writer, c MarkDown) (changed bool, r *apply.Rejection) {
	if r := apply.CheckID("id", c.Node); r != nil {
		return false, r
	}
	switch _, isDown := n.MarkedDown(c.Node); {
	case isDown == c.Down:
		return false, nil
	case isDown:
		n.markedDown = without(n.markedDown, c.Node)
	case len(n.markedDown) >= maxDownNodes:
		return false, apply.Invalid("id",
			"%d nodes are already marked down, and at most %d are allowed: mark a node up or delete one first",
			len(n.markedDown), maxDownNodes)
	default:
		n.markedDown = with(n.markedDown, DownNode{c.Node, w.Time(), w.Reason()})
	}
	auditFlag(w, c.Node, "marked_down", c.Down)
	return true, nil
}
