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
func (m State) ZoneRecords(p *platform.Zone) iter.Seq[zone.RRset] {
	return func(yield func(zone.RRset) bool) {
		t := m.tables()
		e, ok := t.zones.ZoneByNumber(p.Number)
		if !ok {
			return
		}
		for _, s := range ownRecords(e) {
			if !yield(s) {
				return
			}
		}
		c := t.contentOf(e)
		t.domains.Scan(func(_ string, r record) bool { return c.records(r.branch, yield) })
	}
}

// ownRecords are those of no domain.
func ownRecords(p *platform.Zone) []zone.RRset {
	return slices.DeleteFunc(p.ServedRRsets(), func(s zone.RRset) bool { return s.Type == zone.TypeSOA })
}

// zoneContent finds the records that domains have in one platform zone.
type zoneContent struct {
	t     *tables
	p     *platform.Zone
	pools map[uint32]*platform.Pool // by their numbers
}

func (t *tables) contentOf(p *platform.Zone) *zoneContent {
	c := &zoneContent{t, p, make(map[uint32]*platform.Pool)}
	for pool := range t.zones.Pools() {
		c.pools[pool.Number] = pool
	}
	return c
}

// records gives the RRsets that a domain has in the zone.
func (c *zoneContent) records(b zone.Answers, yield func(zone.RRset) bool) bool {
	return c.p.Answers().VisitTargetRRsets(b, c.pools[b.Pool()].Answers(), yield)
}

// ZoneChanges says which records turn a platform zone as an older machine has it into what m has: first some are
// removed, then others added. An RRset of these may be a part of one. ok is false if the whole zone should be sent
// instead: what many domains share changed, or too many domains did.
func (m State) ZoneChanges(old State, apex zone.Name) (removed, added []zone.RRset, ok bool) {
	is, was := m.tables(), old.tables()
	now, ok := is.zones.ZoneByApex(apex)
	then, there := was.zones.ZoneByApex(apex)
	if !ok || !there || now.Number != then.Number {
		return nil, nil, false
	}
	content, before := is.contentOf(now), was.contentOf(then)
	if !content.sharesWith(before) {
		return nil, nil, false
	}
	ids, ok := changedDomains(is, was)
	if !ok {
		return nil, nil, false
	}
	has, had := content.collect(ids), before.collect(ids)
	if now.Answers() != then.Answers() {
		has.add(ownRecords(now))
		had.add(ownRecords(then))
	} else if text, ok := now.Answers().SerialRRset(now.Serial); ok {
		before, _ := then.Answers().SerialRRset(then.Serial)
		has.add([]zone.RRset{text})
		had.add([]zone.RRset{before})
	}
	return had.without(has), has.without(had), true
}

// sharesWith says whether domains that did not change have the same records in two machines.
func (c *zoneContent) sharesWith(old *zoneContent) bool {
	for number, pool := range c.pools {
		before, ok := old.pools[number]
		if ok && !pool.SameTargetRecords(before) {
			return false
		}
	}
	return c.t.zones.SamePublishedServers(&old.t.zones)
}

// changedDomains are the domains whose answers two machines do not have alike.
func changedDomains(is, was *tables) (ids map[ID]struct{}, ok bool) {
	ids = make(map[ID]struct{})
	visit := func(id string, _ record) {
		after, _ := is.domains.Get(id)
		before, _ := was.domains.Get(id)
		if len(ids) <= MaxChangedDomains && after.branch != before.branch {
			ids[idOf(id)] = struct{}{}
		}
	}
	is.domains.ScanChanged(&was.domains, visit)
	was.domains.ScanChanged(&is.domains, visit)
	return ids, len(ids) <= MaxChangedDomains
}

// recordSets are RRsets by owner and type.
type recordSets map[recordKey]zone.RRset

type recordKey struct {
	owner zone.Name
	kind  zone.Type
}

func (r recordSets) add(sets []zone.RRset) {
	for _, s := range sets {
		r[recordKey{s.Owner, s.Type}] = s
	}
}

func (c *zoneContent) collect(ids map[ID]struct{}) recordSets {
	found := make(recordSets)
	for id := range ids {
		if r, ok := c.t.domains.Get(id.key()); ok {
			c.records(r.branch, func(s zone.RRset) bool {
				found[recordKey{s.Owner, s.Type}] = s
				return true
			})
		}
	}
	return found
}

// without are the records that others have not, in order. Of an RRset with another TTL that is all.
func (r recordSets) without(others recordSets) (list []zone.RRset) {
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
