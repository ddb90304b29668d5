package zone

import "unsafe"

// Answering a query reads memory in some five steps: slot of the tree, branch, its index,
// the node, its records. Each step says where the next one reads. With a million domains,
// none of this is in a cache, and a worker would spend most of its time waiting. So Prefetch
// takes each step for all queries of a batch before it takes the next one. The processor
// then waits for all of them at the same time.
//
// Prefetch only fills caches. It follows the likely path (the longest anchor above the name,
// and the node of the name itself), and lookup reads everything again. So an answer is the
// same without it. Only the parsed name is used again: see Prefetched.

const (
	// prefetchMost is how many queries are looked at together: each may bring two
	// dozen lines of 64 octets into the caches, and the first must not be gone
	// before the last is answered.
	maxPrefetchBatch = 64
	// prefetchLeast is the smallest batch that is worth it: fewer overlap little.
	minPrefetchBatch = 3
	// prefetchAnchors and prefetchRecords are how many octets are prefetched of a block's
	// anchors, and at most of a node: four anchors, and a DKIM record of RSA-2048.
	prefetchAnchorBytes  = 192
	maxPrefetchNodeBytes = 512
)

// prefetchQuery is where the query at hand was found so far.
type prefetchQuery struct {
	key      uint64 // of the anchor in the tree; 0: nothing is expected
	nodeHash uint32 // hash of the name in the block
	shard    *shard
	answers  string
}

// prefetchBatch is the memory of Prefetch.
type prefetchBatch struct {
	queries [maxPrefetchBatch]prefetchQuery
	// paths are the names of the batch's questions; empty where there is none.
	names      [maxPrefetchBatch]hashedName
	numQueries int
}

// Prefetched says which message of the last batch is replied to next. Its name was parsed by
// Prefetch and is not parsed again.
func (r *Responder) UsePrefetched(index int) {
	r.query.prefetched = nil
	if index < r.prefetched.numQueries && r.prefetched.names[index].length > 0 {
		r.query.prefetched = &r.prefetched.names[index]
	}
}

// spend forgets the parsed name that Prefetched set. The look-up may have overwritten it
// with other names of a chain.
func (q *parsedQuery) clearPrefetched() {
	if q.prefetched != nil {
		q.prefetched.length, q.prefetched = 0, nil
	}
}

// Prefetch prefetches the memory that answering a batch of messages will read. Messages
// may be any octets; those past prefetchMost are left out. They must not change until
// they are replied to.
func (r *Responder) Prefetch(batch [][]byte) {
	pb := &r.prefetched
	pb.numQueries = 0
	n := min(len(batch), maxPrefetchBatch)
	if n < minPrefetchBatch {
		return
	}
	pb.numQueries = n
	queries := pb.queries[:n]
	c := r.index.shared.Load()
	for i := range queries {
		queries[i] = prefetchQuery{}
		queries[i].parseName(&pb.names[i], batch[i], c)
	}
	for i := range queries {
		queries[i].shard = r.index.shards[shardIndex(queries[i].key)].Load()
		prefetchLine(queries[i].shard)
	}
	for i := range queries {
		queries[i].prefetchSlot()
	}
	for i := range queries {
		queries[i].prefetchHeader()
	}
	for i := range queries {
		queries[i].prefetchNodeIndex()
	}
	for i := range queries {
		queries[i].prefetchNode()
	}
}

// prefetchLine prefetches the cache line at which something begins.
func prefetchLine[T any](ptr *T) { prefetch((*byte)(unsafe.Pointer(ptr)), 1) }

// read parses the question's name, and finds the longest anchor that may be above it.
func (pq *prefetchQuery) parseName(p *hashedName, message []byte, c *sharedTables) {
	p.length = 0
	if len(message) <= headerSize {
		return
	}
	length := nameLength(message[headerSize:])
	if length == 0 {
		return
	}
	p.setQueryName(message[headerSize : headerSize+length])
	pq.nodeHash = nodeHash(p.hash[p.numLabels])
	for d := c.anchorDepths.atMost(p.numLabels); d > 0; d = c.anchorDepths.atMost(d - 1) {
		if key, ok := p.idKey(d); ok {
			pq.key = key
			return
		}
		if c.hashedDepths.has(d) {
			pq.key = p.hash[d]
			return
		}
	}
}

// slot prefetches the slot that the search for the key begins at.
func (pq *prefetchQuery) prefetchSlot() {
	if pq.shard != nil {
		prefetchLine(&pq.shard.slots[pq.shard.homeSlot(pq.key)])
	}
}

// find finds the branch, and prefetches its header.
func (pq *prefetchQuery) prefetchHeader() {
	s := pq.shard
	if s == nil {
		return
	}
	for i := s.homeSlot(pq.key); s.slots[i].answers != ""; i = s.nextSlot(i) {
		if s.slots[i].hash == pq.key {
			pq.answers = string(s.slots[i].answers)
			pq.prefetchRange(0, blockHeaderSize)
			return
		}
	}
}

// index prefetches the index and anchors of the branch.
func (pq *prefetchQuery) prefetchNodeIndex() {
	if len(pq.answers) < blockHeaderSize || pq.answers[offsetFormat] == entMarker {
		pq.answers = ""
		return
	}
	pq.prefetchRange(blockHeaderSize, firstAnchorOffset(pq.answers)+prefetchAnchorBytes)
}

// records prefetches the node with the hash of the name, and its records.
func (pq *prefetchQuery) prefetchNode() {
	b := pq.answers
	if b == "" {
		return
	}
	i := searchNodeIndex(b, pq.nodeHash)
	if n, ok := nodeWithHashAt(b, i, pq.nodeHash); ok {
		pq.prefetchRange(n.off, min(n.off+maxPrefetchNodeBytes, nodeEnd(b, i)))
	}
}

// ask prefetches a part of the branch.
func (pq *prefetchQuery) prefetchRange(from, to int) {
	if to = min(to, len(pq.answers)); from < to {
		prefetch(unsafe.StringData(pq.answers[from:]), to-from)
	}
}
