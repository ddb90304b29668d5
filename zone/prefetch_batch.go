package zone

import (
	"unsafe"

	"authd/zone/dnsdata"
)

// Answering a query takes about five dependent memory reads: the index slot, the block header, its
// node index, the node and its records. With a million domains none of them is cached, and a worker
// would spend most of its time waiting. Prefetch therefore performs each step for all queries of a
// batch before the next step, so that the cache misses overlap. With 110,000 domains, that saves
// about a sixth of the CPU time at saturation.
//
// Prefetch only warms the caches. It follows the most likely path (the longest anchor above the
// name, and the node of the name itself), and lookup reads everything again, so answers do not
// depend on it. Only the parsed name is reused; see [Responder.UsePrefetched].

const (
	// maxPrefetchBatch limits the queries that are prefetched together. Each may load two dozen
	// 64-byte cache lines, which must not be evicted before it is answered.
	maxPrefetchBatch = 64
	// minPrefetchBatch is the smallest batch in which enough cache misses overlap to be worthwhile.
	minPrefetchBatch = 3
	// These are the numbers of bytes to prefetch of a block's anchors and of a node. They cover
	// four anchors and an RSA-2048 DKIM record.
	prefetchAnchorBytes  = 192
	maxPrefetchNodeBytes = 512
)

// A queryPrefetchState holds the progress of prefetching for one query.
type queryPrefetchState struct {
	anchorIndexKey uint64 // index key of the likely anchor, or 0 if there is none
	nodeHash       uint32 // hash of the query name in a block's node index
	shard          *indexShard
	answers        string
}

// A prefetchBatch holds the working state of [Responder.Prefetch].
type prefetchBatch struct {
	queries [maxPrefetchBatch]queryPrefetchState
	// names holds the parsed name of each query. Its length is 0 if the message has no valid name.
	names      [maxPrefetchBatch]hashedName
	numQueries int
}

// UsePrefetched declares that the next call of [Responder.Reply] is for the message at index in the
// last batch passed to [Responder.Prefetch], so that its name need not be parsed again.
func (r *Responder) UsePrefetched(index int) {
	r.query.prefetchedName = nil
	if index < r.prefetched.numQueries && r.prefetched.names[index].length > 0 {
		r.query.prefetchedName = &r.prefetched.names[index]
	}
}

// clearPrefetched discards the parsed name that [Responder.UsePrefetched] supplied, so that it is
// not used again. The lookup may have overwritten it with a CNAME target.
func (q *parsedQuery) clearPrefetched() {
	if q.prefetchedName != nil {
		q.prefetchedName.length, q.prefetchedName = 0, nil
	}
}

// Prefetch loads into the CPU caches the memory that is needed to answer a batch of messages. The
// messages may be malformed, but must not be modified until they are answered. Only the first
// maxPrefetchBatch messages are considered.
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
		queries[i] = queryPrefetchState{}
		queries[i].parseName(&pb.names[i], batch[i], c)
	}
	for i := range queries {
		queries[i].shard = r.index.shards[shardIndex(queries[i].anchorIndexKey)].Load()
		prefetchCacheLine(queries[i].shard)
	}
	for i := range queries {
		queries[i].prefetchIndexSlot()
	}
	for i := range queries {
		queries[i].prefetchBlockHeader()
	}
	for i := range queries {
		queries[i].prefetchNodeIndex()
	}
	for i := range queries {
		queries[i].prefetchNode()
	}
}

// prefetchCacheLine prefetches the first cache line of *ptr.
func prefetchCacheLine[T any](ptr *T) { prefetch((*byte)(unsafe.Pointer(ptr)), 1) }

// parseName parses the question name of message into p. It also computes the index key for the
// longest suffix of that name under which the index could hold a domain, which the later steps
// prefetch.
func (pq *queryPrefetchState) parseName(p *hashedName, message []byte, c *sharedTables) {
	p.length = 0
	if len(message) <= headerSize {
		return
	}
	length := dnsdata.NameLength(message[headerSize:])
	if length == 0 {
		return
	}
	p.setQueryName(message[headerSize : headerSize+length])
	pq.nodeHash = nodeHash(p.hash())
	for d := c.anchorDepths.largestAtMost(p.numLabels); d > 0; d = c.anchorDepths.largestAtMost(d - 1) {
		if key, ok := p.domainIDKey(d); ok {
			pq.anchorIndexKey = key
			return
		}
		if c.hashedDepths.has(d) {
			pq.anchorIndexKey = p.suffixHashes[d]
			return
		}
	}
}

// prefetchIndexSlot asks the CPU to load the slot of the index at which the search for the query's
// domain begins.
func (pq *queryPrefetchState) prefetchIndexSlot() {
	if pq.shard != nil {
		prefetchCacheLine(&pq.shard.slots[pq.shard.homeSlot(pq.anchorIndexKey)])
	}
}

// prefetchBlockHeader finds the answers of the query's domain in the index, and asks the CPU to
// load their header.
func (pq *queryPrefetchState) prefetchBlockHeader() {
	s := pq.shard
	if s == nil {
		return
	}
	for i := s.homeSlot(pq.anchorIndexKey); s.slots[i].answers != ""; i = s.nextSlot(i) {
		if s.slots[i].hash == pq.anchorIndexKey {
			pq.answers = string(s.slots[i].answers)
			pq.prefetchRange(0, blockHeaderSize)
			return
		}
	}
}

// prefetchNodeIndex asks the CPU to load the parts of the domain's answers that a lookup searches
// first: the index of its names, and its anchors.
func (pq *queryPrefetchState) prefetchNodeIndex() {
	if len(pq.answers) < blockHeaderSize || pq.answers[blockOffsetFormat] == emptyNonTerminalMarker {
		pq.answers = ""
		return
	}
	pq.prefetchRange(blockHeaderSize, firstAnchorOffset(pq.answers)+prefetchAnchorBytes)
}

// prefetchNode prefetches the node that matches the hash of the query name, including its records.
func (pq *queryPrefetchState) prefetchNode() {
	b := pq.answers
	if b == "" {
		return
	}
	i := searchNodeIndex(b, pq.nodeHash)
	if n, ok := nodeWithHashAt(b, i, pq.nodeHash); ok {
		pq.prefetchRange(n.offset, min(n.offset+maxPrefetchNodeBytes, nodeEndOffset(b, i)))
	}
}

// prefetchRange prefetches pq.answers[from:to], clipped to the end of the block.
func (pq *queryPrefetchState) prefetchRange(from, to int) {
	to = min(to, len(pq.answers))
	if from < to {
		prefetch(unsafe.StringData(pq.answers[from:]), to-from)
	}
}
