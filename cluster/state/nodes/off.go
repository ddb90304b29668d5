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
const maxDownNodes = 64

func findDownNode(list []DownNode, id string) (int, bool) {
	return slices.BinarySearchFunc(list, id, func(node DownNode, id string) int { return strings.Compare(node.ID, id) })
}

// soundOff says whether what a snapshot holds could have been applied.
func validDownNodes(list []DownNode) bool {
	for i, node := range list {
		if checkIDAndAddress(node.ID, "any") != nil || len(node.Reason) > apply.MaxReasonLen || i > 0 && list[i-1].ID >= node.ID {
			return false
		}
	}
	return len(list) <= maxDownNodes
}

// OffNodes are the nodes that are off, by id. READ-ONLY.
func (n *Nodes) DownNodes() []DownNode { return n.down }

// Off says whether an operator declared a node off.
func (n *Nodes) MarkedDown(id string) (DownNode, bool) {
	i, found := findDownNode(n.down, id)
	if !found {
		return DownNode{}, false
	}
	return n.down[i], true
}

// SetOff declares a node off, or on again. The first reason stays: it is why nothing has waited since.
func (n *Nodes) MarkDown(w apply.Writer, c MarkDown) (changed bool, r *apply.Rejection) {
	if r := checkIDAndAddress(c.Node, "any"); r != nil {
		return false, r
	}
	i, found := findDownNode(n.down, c.Node)
	if !c.Down {
		if !found {
			return false, nil
		}
		n.down = slices.Delete(slices.Clone(n.down), i, i+1)
		emitNodeEvent(w, "node.on", Invitation{ID: c.Node})
		return true, nil
	}
	if found {
		return false, nil
	}
	if len(n.down) >= maxDownNodes {
		return false, apply.Invalid("id", "%d nodes are off already: at most %d; put back or remove others", len(n.down), maxDownNodes)
	}
	n.down = slices.Insert(slices.Clone(n.down), i, DownNode{c.Node, w.Time(), w.Reason()})
	emitNodeEvent(w, "node.off", Invitation{ID: c.Node})
	return true, nil
}
