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
	owner  *Owner
	kids   *[arrayWidth]*arrayNode[V]
	values *[arrayWidth]V
}

type arrayInner[V any] struct {
	arrayNode[V]
	room [arrayWidth]*arrayNode[V]
}

type arrayLeaf[V any] struct {
	arrayNode[V]
	room [arrayWidth]V
}

// Fork gives a list that may be written while a goes on being read.
func (a *Array[V]) Fork(o *Owner) Array[V] { return Array[V]{o, a.root} }

// Get is the value at a place below ArraySize.
func (a *Array[V]) Get(at uint32) (value V) {
	shift := levelBits * (arrayDepth - 1)
	for n := a.root; n != nil; shift -= levelBits {
		i := at >> shift % arrayWidth
		if n.values != nil {
			return n.values[i]
		}
		n = n.kids[i]
	}
	return value
}

// Set puts a value at a place below ArraySize.
func (a *Array[V]) Set(at uint32, value V) {
	a.root = a.set(a.root, at, levelBits*(arrayDepth-1), value)
}

// set gives the node that replaces n.
func (a *Array[V]) set(n *arrayNode[V], at uint32, shift int, value V) *arrayNode[V] {
	n = a.own(n, shift == 0)
	i := at >> shift % arrayWidth
	if shift == 0 {
		n.values[i] = value
	} else {
		n.kids[i] = a.set(n.kids[i], at, shift-levelBits, value)
	}
	return n
}

// own gives a node that may be written: n itself, a copy of it, or a new one.
func (a *Array[V]) own(n *arrayNode[V], leaf bool) *arrayNode[V] {
	if n != nil && n.owner == a.owner {
		return n
	}
	if leaf {
		b := new(arrayLeaf[V])
		b.owner, b.values = a.owner, &b.room
		if n != nil {
			b.room = *n.values
		}
		return &b.arrayNode
	}
	b := new(arrayInner[V])
	b.owner, b.kids = a.owner, &b.room
	if n != nil {
		b.room = *n.kids
	}
	return &b.arrayNode
}

// Scan walks the places of nodes that exist, in order, until yield says no: at least
// all that were ever set.
func (a *Array[V]) Scan(yield func(at uint32, value V) bool) {
	a.root.scan(0, yield)
}

func (n *arrayNode[V]) scan(at uint32, yield func(uint32, V) bool) bool {
	switch {
	case n == nil:
	case n.values != nil:
		for i, v := range n.values {
			if !yield(at<<levelBits+uint32(i), v) {
				return false
			}
		}
	default:
		for i, kid := range n.kids {
			if !kid.scan(at<<levelBits+uint32(i), yield) {
				return false
			}
		}
	}
	return true
}
