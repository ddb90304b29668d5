package cow

// An Array is a copy-on-write array of ArraySize elements. It is a tree of fixed depth, so the cost
// of a write does not depend on the contents. In the zero Array, all elements are zero.
type Array[V any] struct {
	owner *ForkID
	root  *arrayNode[V]
}

// ArrayIndexBits is the number of bits in an index of an Array, and ArraySize is the number of
// elements.
const (
	ArrayIndexBits = levelBits * arrayDepth
	ArraySize      = 1 << ArrayIndexBits

	levelBits   = 3 // index bits per level; small nodes minimize copying
	arrayDepth  = 6
	arrayFanout = 1 << levelBits
)

// An arrayNode is a node of an Array's tree. Leaves have values, and other nodes have children. The
// node and the array to which it points are a single allocation.
type arrayNode[V any] struct {
	owner    *ForkID
	children *[arrayFanout]*arrayNode[V]
	values   *[arrayFanout]V
}

type arrayInnerBlock[V any] struct {
	arrayNode[V]
	storage [arrayFanout]*arrayNode[V]
}

type arrayLeafBlock[V any] struct {
	arrayNode[V]
	storage [arrayFanout]V
}

// Fork returns a copy of a that may be modified while a is being read.
func (a *Array[V]) Fork(o *ForkID) Array[V] { return Array[V]{o, a.root} }

// Get returns the element at index, which must be less than ArraySize.
func (a *Array[V]) Get(index uint32) (value V) {
	shift := levelBits * (arrayDepth - 1)
	for n := a.root; n != nil; shift -= levelBits {
		i := index >> shift % arrayFanout
		if n.values != nil {
			return n.values[i]
		}
		n = n.children[i]
	}
	return value
}

// Set stores value at index, which must be less than ArraySize.
func (a *Array[V]) Set(index uint32, value V) {
	a.root = a.set(a.root, index, levelBits*(arrayDepth-1), value)
}

// set stores value in the subtree n, and returns the node that replaces n.
func (a *Array[V]) set(n *arrayNode[V], index uint32, shift int, value V) *arrayNode[V] {
	n = a.mutableNode(n, shift == 0)
	i := index >> shift % arrayFanout
	if shift == 0 {
		n.values[i] = value
	} else {
		n.children[i] = a.set(n.children[i], index, shift-levelBits, value)
	}
	return n
}

// mutableNode returns n if this fork owns it. Otherwise it returns a copy of n, or a new node if n
// is nil.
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

// Scan calls yield for the elements in index order, until yield returns false. It visits every
// element that was ever set, and may skip others.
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
