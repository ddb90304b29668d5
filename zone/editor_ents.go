package zone

import "fmt"

// An empty non-terminal is a name without records that has names with records below it
// (RFC 8020). Blocks know their own. This file finds those that exist because of records of
// other blocks: dkim.P, for example, while a customer has a key there. Secondaries, which
// have the records alone, then say of each name what we say.

// minENT is the fewest labels of a name that exists only because of others below it:
// zones, the platform's and customers', have at least two.
const minENT = 3

// count counts a branch's records for the names above them.
func (e *Editor) count(b Answers, by int32) {
	if b == "" {
		return
	}
	c := e.common
	if was := e.tree.common.Load(); was.pools[b.Pool()] != nil {
		c = was // recount makes up for what changes
	}
	e.countIn(c, b, by)
}

// countIn is count with the pools and platform zones of c.
func (e *Editor) countIn(c *common, b Answers, by int32) {
	v := view{b: block(b), pool: c.pools[b.Pool()]}
	for _, a := range b.anchors() {
		e.path.setName(a.name)
		above := Name(a.name).Parent()
		if a.kind == anchorTarget {
			n, ok := findNode(v.b, a.index, e.path.hash[e.path.count], nil)
			if !ok || n.has(nodeServer) || !v.exists(n) {
				continue // the names of servers are below ns1.P, which has addresses
			}
			if _, ok := e.path.idKey(e.path.count); ok {
				e.ents[above] += by // the zone's apex is next
				continue
			}
		}
		e.countAbove(above, by)
	}
}

// countAbove counts for a name and those above it.
func (e *Editor) countAbove(n Name, by int32) {
	for ; n.NumLabels() >= minENT; n = n.Parent() {
		e.ents[n] += by
	}
}

// recount counts the branches of pools that now give them records where they had none, or
// none where they had some. That is rare, and costs a search through all branches.
func (e *Editor) recount() {
	if !e.shared {
		return
	}
	old := e.tree.common.Load()
	before, after := old.places(), e.common.places()
	for number, where := range before {
		if now, ok := after[number]; !ok || now == where {
			delete(before, number)
		}
	}
	if len(before) == 0 {
		return
	}
	for i := range shardCount {
		s := e.tree.shards[i].Load()
		if mine, ok := e.shards[i]; ok {
			s = mine
		}
		if s == nil {
			continue
		}
		for _, at := range s.slots {
			if at.branch == "" || isENT(at.branch) {
				continue
			}
			if _, ok := before[at.branch.Pool()]; ok && e.keys(at.branch.anchors())[0] == at.hash { // each branch once
				e.countIn(old, at.branch, -1)
				e.countIn(e.common, at.branch, 1)
			}
		}
	}
}

// places says of each pool where its domains have records because of it.
func (c *common) places() map[uint32]string {
	all := make(map[uint32]string, len(c.pools))
	for number, p := range c.pools {
		all[number] = fmt.Sprint(p.hasMail(), p.hasClick())
	}
	return all
}

// settle carries a change of a count into the index.
func (e *Editor) settle(n Name, by int32) {
	before := e.tree.ents[n]
	after := before + by
	if after == 0 {
		delete(e.tree.ents, n)
	} else {
		e.tree.ents[n] = after
	}
	if (before == 0) == (after == 0) {
		return
	}
	e.path.setName(string(n))
	d := e.path.count
	e.common.depths.add(d)
	key := e.path.hash[d]
	if after == 0 {
		e.shard(key).remove(key, entBranch(n))
	} else {
		e.shard(key).insert(key, entBranch(n))
	}
}
