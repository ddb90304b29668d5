package cow

import (
	"cmp"
	"iter"
	"slices"
)

// Table is an ordered map: a B+ tree whose nodes are copied when written, unless the fork that
// writes made them. A write copies one leaf and a small node for each level above it, so what it
// costs hardly grows with the table. The zero value is empty.
//
// This is not a library's B-tree, because the path that such a tree copies was most of the
// cost of a change. Here a change costs nearly the same with ten keys and a million.
type Table[K cmp.Ordered, V any] struct {
	owner *Owner
	root  *node[K, V]
	count int
}

const (
	leafSize  = 12 // entries of a leaf: with two texts each it is copied in 200 bytes
	innerSize = 16 // children of a node
)

// node is a leaf or has children. It and its room are one block.
type node[K cmp.Ordered, V any] struct {
	owner *Owner
	// low is at most the least key here, and above all keys of the node before.
	lowerBound K
	count      int
	items      *[leafSize]pair[K, V]   // of a leaf
	children   *[innerSize]*node[K, V] // of any other
}

// pair has the key behind the value, where no padding follows an empty value.
type pair[K cmp.Ordered, V any] struct {
	value V
	key   K
}

type leafBlock[K cmp.Ordered, V any] struct {
	node[K, V]
	storage [leafSize]pair[K, V]
}

type innerBlock[K cmp.Ordered, V any] struct {
	node[K, V]
	storage [innerSize]*node[K, V]
}

func newLeaf[K cmp.Ordered, V any](o *Owner) *node[K, V] {
	b := new(leafBlock[K, V])
	b.owner, b.items = o, &b.storage
	return &b.node
}

func newInner[K cmp.Ordered, V any](o *Owner) *node[K, V] {
	b := new(innerBlock[K, V])
	b.owner, b.children = o, &b.storage
	return &b.node
}

// Fork gives a table that may be written while t goes on being read.
func (t *Table[K, V]) Fork(o *Owner) Table[K, V] { return Table[K, V]{o, t.root, t.count} }

// Len is how many keys there are.
func (t *Table[K, V]) Len() int { return t.count }

// Get finds a key's value.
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

// Set gives a key a value, and gives the one that it had.
func (t *Table[K, V]) Set(key K, value V) (old V, existed bool) {
	old, existed = t.Get(key)
	if t.root == nil {
		t.root = newLeaf[K, V](t.owner)
		t.root.lowerBound = key
	}
	root, right := t.set(t.root, pair[K, V]{value, key})
	if right != nil {
		parent := newInner[K, V](t.owner)
		parent.lowerBound, parent.count = root.lowerBound, 2
		parent.children[0], parent.children[1] = root, right
		root = parent
	}
	t.root = root
	return old, existed
}

// Fill puts keys that come in order, none twice, into a table that is empty.
func (t *Table[K, V]) BulkLoad(entries iter.Seq2[K, V]) {
	var level []*node[K, V]
	for key, value := range entries {
		if t.count++; t.count%leafSize == 1 {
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
		for children := range slices.Chunk(level, innerSize) {
			n := newInner[K, V](t.owner)
			n.lowerBound, n.count = children[0].lowerBound, copy(n.children[:], children)
			parents = append(parents, n)
		}
		level = parents
	}
	if t.count > 0 {
		t.root = level[0]
	}
}

// Delete removes a key, and gives the value that it had.
func (t *Table[K, V]) Delete(key K) (old V, existed bool) {
	if old, existed = t.Get(key); !existed {
		return old, false
	}
	t.count--
	root := t.remove(t.root, key)
	for root.children != nil && root.count == 1 {
		root = root.children[0]
	}
	if root.count == 0 {
		root = nil
	}
	t.root = root
	return old, true
}

// Min is the least key and its value.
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

// PopMin removes the least key.
func (t *Table[K, V]) PopMin() (key K, value V, ok bool) {
	if key, value, ok = t.Min(); ok {
		t.Delete(key)
	}
	return key, value, ok
}

// Scan walks all keys in order until yield says no.
func (t *Table[K, V]) Scan(yield func(K, V) bool) {
	if t.root != nil {
		t.root.scan(yield)
	}
}

// Values are all values in order of their keys.
func (t *Table[K, V]) Values() []V {
	list := make([]V, 0, t.count)
	t.Scan(func(_ K, v V) bool {
		list = append(list, v)
		return true
	})
	return list
}

// Ascend walks the keys from one on, in order, until yield says no.
func (t *Table[K, V]) Ascend(from K, yield func(K, V) bool) {
	if t.root != nil {
		t.root.ascend(from, yield)
	}
}

// Since walks, in order, at least the keys whose values differ from what another table
// has there, or that it has not. Of forks of one table, that is what was written and
// its neighbours.
func (t *Table[K, V]) ScanChanged(old *Table[K, V], yield func(K, V)) {
	if t.root != nil {
		t.root.scanChanged(t.root.height(), old.root, yield)
	}
}

func (n *node[K, V]) scanChanged(height int, old *node[K, V], yield func(K, V)) {
	if old.containsNode(n, height) {
		return
	}
	if n.children == nil {
		for _, p := range n.items[:n.count] {
			yield(p.key, p.value)
		}
		return
	}
	for _, child := range n.children[:n.count] {
		child.scanChanged(height-1, old, yield)
	}
}

// height is how many levels lie below a node.
func (n *node[K, V]) height() (levels int) {
	for ; n.children != nil; n = n.children[0] {
		levels++
	}
	return levels
}

// holds says whether a node of a height is in the tree below n, which may be nil.
func (n *node[K, V]) containsNode(other *node[K, V], height int) bool {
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

func (n *node[K, V]) yieldItems(from int, yieldItems func(K, V) bool) bool {
	for i := from; i < n.count; i++ {
		if !yieldItems(n.items[i].key, n.items[i].value) {
			return false
		}
	}
	return true
}

// child is the index of the child that has the key, if any has.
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

// find is the index of a key in a leaf, or where it would be.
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

// own is the node itself where this fork made it, otherwise a copy that may be written.
func (t *Table[K, V]) mutableNode(n *node[K, V]) *node[K, V] {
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

// set gives the node that replaces n, and a second one behind it where it was split.
func (t *Table[K, V]) set(n *node[K, V], p pair[K, V]) (*node[K, V], *node[K, V]) {
	n = t.mutableNode(n)
	n.lowerBound = min(n.lowerBound, p.key)
	if n.children == nil {
		return n, t.setLeaf(n, p)
	}
	pos := n.childIndex(p.key)
	child, newChild := t.set(n.children[pos], p)
	n.children[pos] = child
	if newChild == nil {
		return n, nil
	}
	pos++
	if n.count < innerSize {
		insertAt(n.children[:n.count+1], pos, newChild)
		n.count++
		return n, nil
	}
	right := newInner[K, V](t.owner)
	n.count, right.count = split(n.children[:], right.children[:], pos, newChild)
	right.lowerBound = right.children[0].lowerBound
	return n, right
}

// setLeaf puts a pair into a leaf that may be written, and gives a second leaf behind
// it where it was full.
func (t *Table[K, V]) setLeaf(n *node[K, V], p pair[K, V]) *node[K, V] {
	pos, existed := n.find(p.key)
	if existed {
		n.items[pos] = p // the key, too: it may share its block with the value
		return nil
	}
	t.count++
	if n.count < leafSize {
		insertAt(n.items[:n.count+1], pos, p)
		n.count++
		return nil
	}
	right := newLeaf[K, V](t.owner)
	n.count, right.count = split(n.items[:], right.items[:], pos, p)
	right.lowerBound = right.items[0].key
	return right
}

// split moves the end of a full list to an empty one behind it, inserts v into the one
// where it belongs, and gives the lengths of both.
func split[T any](list, right []T, pos int, v T) (leftLen, rightLen int) {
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

// kept is how much of a full node stays in it: half, or all where the new key comes
// last, so that keys set in order fill their nodes.
func splitPoint(pos, size int) int {
	if pos == size {
		return size
	}
	return size / 2
}

// insert puts v at a place of a list whose last element is free.
func insertAt[T any](list []T, pos int, v T) {
	copy(list[pos+1:], list[pos:])
	list[pos] = v
}

// cut takes a place out of a list and clears the last element.
func removeAt[T any](list []T, pos int) {
	copy(list[pos:], list[pos+1:])
	clear(list[len(list)-1:])
}

// remove gives the node that replaces n, without a key that it has.
func (t *Table[K, V]) remove(n *node[K, V], key K) *node[K, V] {
	n = t.mutableNode(n)
	if n.children == nil {
		pos, _ := n.find(key)
		removeAt(n.items[:n.count], pos)
		n.count--
		return n
	}
	pos := n.childIndex(key)
	child := t.remove(n.children[pos], key)
	n.children[pos] = child
	if child.count == 0 {
		removeAt(n.children[:n.count], pos)
		n.count--
		return n
	}
	if pos > 0 && t.maybeMerge(n, pos-1) {
		return n
	}
	if pos+1 < n.count {
		t.maybeMerge(n, pos)
	}
	return n
}

// join merges two neighbours where one is nearly empty and both fit with room to
// spare, so that the next key does not split them again.
func (t *Table[K, V]) maybeMerge(n *node[K, V], pos int) bool {
	left, right := n.children[pos], n.children[pos+1]
	size := leafSize
	if left.children != nil {
		size = innerSize
	}
	if min(left.count, right.count) > size/4 || left.count+right.count > size*3/4 {
		return false
	}
	left = t.mutableNode(left)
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
