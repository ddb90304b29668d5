package state

import (
	"bytes"
	"cmp"
	"iter"
	"slices"

	"authd/cluster/state/platform"
	"authd/zone"
)

// Secondaries get the platform zones as they are answered, in one of two ways: the whole zone, or what changed
// since a machine that this node still has.
//
// A pool's change sends the whole zone, because its answers are copied into the records of each domain. One alias
// for each pool would keep the change small. But then each customer's SPF record, MX and link host would be behind
// one more alias, for which resolvers may have to ask. Pools change seldom, and mail arrives all day.

// MaxChangedDomains bounds a difference. Past it, the whole zone costs hardly more.
const MaxChangedDomains = 20_000

// ZoneRecords walks the RRsets of a platform zone, those of domains included, each once and the apex's first. The
// SOA record is not among them. Nothing is collected: a zone may have millions.
func (st State) ZoneRecords(p *platform.Zone) iter.Seq[zone.RRset] {
	return func(yield func(zone.RRset) bool) {
		t := st.tables()
		current, ok := t.platformConfig.ZoneByNumber(p.Number)
		if !ok {
			return
		}
		for _, s := range nonDomainRecords(current) {
			if !yield(s) {
				return
			}
		}
		c := t.newZoneContent(current)
		t.domains.Scan(func(_ string, r storedDomain) bool { return c.yieldRecords(r.answers, yield) })
	}
}

// ownRecords are those of no domain.
func nonDomainRecords(p *platform.Zone) []zone.RRset {
	return slices.DeleteFunc(p.ServedRRsets(), func(s zone.RRset) bool { return s.Type == zone.TypeSOA })
}

// zoneContent finds the records that domains have in one platform zone.
type zoneContent struct {
	t     *tables
	p     *platform.Zone
	pools map[uint32]*platform.Pool // by their numbers
}

func (t *tables) newZoneContent(p *platform.Zone) *zoneContent {
	c := &zoneContent{t, p, make(map[uint32]*platform.Pool)}
	for pool := range t.platformConfig.Pools() {
		c.pools[pool.Number] = pool
	}
	return c
}

// records gives the RRsets that a domain has in the zone.
func (c *zoneContent) yieldRecords(b zone.Answers, yield func(zone.RRset) bool) bool {
	return c.p.Answers().VisitTargetRRsets(b, c.pools[b.Pool()].Answers(), yield)
}

// ZoneChanges says which records turn a platform zone as an older machine has it into what m has: first some are
// removed, then others added. An RRset of these may be a part of one. ok is false if the whole zone should be sent
// instead: what many domains share changed, or too many domains did.
func (st State) ZoneChanges(old State, apex zone.Name) (removed, added []zone.RRset, ok bool) {
	cur, prev := st.tables(), old.tables()
	curZone, ok := cur.platformConfig.ZoneByApex(apex)
	prevZone, existed := prev.platformConfig.ZoneByApex(apex)
	if !ok || !existed || curZone.Number != prevZone.Number {
		return nil, nil, false
	}
	content, before := cur.newZoneContent(curZone), prev.newZoneContent(prevZone)
	if !content.sameSharedData(before) {
		return nil, nil, false
	}
	ids, ok := changedDomains(cur, prev)
	if !ok {
		return nil, nil, false
	}
	curRecords, prevRecords := content.collect(ids), before.collect(ids)
	if curZone.Answers() != prevZone.Answers() {
		curRecords.add(nonDomainRecords(curZone))
		prevRecords.add(nonDomainRecords(prevZone))
	} else if serialSet, ok := curZone.Answers().SerialRRset(curZone.Serial); ok {
		before, _ := prevZone.Answers().SerialRRset(prevZone.Serial)
		curRecords.add([]zone.RRset{serialSet})
		prevRecords.add([]zone.RRset{before})
	}
	return prevRecords.without(curRecords), curRecords.without(prevRecords), true
}

// sharesWith says whether domains that did not change have the same records in two machines.
func (c *zoneContent) sameSharedData(old *zoneContent) bool {
	for number, pool := range c.pools {
		before, ok := old.pools[number]
		if ok && !pool.SameTargetRecords(before) {
			return false
		}
	}
	return c.t.platformConfig.SamePublishedServers(&old.t.platformConfig)
}

// changedDomains are the domains whose answers two machines do not have alike.
func changedDomains(cur, prev *tables) (ids map[ID]struct{}, ok bool) {
	ids = make(map[ID]struct{})
	visit := func(id string, _ storedDomain) {
		after, _ := cur.domains.Get(id)
		before, _ := prev.domains.Get(id)
		if len(ids) <= MaxChangedDomains && after.answers != before.answers {
			ids[idFromKey(id)] = struct{}{}
		}
	}
	cur.domains.ScanChanged(&prev.domains, visit)
	prev.domains.ScanChanged(&cur.domains, visit)
	return ids, len(ids) <= MaxChangedDomains
}

// recordSets are RRsets by owner and type.
type rrsetMap map[recordKey]zone.RRset

type recordKey struct {
	owner zone.Name
	typ   zone.Type
}

func (r rrsetMap) add(sets []zone.RRset) {
	for _, s := range sets {
		r[recordKey{s.Owner, s.Type}] = s
	}
}

func (c *zoneContent) collect(ids map[ID]struct{}) rrsetMap {
	found := make(rrsetMap)
	for id := range ids {
		if r, ok := c.t.domains.Get(id.key()); ok {
			c.yieldRecords(r.answers, func(s zone.RRset) bool {
				found[recordKey{s.Owner, s.Type}] = s
				return true
			})
		}
	}
	return found
}

// without are the records that others have not, in order. Of an RRset with another TTL that is all.
func (r rrsetMap) without(others rrsetMap) (list []zone.RRset) {
	for key, s := range r {
		o, ok := others[key]
		if ok && o.TTL == s.TTL {
			s.Data = slices.DeleteFunc(slices.Clone(s.Data), func(data []byte) bool {
				return slices.ContainsFunc(o.Data, func(other []byte) bool { return bytes.Equal(data, other) })
			})
		}
		if len(s.Data) > 0 {
			list = append(list, s)
		}
	}
	slices.SortFunc(list, func(a, b zone.RRset) int { return cmp.Or(cmp.Compare(a.Owner, b.Owner), cmp.Compare(a.Type, b.Type)) })
	return list
}
