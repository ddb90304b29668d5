package zone

import "fmt"

// An empty non-terminal is a name without records that has names with records below it
// (RFC 8020). Blocks know their own. This file finds those that exist because of records of
// other blocks: dkim.P, for example, while a customer has a key there. Secondaries, which
// have the records alone, then say of each name what we say.

// minENT is the fewest labels of a name that exists only because of others below it:
// zones, the platform's and customers', have at least two.
const minENTLabels = 3

// count counts a branch's records for the names above them.
func (e *Editor) adjustENTCounts(b Answers, delta int32) {
	if b == "" {
		return
	}
	c := e.shared
	if published := e.index.shared.Load(); published.pools[b.Pool()] != nil {
		c = published // recount makes up for what changes
	}
	e.adjustENTCountsWith(c, b, delta)
}

// countIn is count with the pools and platform zones of c.
func (e *Editor) adjustENTCountsWith(c *sharedTables, b Answers, delta int32) {
	v := zoneView{b: block(b), pool: c.pools[b.Pool()]}
	for _, a := range b.servedAnchors() {
		e.name.setName(a.name)
		parent := Name(a.name).Parent()
		if a.kind == anchorTarget {
			n, ok := findNode(v.b, a.index, e.name.hash[e.name.numLabels], nil)
			if !ok || n.hasFlag(nodeNameServer) || !v.nodeExists(n) {
				continue // the names of servers are below ns1.P, which has addresses
			}
			if _, ok := e.name.idKey(e.name.numLabels); ok {
				e.entDeltas[parent] += delta // the zone's apex is next
				continue
			}
		}
		e.adjustAncestorCounts(parent, delta)
	}
}

// countAbove counts for a name and those above it.
func (e *Editor) adjustAncestorCounts(n Name, delta int32) {
	for ; n.NumLabels() >= minENTLabels; n = n.Parent() {
		e.entDeltas[n] += delta
	}
}

// recount counts the branches of pools that now give them records where they had none, or
// none where they had some. That is rare, and costs a search through all branches.
func (e *Editor) recountENTs() {
	if !e.sharedChanged {
		return
	}
	old := e.index.shared.Load()
	before, after := old.poolRecordPresence(), e.shared.poolRecordPresence()
	for number, presence := range before {
		if current, ok := after[number]; !ok || current == presence {
			delete(before, number)
		}
	}
	if len(before) == 0 {
		return
	}
	for i := range shardCount {
		s := e.index.shards[i].Load()
		if modified, ok := e.shards[i]; ok {
			s = modified
		}
		if s == nil {
			continue
		}
		for _, entry := range s.slots {
			if entry.answers == "" || isENT(entry.answers) {
				continue
			}
			if _, ok := before[entry.answers.Pool()]; ok && e.indexKeys(entry.answers.servedAnchors())[0] == entry.hash { // each branch once
				e.adjustENTCountsWith(old, entry.answers, -1)
				e.adjustENTCountsWith(e.shared, entry.answers, 1)
			}
		}
	}
}

// places says of each pool where its domains have records because of it.
func (c *sharedTables) poolRecordPresence() map[uint32]string {
	presence := make(map[uint32]string, len(c.pools))
	for number, p := range c.pools {
		presence[number] = fmt.Sprint(p.hasMail(), p.hasTrackingHost())
	}
	return presence
}

// settle carries a change of a count into the index.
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
	e.name.setName(string(n))
	d := e.name.numLabels
	e.shared.hashedDepths.add(d)
	key := e.name.hash[d]
	if after == 0 {
		e.mutableShard(key).remove(key, entPlaceholder(n))
	} else {
		e.mutableShard(key).insert(key, entPlaceholder(n))
	}
}
