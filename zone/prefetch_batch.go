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
	prefetchMost = 64
	// prefetchLeast is the smallest batch that is worth it: fewer overlap little.
	prefetchLeast = 3
	// prefetchAnchors and prefetchRecords are how many octets are prefetched of a block's
	// anchors, and at most of a node: four anchors, and a DKIM record of RSA-2048.
	prefetchAnchors = 192
	prefetchRecords = 512
)

// prefetchQuery is where the query at hand was found so far.
type prefetchQuery struct {
	key    uint64 // of the anchor in the tree; 0: nothing is expected
	node   uint32 // hash of the name in the block
	shard  *shard
	branch string
}

// prefetchBatch is the memory of Prefetch.
type prefetchBatch struct {
	list [prefetchMost]prefetchQuery
	// paths are the names of the batch's questions; empty where there is none.
	paths [prefetchMost]path
	used  int
}

// Prefetched says which message of the last batch is replied to next. Its name was parsed by
// Prefetch and is not parsed again.
func (r *Responder) UsePrefetched(index int) {
	r.query.prefetched = nil
	if index < r.prefetched.used && r.prefetched.paths[index].length > 0 {
		r.query.prefetched = &r.prefetched.paths[index]
	}
}

// spend forgets the parsed name that Prefetched set. The look-up may have overwritten it
// with other names of a chain.
func (q *query) spend() {
	if q.prefetched != nil {
		q.prefetched.length, q.prefetched = 0, nil
	}
}

// Prefetch prefetches the memory that answering a batch of messages will read. Messages
// may be any octets; those past prefetchMost are left out. They must not change until
// they are replied to.
func (r *Responder) Prefetch(batch [][]byte) {
	x := &r.prefetched
	x.used = 0
	n := min(len(batch), prefetchMost)
	if n < prefetchLeast {
		return
	}
	x.used = n
	list := x.list[:n]
	c := r.tree.common.Load()
	for i := range list {
		list[i] = prefetchQuery{}
		list[i].read(&x.paths[i], batch[i], c)
	}
	for i := range list {
		list[i].shard = r.tree.shards[shardOf(list[i].key)].Load()
		prefetchLine(list[i].shard)
	}
	for i := range list {
		list[i].slot()
	}
	for i := range list {
		list[i].find()
	}
	for i := range list {
		list[i].index()
	}
	for i := range list {
		list[i].records()
	}
}

// prefetchLine prefetches the cache line at which something begins.
func prefetchLine[T any](what *T) { prefetch((*byte)(unsafe.Pointer(what)), 1) }

// read parses the question's name, and finds the longest anchor that may be above it.
func (e *prefetchQuery) read(p *path, message []byte, c *common) {
	p.length = 0
	if len(message) <= headerSize {
		return
	}
	length := nameLength(message[headerSize:])
	if length == 0 {
		return
	}
	p.setAsked(message[headerSize : headerSize+length])
	e.node = nodeHash(p.hash[p.count])
	for d := c.anchors.atMost(p.count); d > 0; d = c.anchors.atMost(d - 1) {
		if key, ok := p.idKey(d); ok {
			e.key = key
			return
		}
		if c.depths.has(d) {
			e.key = p.hash[d]
			return
		}
	}
}

// slot prefetches the slot that the search for the key begins at.
func (e *prefetchQuery) slot() {
	if e.shard != nil {
		prefetchLine(&e.shard.slots[e.shard.home(e.key)])
	}
}

// find finds the branch, and prefetches its header.
func (e *prefetchQuery) find() {
	s := e.shard
	if s == nil {
		return
	}
	for at := s.home(e.key); s.slots[at].branch != ""; at = s.next(at) {
		if s.slots[at].hash == e.key {
			e.branch = string(s.slots[at].branch)
			e.ask(0, blockHeader)
			return
		}
	}
}

// index prefetches the index and anchors of the branch.
func (e *prefetchQuery) index() {
	if len(e.branch) < blockHeader || e.branch[atForm] == entMark {
		e.branch = ""
		return
	}
	e.ask(blockHeader, firstAnchor(e.branch)+prefetchAnchors)
}

// records prefetches the node with the hash of the name, and its records.
func (e *prefetchQuery) records() {
	b := e.branch
	if b == "" {
		return
	}
	at := firstNode(b, e.node)
	if n, ok := nodeAt(b, at, e.node); ok {
		e.ask(n.at, min(n.at+prefetchRecords, nodeEnd(b, at)))
	}
}

// ask prefetches a part of the branch.
func (e *prefetchQuery) ask(from, to int) {
	if to = min(to, len(e.branch)); from < to {
		prefetch(unsafe.StringData(e.branch[from:]), to-from)
	}
}
