package cow

// A Window is a copy-on-write queue whose entries have consecutive sequence numbers. Entries are
// appended at one end and removed from the other. An append copies only the last chunk, so its cost
// does not depend on the length. The zero value is an empty window.
//
// Each entry has a mark of type M, a small summary such as a short hash. Marks are stored
// contiguously, so a search can filter by them without reading the entries.
type Window[V, M any] struct {
	owner        *ForkID
	fullChunks   Table[uint64, *chunk[V, M]] // keyed by sequence number divided by chunkSize
	partialChunk *chunk[V, M]                // partially filled chunk, or nil
	firstSeq     uint64                      // sequence number of the oldest entry
	count        int
}

// chunkSize is the number of entries in a chunk, and so the most that an append copies.
const chunkSize = 16

type chunk[V, M any] struct {
	owner       *ForkID
	entries     [chunkSize]V
	searchMarks [chunkSize]M
}

// Fork returns a copy of w that may be modified while w is being read.
func (w *Window[V, M]) Fork(o *ForkID) Window[V, M] {
	n := *w
	n.owner, n.fullChunks = o, w.fullChunks.Fork(o)
	return n
}

// Len returns the number of entries in w.
func (w *Window[V, M]) Len() int { return w.count }

// Push appends an entry. Unless w is empty, seq must directly follow the last sequence number.
func (w *Window[V, M]) Push(seq uint64, entry V, mark M) {
	if w.count == 0 {
		w.firstSeq = seq
	}
	c := w.partialChunk
	if c == nil {
		c = &chunk[V, M]{owner: w.owner}
	} else if c.owner != w.owner {
		c = &chunk[V, M]{w.owner, c.entries, c.searchMarks}
	}
	w.partialChunk = c
	c.entries[seq%chunkSize] = entry
	c.searchMarks[seq%chunkSize] = mark
	w.count++
	if seq%chunkSize == chunkSize-1 {
		Put(&w.fullChunks, seq/chunkSize, c)
		w.partialChunk = nil
	}
}

// PopOldest removes and returns the oldest entry. The window must not be empty. A chunk is released
// with its last entry.
func (w *Window[V, M]) PopOldest() V {
	oldest, _ := w.Get(w.firstSeq)
	w.count--
	if w.count == 0 {
		w.partialChunk = nil
	}
	if w.firstSeq%chunkSize == chunkSize-1 {
		Delete(&w.fullChunks, w.firstSeq/chunkSize)
	}
	w.firstSeq++
	return oldest
}

// Get returns the entry with the given sequence number and reports whether it is present.
func (w *Window[V, M]) Get(seq uint64) (entry V, ok bool) {
	if seq < w.firstSeq || seq-w.firstSeq >= uint64(w.count) {
		return entry, false
	}
	return w.chunkOf(seq).entries[seq%chunkSize], true
}

// chunkOf returns the chunk that holds the entry seq, which must be present.
func (w *Window[V, M]) chunkOf(seq uint64) *chunk[V, M] {
	if c, ok := w.fullChunks.Get(seq / chunkSize); ok {
		return c
	}
	return w.partialChunk
}

// Descend calls yield for the entries with sequence numbers less than before, newest first, until
// yield returns false. It skips entries whose marks do not satisfy match.
func (w *Window[V, M]) Descend(before uint64, match func(M) bool, yield func(V) bool) {
	for next := min(before, w.firstSeq+uint64(w.count)); next > w.firstSeq; {
		c := w.chunkOf(next - 1)
		for start := max(w.firstSeq, (next-1)/chunkSize*chunkSize); next > start; {
			next--
			if i := next % chunkSize; match(c.searchMarks[i]) && !yield(c.entries[i]) {
				return
			}
		}
	}
}

// Scan calls yield for each entry, oldest first, until yield returns false.
func (w *Window[V, M]) Scan(yield func(uint64, V) bool) { w.Ascend(w.firstSeq, yield) }

// Ascend calls yield for the entries with sequence numbers of at least from, oldest first, until
// yield returns false.
func (w *Window[V, M]) Ascend(from uint64, yield func(uint64, V) bool) {
	for seq := max(from, w.firstSeq); ; seq++ {
		if entry, ok := w.Get(seq); !ok || !yield(seq, entry) {
			return
		}
	}
}
