package cow

// Array is a list of ArraySize values. It is a tree whose depth never changes, so a change costs the same however
// much is in it. The zero value holds zero values.
type Array[V any] struct {
	owner *Owner
	root  *arrayNode[V]
}

// ArrayBits is how many bits a place in an Array has, and ArraySize how many places there are.
const (
	ArrayBits = levelBits * arrayDepth
	ArraySize = 1 << ArrayBits

	levelBits  = 3 // of a place, for each level: what is copied is least where nodes are small
	arrayDepth = 6
	arrayWidth = 1 << levelBits
)

// arrayNode has children, or values at the lowest level. It and its room are one block.
type arrayNode[V any] struct {
	owner    *Owner
	children *[arrayWidth]*arrayNode[V]
	values   *[arrayWidth]V
}

type arrayInnerBlock[V any] struct {
	arrayNode[V]
	storage [arrayWidth]*arrayNode[V]
}

type arrayLeafBlock[V any] struct {
	arrayNode[V]
	storage [arrayWidth]V
}

// Fork gives a list that may be written while a goes on being read.
func (a *Array[V]) Fork(o *Owner) Array[V] { return Array[V]{o, a.root} }

// Get is the value at a place below ArraySize.
func (a *Array[V]) Get(index uint32) (value V) {
	shift := levelBits * (arrayDepth - 1)
	for n := a.root; n != nil; shift -= levelBits {
		i := index >> shift % arrayWidth
		if n.values != nil {
			return n.values[i]
		}
		n = n.children[i]
	}
	return value
}

// Set puts a value at a place below ArraySize.
func (a *Array[V]) Set(index uint32, value V) {
	a.root = a.set(a.root, index, levelBits*(arrayDepth-1), value)
}

// set gives the node that replaces n.
func (a *Array[V]) set(n *arrayNode[V], index uint32, shift int, value V) *arrayNode[V] {
	n = a.mutableNode(n, shift == 0)
	i := index >> shift % arrayWidth
	if shift == 0 {
		n.values[i] = value
	} else {
		n.children[i] = a.set(n.children[i], index, shift-levelBits, value)
	}
	return n
}

// own gives a node that may be written: n itself, a copy of it, or a new one.
func (a *Array[V]) mutableNode(n *arrayNode[V], isLeaf bool) *arrayNode[V] {
	if n != nil && n.owner == a.owner {
		return n
	}
	if isLeaf {
		b := new(arrayLeafBlock[V])
		b.owner, b.values = a.owner, &b.storage
		if n != nil {
			b.storage = *n.values
		}
		return &b.arrayNode
	}
	b := new(arrayInnerBlock[V])
	b.owner, b.children = a.owner, &b.storage
	if n != nil {
		b.storage = *n.children
	}
	return &b.arrayNode
}

// Scan walks the places of nodes that exist, in order, until yield says no: at least
// all that were ever set.
func (a *Array[V]) Scan(yield func(index uint32, value V) bool) {
	a.root.scan(0, yield)
}

func (n *arrayNode[V]) scan(index uint32, yield func(uint32, V) bool) bool {
	switch {
	case n == nil:
	case n.values != nil:
		for i, v := range n.values {
			if !yield(index<<levelBits+uint32(i), v) {
				return false
			}
		}
	default:
		for i, child := range n.children {
			if !child.scan(index<<levelBits+uint32(i), yield) {
				return false
			}
		}
	}
	return true
}
