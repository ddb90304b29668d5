package zone

// An empty non-terminal (ENT) is a name that has no records but has descendants that do (RFC 8020).
// Each block stores its own ENTs. The code below tracks those that exist because of another block's
// records, such as dkim.<platform zone> while any domain has a key below it. This makes authd agree
// with its secondaries, which derive ENTs from the transferred records.

// minENTLabels is the smallest number of labels in an empty non-terminal, given that every zone
// apex has at least two.
const minENTLabels = 3

// adjustENTCounts adds delta to the counts of the empty non-terminals above each anchor of b.
func (e *Editor) adjustENTCounts(b Answers, delta int32) {
	if b == "" {
		return
	}
	c := e.shared
	if published := e.index.shared.Load(); published.poolsByNumber[b.Pool()] != nil {
		c = published // recountENTs later accounts for changes to the pool
	}
	e.adjustENTCountsWith(c, b, delta)
}

// adjustENTCountsWith is like adjustENTCounts, but takes the domain's pool from c.
func (e *Editor) adjustENTCountsWith(c *sharedTables, b Answers, delta int32) {
	v := zoneView{block: recordBlock(b), pool: c.poolsByNumber[b.Pool()]}
	for _, a := range b.servedAnchors() {
		e.scratchName.setName(a.name)
		parent := Name(a.name).Parent()
		if a.kind == anchorCNAMETarget {
			n, ok := findNode(v.block, a.indexInBlock, e.scratchName.hash(), nil)
			if !ok || n.hasFlag(nodeFlagNameServer) || !v.nodeExists(n) {
				continue // the parent of a server name, such as ns1, has addresses and is no ENT
			}
			if _, ok := e.scratchName.domainIDKey(e.scratchName.numLabels); ok {
				e.entCountDeltas[parent] += delta // the next ancestor is the zone apex
				continue
			}
		}
		e.adjustAncestorCounts(parent, delta)
	}
}

// adjustAncestorCounts adds delta to the counts of n and its ancestors.
func (e *Editor) adjustAncestorCounts(n Name, delta int32) {
	for suffix := range n.Suffixes() {
		if suffix.NumLabels() >= minENTLabels {
			e.entCountDeltas[suffix] += delta
		}
	}
}

// recountENTs corrects the counts for all domains whose pool has gained or lost its mail or
// tracking host records. That is rare, and requires a scan of the whole index.
func (e *Editor) recountENTs() {
	if !e.poolChanged {
		return
	}
	old := e.index.shared.Load()
	affected := map[uint32]bool{}
	for number, p := range old.poolsByNumber {
		next := e.shared.poolsByNumber[number]
		if next == nil {
			continue
		}
		if p.hasMailRecords() != next.hasMailRecords() || p.hasTrackingHost() != next.hasTrackingHost() {
			affected[number] = true
		}
	}
	if len(affected) == 0 {
		return
	}
	for i := range shardCount {
		s := e.index.shards[i].Load()
		if modified, ok := e.modifiedShards[i]; ok {
			s = modified
		}
		if s == nil {
			continue
		}
		for _, entry := range s.slots {
			if entry.answers == "" || isEmptyNonTerminal(entry.answers) {
				continue
			}
			// Visit each domain only under its first key.
			if affected[entry.answers.Pool()] && e.registerAnchorKeys(entry.answers.servedAnchors())[0] == entry.hash {
				e.adjustENTCountsWith(old, entry.answers, -1)
				e.adjustENTCountsWith(e.shared, entry.answers, 1)
			}
		}
	}
}

// commitENTCount adds delta to the count of n, and inserts or removes n's placeholder in the index
// if the count changes from or to zero.
func (e *Editor) commitENTCount(n Name, delta int32) {
	before := e.index.entCounts[n]
	after := before + delta
	if after == 0 {
		delete(e.index.entCounts, n)
	} else {
		e.index.entCounts[n] = after
	}
	if (before == 0) == (after == 0) {
		return
	}
	e.scratchName.setName(string(n))
	d := e.scratchName.numLabels
	e.shared.hashedDepths.add(d)
	key := e.scratchName.suffixHashes[d]
	if after == 0 {
		e.mutableShard(key).remove(key, emptyNonTerminalPlaceholder(n))
	} else {
		e.mutableShard(key).insert(key, emptyNonTerminalPlaceholder(n))
	}
}
