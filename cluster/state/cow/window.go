package cow

// Window is a list whose entries have numbers, one after the other from any first one on. It grows at its end, and
// loses its oldest entries. A new entry copies only the chunk at the end, so that costs the same however long the
// window is. The zero value is empty.
//
// Each entry has a mark: a few bytes that say what the entry is about, such as a short hash. Marks lie side by side,
// so a search reads little memory, and only looks at the entries that have the right ones.
type Window[V, M any] struct {
	owner      *Owner
	fullChunks Table[uint64, *chunk[V, M]] // by number of the first entry over chunkSize
	last       *chunk[V, M]                // not full; nil: nothing is in it
	first      uint64                      // number of the oldest entry
	count      int
}

// chunkSize is how many entries are copied at most for a new one.
const chunkSize = 16

type chunk[V, M any] struct {
	owner   *Owner
	entries [chunkSize]V
	marks   [chunkSize]M
}

// Fork gives a window that may be written while w goes on being read.
func (w *Window[V, M]) Fork(o *Owner) Window[V, M] {
	n := *w
	n.owner, n.fullChunks = o, w.fullChunks.Fork(o)
	return n
}

// Len is how many entries there are.
func (w *Window[V, M]) Len() int { return w.count }

// Push adds the entry with a number: the one after the last, or any in an empty
// window.
func (w *Window[V, M]) Push(seq uint64, entry V, mark M) {
	if w.count == 0 {
		w.first = seq
	}
	c := w.last
	if c == nil {
		c = &chunk[V, M]{owner: w.owner}
	} else if c.owner != w.owner {
		c = &chunk[V, M]{w.owner, c.entries, c.marks}
	}
	w.last = c
	c.entries[seq%chunkSize], c.marks[seq%chunkSize] = entry, mark
	w.count++
	if seq%chunkSize == chunkSize-1 {
		w.fullChunks.Set(seq/chunkSize, c)
		w.last = nil
	}
}

// PopMin removes the oldest entry of a window that has one. Its chunk goes with
// the last of its entries.
func (w *Window[V, M]) PopMin() V {
	oldest, _ := w.Get(w.first)
	if w.count--; w.count == 0 {
		w.last = nil
	}
	if w.first%chunkSize == chunkSize-1 {
		w.fullChunks.Delete(w.first / chunkSize)
	}
	w.first++
	return oldest
}

// Get finds the entry with a number.
func (w *Window[V, M]) Get(seq uint64) (entry V, ok bool) {
	if seq < w.first || seq-w.first >= uint64(w.count) {
		return entry, false
	}
	return w.chunkOf(seq).entries[seq%chunkSize], true
}

// chunk has the entry with a number, which is there.
func (w *Window[V, M]) chunkOf(seq uint64) *chunk[V, M] {
	if c, ok := w.fullChunks.Get(seq / chunkSize); ok {
		return c
	}
	return w.last
}

// Backward walks the entries before a number, the latest first, until yield says no. It leaves out those whose
// marks are not wanted.
func (w *Window[V, M]) Descend(before uint64, match func(M) bool, yield func(V) bool) {
	for next := min(before, w.first+uint64(w.count)); next > w.first; {
		c := w.chunkOf(next - 1)
		for start := max(w.first, (next-1)/chunkSize*chunkSize); next > start; {
			next--
			if i := next % chunkSize; match(c.marks[i]) && !yield(c.entries[i]) {
				return
			}
		}
	}
}

// Scan walks all entries in order until yield says no.
func (w *Window[V, M]) Scan(yield func(uint64, V) bool) { w.Ascend(w.first, yield) }

// Ascend walks the entries from a number on, in order, until yield says no.
func (w *Window[V, M]) Ascend(from uint64, yield func(uint64, V) bool) {
	from = max(from, w.first)
	end := w.first + uint64(w.count)
	if from >= end {
		return
	}
	scanChunk := func(chunkIndex uint64, c *chunk[V, M]) bool {
		for i := max(from, chunkIndex*chunkSize); i < min(end, (chunkIndex+1)*chunkSize); i++ {
			if !yield(i, c.entries[i%chunkSize]) {
				return false
			}
		}
		return true
	}
	stopped := false
	w.fullChunks.Ascend(from/chunkSize, func(chunkIndex uint64, c *chunk[V, M]) bool {
		stopped = !scanChunk(chunkIndex, c)
		return !stopped
	})
	if !stopped && w.last != nil {
		scanChunk((end-1)/chunkSize, w.last)
	}
}
