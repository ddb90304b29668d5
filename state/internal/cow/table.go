package cow

import (
	"cmp"
	"iter"
	"slices"
)

// A Table is a copy-on-write ordered map, implemented as a B+ tree. A write copies one leaf and one
// small node for each level above it, unless the fork already owns them. The zero value is an empty
// table.
//
// Third-party B-trees are not used because copying their larger nodes dominated the cost of a
// command. Here a write costs nearly the same with ten keys as with a million.
//
// The larger operations, such as [Put] and [Delete], are functions and not methods, to save compile
// time. Every package that can reach a Table, even through unexported fields, compiles all its
// methods again for each type of entry.
type Table[K cmp.Ordered, V any] struct {
	owner *ForkID
	root  *node[K, V]
	count int
}

const (
	maxLeafEntries   = 12 // entries per leaf
	maxInnerChildren = 16 // children per inner node
)

// A node is a leaf or an inner node of a Table. The node and the array to which it points are a
// single allocation.
type node[K cmp.Ordered, V any] struct {
	owner *ForkID
	// lowerBound is at most the smallest key in this subtree, and greater than all keys in the
	// preceding one.
	lowerBound K
	count      int
	items      *[maxLeafEntries]pair[K, V]    // nil in inner nodes
	children   *[maxInnerChildren]*node[K, V] // nil in leaves
}

// A pair is an entry of a leaf. The value comes first, because Go pads a struct that ends in a
// zero-size field.
type pair[K cmp.Ordered, V any] struct {
	value V
	key   K
}

type leafBlock[K cmp.Ordered, V any] struct {
	node    node[K, V]
	storage [maxLeafEntries]pair[K, V]
}

type innerBlock[K cmp.Ordered, V any] struct {
	node    node[K, V]
	storage [maxInnerChildren]*node[K, V]
}

func newLeaf[K cmp.Ordered, V any](o *ForkID) *node[K, V] {
	b := new(leafBlock[K, V])
	b.node.owner, b.node.items = o, &b.storage
	return &b.node
}

func newInner[K cmp.Ordered, V any](o *ForkID) *node[K, V] {
	b := new(innerBlock[K, V])
	b.node.owner, b.node.children = o, &b.storage
	return &b.node
}

// Fork returns a copy of t that may be modified while t is being read.
func (t *Table[K, V]) Fork(o *ForkID) Table[K, V] { return Table[K, V]{o, t.root, t.count} }

// Len returns the number of entries in t.
func (t *Table[K, V]) Len() int { return t.count }

// Get returns the value for key and reports whether it is present.
func (t *Table[K, V]) Get(key K) (value V, ok bool) {
	n := t.root
	if n == nil {
		return value, false
	}
	for n.children != nil {
		n = n.children[n.childIndex(key)]
	}
	i, ok := n.find(key)
	if ok {
		value = n.items[i].value
	}
	return value, ok
}

// Put stores value under key, and returns the previous value, if any.
func Put[K cmp.Ordered, V any](t *Table[K, V], key K, value V) (old V, existed bool) {
	old, existed = t.Get(key)
	if t.root == nil {
		t.root = newLeaf[K, V](t.owner)
		t.root.lowerBound = key
	}
	root, right := put(t, t.root, pair[K, V]{value, key})
	if right != nil {
		parent := newInner[K, V](t.owner)
		parent.lowerBound = root.lowerBound
		parent.count = 2
		parent.children[0] = root
		parent.children[1] = right
		root = parent
	}
	t.root = root
	return old, existed
}

// BulkLoad fills an empty table from entries, whose keys must be strictly ascending.
func BulkLoad[K cmp.Ordered, V any](t *Table[K, V], entries iter.Seq2[K, V]) {
	var level []*node[K, V]
	for key, value := range entries {
		t.count++
		if t.count%maxLeafEntries == 1 {
			leaf := newLeaf[K, V](t.owner)
			leaf.lowerBound = key
			level = append(level, leaf)
		}
		leaf := level[len(level)-1]
		leaf.items[leaf.count] = pair[K, V]{value, key}
		leaf.count++
	}
	for len(level) > 1 {
		var parents []*node[K, V]
		for children := range slices.Chunk(level, maxInnerChildren) {
			n := newInner[K, V](t.owner)
			n.lowerBound = children[0].lowerBound
			n.count = copy(n.children[:], children)
			parents = append(parents, n)
		}
		level = parents
	}
	if t.count > 0 {
		t.root = level[0]
	}
}

// Delete removes key and returns its value, if any.
func Delete[K cmp.Ordered, V any](t *Table[K, V], key K) (old V, existed bool) {
	if old, existed = t.Get(key); !existed {
		return old, false
	}
	t.count--
	root := remove(t, t.root, key)
	for root.children != nil && root.count == 1 {
		root = root.children[0]
	}
	if root.count == 0 {
		root = nil
	}
	t.root = root
	return old, true
}

// Min returns the entry with the smallest key. It reports false if t is empty.
func (t *Table[K, V]) Min() (key K, value V, ok bool) {
	n := t.root
	if n == nil {
		return key, value, false
	}
	for n.children != nil {
		n = n.children[0]
	}
	return n.items[0].key, n.items[0].value, true
}

// PopMin removes and returns the entry with the smallest key. It reports false if t is empty.
func PopMin[K cmp.Ordered, V any](t *Table[K, V]) (key K, value V, ok bool) {
	if key, value, ok = t.Min(); ok {
		Delete(t, key)
	}
	return key, value, ok
}

// Scan calls yield for each entry in key order, until yield returns false.
func (t *Table[K, V]) Scan(yield func(K, V) bool) {
	if t.root != nil {
		t.root.scan(yield)
	}
}

// Values returns all values in key order.
func (t *Table[K, V]) Values() []V {
	list := make([]V, 0, t.count)
	t.Scan(func(_ K, v V) bool {
		list = append(list, v)
		return true
	})
	return list
}

// Ascend calls yield for each entry whose key is at least from, in key order, until yield returns
// false.
func (t *Table[K, V]) Ascend(from K, yield func(K, V) bool) {
	if t.root != nil {
		t.root.ascend(from, yield)
	}
}

// ScanChanged calls yield, in key order, for every entry of t that is missing or different in old.
// It skips the subtrees that both tables share, so it may also yield unchanged entries. For forks
// of one table, those are the neighbors of the modified entries.
func ScanChanged[K cmp.Ordered, V any](t, old *Table[K, V], yield func(K, V)) {
	if t.root != nil {
		scanChanged(t.root, t.root.height(), old.root, yield)
	}
}

func scanChanged[K cmp.Ordered, V any](n *node[K, V], height int, old *node[K, V], yield func(K, V)) {
	if containsNode(old, n, height) {
		return
	}
	if n.children == nil {
		for _, p := range n.items[:n.count] {
			yield(p.key, p.value)
		}
		return
	}
	for _, child := range n.children[:n.count] {
		scanChanged(child, height-1, old, yield)
	}
}

// height returns the number of levels below n.
func (n *node[K, V]) height() (levels int) {
	for ; n.children != nil; n = n.children[0] {
		levels++
	}
	return levels
}

// containsNode reports whether other, a node of the given height, is in the subtree n, which may be
// nil.
func containsNode[K cmp.Ordered, V any](n, other *node[K, V], height int) bool {
	if n == nil {
		return false
	}
	for depth := n.height() - height; depth > 0; depth-- {
		n = n.children[n.childIndex(other.lowerBound)]
	}
	return n == other
}

func (n *node[K, V]) scan(yield func(K, V) bool) bool {
	if n.children == nil {
		return n.yieldItems(0, yield)
	}
	for _, child := range n.children[:n.count] {
		if !child.scan(yield) {
			return false
		}
	}
	return true
}

func (n *node[K, V]) ascend(from K, yield func(K, V) bool) bool {
	if n.children == nil {
		i, _ := n.find(from)
		return n.yieldItems(i, yield)
	}
	pos := n.childIndex(from)
	if !n.children[pos].ascend(from, yield) {
		return false
	}
	for _, child := range n.children[pos+1 : n.count] {
		if !child.scan(yield) {
			return false
		}
	}
	return true
}

func (n *node[K, V]) yieldItems(from int, fn func(K, V) bool) bool {
	for i := from; i < n.count; i++ {
		if !fn(n.items[i].key, n.items[i].value) {
			return false
		}
	}
	return true
}

// childIndex returns the index of the only child that could contain key.
func (n *node[K, V]) childIndex(key K) int {
	low, high := 1, n.count
	for low < high {
		mid := (low + high) / 2
		if n.children[mid].lowerBound <= key {
			low = mid + 1
		} else {
			high = mid
		}
	}
	return low - 1
}

// find returns the index of key in the leaf n, or its insertion point, and reports whether it is
// present.
func (n *node[K, V]) find(key K) (int, bool) {
	low, high := 0, n.count
	for low < high {
		mid := (low + high) / 2
		if n.items[mid].key < key {
			low = mid + 1
		} else {
			high = mid
		}
	}
	return low, low < n.count && n.items[low].key == key
}

// mutableNode returns n if this fork owns it, and otherwise a copy that may be modified.
func mutableNode[K cmp.Ordered, V any](t *Table[K, V], n *node[K, V]) *node[K, V] {
	if n.owner == t.owner {
		return n
	}
	var c *node[K, V]
	if n.children == nil {
		c = newLeaf[K, V](t.owner)
		copy(c.items[:], n.items[:n.count])
	} else {
		c = newInner[K, V](t.owner)
		copy(c.children[:], n.children[:n.count])
	}
	c.lowerBound, c.count = n.lowerBound, n.count
	return c
}

// put stores p in the subtree n. It returns the node that replaces n, and a new right sibling if n
// was split.
func put[K cmp.Ordered, V any](t *Table[K, V], n *node[K, V], p pair[K, V]) (*node[K, V], *node[K, V]) {
	n = mutableNode(t, n)
	n.lowerBound = min(n.lowerBound, p.key)
	if n.children == nil {
		return n, putInLeaf(t, n, p)
	}
	pos := n.childIndex(p.key)
	child, newChild := put(t, n.children[pos], p)
	n.children[pos] = child
	if newChild == nil {
		return n, nil
	}
	pos++
	if n.count < maxInnerChildren {
		insertAt(n.children[:n.count+1], pos, newChild)
		n.count++
		return n, nil
	}
	right := newInner[K, V](t.owner)
	n.count, right.count = splitAndInsert(n.children[:], right.children[:], pos, newChild)
	right.lowerBound = right.children[0].lowerBound
	return n, right
}

// putInLeaf stores p in n, a leaf that this fork owns. If n was full, it returns a new right
// sibling.
func putInLeaf[K cmp.Ordered, V any](t *Table[K, V], n *node[K, V], p pair[K, V]) *node[K, V] {
	pos, existed := n.find(p.key)
	if existed {
		// Replace the key too, because it may share its memory with the old value.
		n.items[pos] = p
		return nil
	}
	t.count++
	if n.count < maxLeafEntries {
		insertAt(n.items[:n.count+1], pos, p)
		n.count++
		return nil
	}
	right := newLeaf[K, V](t.owner)
	n.count, right.count = splitAndInsert(n.items[:], right.items[:], pos, p)
	right.lowerBound = right.items[0].key
	return right
}

// splitAndInsert moves the tail of the full slice list to the empty slice right, inserts v at the
// logical position pos, and returns the new lengths of both.
func splitAndInsert[T any](list, right []T, pos int, v T) (leftLen, rightLen int) {
	leftLen = splitPoint(pos, len(list))
	rightLen = copy(right, list[leftLen:])
	clear(list[leftLen:])
	if pos > leftLen || rightLen == 0 {
		insertAt(right[:rightLen+1], pos-leftLen, v)
		return leftLen, rightLen + 1
	}
	insertAt(list[:leftLen+1], pos, v)
	return leftLen + 1, rightLen
}

// splitPoint returns how many entries stay in a full node when it is split to insert at pos. That
// is half, or all if the new key is last, so that sequential inserts produce full nodes.
func splitPoint(pos, size int) int {
	if pos == size {
		return size
	}
	return size / 2
}

// insertAt inserts v at pos in list, whose last element must be unused.
func insertAt[T any](list []T, pos int, v T) {
	copy(list[pos+1:], list[pos:])
	list[pos] = v
}

// removeAt removes the element at pos from list and zeroes the last element.
func removeAt[T any](list []T, pos int) {
	copy(list[pos:], list[pos+1:])
	clear(list[len(list)-1:])
}

// remove deletes key, which must be present, from the subtree n, and returns the node that replaces
// n.
func remove[K cmp.Ordered, V any](t *Table[K, V], n *node[K, V], key K) *node[K, V] {
	n = mutableNode(t, n)
	if n.children == nil {
		pos, _ := n.find(key)
		removeAt(n.items[:n.count], pos)
		n.count--
		return n
	}
	pos := n.childIndex(key)
	child := remove(t, n.children[pos], key)
	n.children[pos] = child
	if child.count == 0 {
		removeAt(n.children[:n.count], pos)
		n.count--
		return n
	}
	if pos > 0 && maybeMergeChildren(t, n, pos-1) {
		return n
	}
	if pos+1 < n.count {
		maybeMergeChildren(t, n, pos)
	}
	return n
}

// maybeMergeChildren merges the children pos and pos+1 of n, and reports whether it did. One must
// be nearly empty and the result must have spare capacity, so that the next insert does not split
// it again.
func maybeMergeChildren[K cmp.Ordered, V any](t *Table[K, V], n *node[K, V], pos int) bool {
	left, right := n.children[pos], n.children[pos+1]
	size := maxLeafEntries
	if left.children != nil {
		size = maxInnerChildren
	}
	if min(left.count, right.count) > size/4 || left.count+right.count > size*3/4 {
		return false
	}
	left = mutableNode(t, left)
	if left.children == nil {
		copy(left.items[left.count:], right.items[:right.count])
	} else {
		copy(left.children[left.count:], right.children[:right.count])
	}
	left.count += right.count
	n.children[pos] = left
	removeAt(n.children[:n.count], pos+1)
	n.count--
	return true
}
