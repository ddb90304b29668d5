package state

import (
	"bytes"
	"cmp"
	"encoding/hex"
	"iter"
	"slices"

	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// Secondaries get a platform zone either in full (AXFR), or as the changes since a state that this
// node still has (IXFR).
//
// A change to a pool requires a full transfer, because its records are copied to every domain. One
// CNAME for each pool would keep the change small, but resolvers would then have to follow another
// alias for each customer's SPF, MX and tracking records. Pools rarely change, whereas mail arrives
// all day.

// MaxDomainsPerIXFR limits the domains in an incremental transfer. Beyond it, a full transfer costs
// little more.
const MaxDomainsPerIXFR = 20_000

// PlatformZoneRecords iterates over all RRsets of a platform zone except its SOA, starting at the
// apex and including those of domains. It does not buffer them, because a zone may have millions.
func (v Transfers) PlatformZoneRecords(p *platform.Zone) iter.Seq[dnsdata.RRset] {
	return func(yield func(dnsdata.RRset) bool) {
		current, ok := v.st.platformConfig.ZoneByNumber(p.Number)
		if !ok {
			return
		}
		for _, s := range nonDomainRecords(current) {
			if !yield(s) {
				return
			}
		}
		c := v.newPlatformZoneScanner(current)
		v.st.domains.Scan(func(_ string, r storedDomain) bool { return c.yieldRecords(r.answers, yield) })
	}
}

// nonDomainRecords returns the RRsets of p that do not belong to a domain, without the SOA.
func nonDomainRecords(p *platform.Zone) []dnsdata.RRset {
	return slices.DeleteFunc(p.ServedRRsets(), func(s dnsdata.RRset) bool { return s.Type == dnsdata.TypeSOA })
}

// A platformZoneScanner enumerates the records that domains have in one platform zone.
type platformZoneScanner struct {
	t             State
	platformZone  *platform.Zone
	poolsByNumber map[uint32]*platform.Pool // by pool number
}

func (v Transfers) newPlatformZoneScanner(p *platform.Zone) *platformZoneScanner {
	c := &platformZoneScanner{v.st, p, make(map[uint32]*platform.Pool)}
	for pool := range v.st.platformConfig.Pools() {
		c.poolsByNumber[pool.Number] = pool
	}
	return c
}

// yieldRecords calls yield for each RRset that the domain with the answers b has in the zone. It
// reports false if yield did.
func (c *platformZoneScanner) yieldRecords(b zone.Answers, yield func(dnsdata.RRset) bool) bool {
	return c.platformZone.Answers().VisitTargetRRsets(b, c.poolsByNumber[b.Pool()].Answers(), yield)
}

// PlatformZoneChanges returns the records that were removed from and added to the platform zone
// apex since old, for IXFR. The returned RRsets may be partial. It reports false if the whole zone
// should be sent instead, because shared data or too many domains changed.
func (v Transfers) PlatformZoneChanges(old State, apex dnsdata.Name) (removed, added []dnsdata.RRset, ok bool) {
	curZone, ok := v.st.platformConfig.ZoneByApex(apex)
	prevZone, existed := old.platformConfig.ZoneByApex(apex)
	if !ok || !existed || curZone.Number != prevZone.Number {
		return nil, nil, false
	}
	content := v.newPlatformZoneScanner(curZone)
	before := old.Transfers().newPlatformZoneScanner(prevZone)
	if !content.sameSharedData(before) {
		return nil, nil, false
	}
	ids, ok := domainsWithChangedAnswers(v.st, old)
	if !ok {
		return nil, nil, false
	}
	curRecords := content.rrsetsOfDomains(ids)
	prevRecords := before.rrsetsOfDomains(ids)
	if curZone.Answers() != prevZone.Answers() {
		curRecords.add(nonDomainRecords(curZone))
		prevRecords.add(nonDomainRecords(prevZone))
	} else {
		curRecords.add([]dnsdata.RRset{curZone.Answers().SerialRRset(curZone.Serial)})
		prevRecords.add([]dnsdata.RRset{prevZone.Answers().SerialRRset(prevZone.Serial)})
	}
	return prevRecords.without(curRecords), curRecords.without(prevRecords), true
}

// sameSharedData reports whether the data that domains share, such as pools and the addresses of
// name servers, gives the same records in c as in old. If so, a domain that has not changed itself
// has the same records in both.
func (c *platformZoneScanner) sameSharedData(old *platformZoneScanner) bool {
	for number, pool := range c.poolsByNumber {
		before, ok := old.poolsByNumber[number]
		if ok && !pool.SamePlatformZoneRecords(before) {
			return false
		}
	}
	return c.t.platformConfig.SameNameServerAddresses(&old.t.platformConfig)
}

// domainsWithChangedAnswers returns the IDs of the domains whose answers differ between cur and
// prev. It reports false if there are more than MaxDomainsPerIXFR.
func domainsWithChangedAnswers(cur, prev State) (ids map[ID]struct{}, ok bool) {
	ids = make(map[ID]struct{})
	visit := func(id string, _ storedDomain) {
		after, _ := cur.domains.Get(id)
		before, _ := prev.domains.Get(id)
		if len(ids) <= MaxDomainsPerIXFR && after.answers != before.answers {
			ids[idFromTableKey(id)] = struct{}{}
		}
	}
	cur.domains.scanChanged(&prev.domains, visit)
	prev.domains.scanChanged(&cur.domains, visit)
	return ids, len(ids) <= MaxDomainsPerIXFR
}

// An rrsetMap holds RRsets by owner and type.
type rrsetMap map[recordKey]dnsdata.RRset

type recordKey struct {
	owner dnsdata.Name
	typ   dnsdata.Type
}

func (r rrsetMap) add(sets []dnsdata.RRset) {
	for _, s := range sets {
		r[recordKey{s.Owner, s.Type}] = s
	}
}

func (c *platformZoneScanner) rrsetsOfDomains(ids map[ID]struct{}) rrsetMap {
	found := make(rrsetMap)
	for id := range ids {
		if r, ok := c.t.domains.Get(id.tableKey()); ok {
			c.yieldRecords(r.answers, func(s dnsdata.RRset) bool {
				found[recordKey{s.Owner, s.Type}] = s
				return true
			})
		}
	}
	return found
}

// without returns the records in r that are not in others, sorted. An RRset whose TTL differs is
// returned in full.
func (r rrsetMap) without(others rrsetMap) (list []dnsdata.RRset) {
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
	slices.SortFunc(list,
		func(a, b dnsdata.RRset) int {
			return cmp.Or(cmp.Compare(a.Owner, b.Owner), cmp.Compare(a.Type, b.Type))
		})
	return list
}

// Secondaries that serve the delegated zones learn of them from a catalog zone (RFC 9432), so they
// add and remove customers' zones automatically.

// CatalogRecords iterates over all RRsets of the catalog zone except its SOA.
func (v Transfers) CatalogRecords() iter.Seq[dnsdata.RRset] {
	return func(yield func(dnsdata.RRset) bool) {
		for _, s := range zone.CatalogBaseRecords() {
			if !yield(s) {
				return
			}
		}
		v.st.domains.Scan(func(_ string, r storedDomain) bool {
			apex := r.answers.Zone()
			return apex == "" || yield(catalogMemberRecord(apex))
		})
	}
}

// catalogMemberRecord returns the catalog's record for the zone apex. Its label depends only on the
// zone's name, so it stays the same when another tenant takes the zone over. A new label would make
// secondaries drop the zone and transfer it again.
func catalogMemberRecord(apex dnsdata.Name) dnsdata.RRset {
	hash := truncatedSHA256(string(apex))
	return zone.CatalogMember(hex.EncodeToString(hash[:]), apex)
}

// CatalogChanges returns the records that were removed from and added to the catalog zone since
// old, for IXFR. It reports false if the whole zone should be sent instead.
func (v Transfers) CatalogChanges(old State) (removed, added []dnsdata.RRset, ok bool) {
	ids, ok := domainsWithChangedAnswers(v.st, old)
	if !ok {
		return nil, nil, false
	}
	curRecords := make(rrsetMap)
	prevRecords := make(rrsetMap)
	for id := range ids {
		for version, sets := range map[State]rrsetMap{v.st: curRecords, old: prevRecords} {
			r, _ := version.domains.Get(id.tableKey())
			if apex := r.answers.Zone(); apex != "" {
				sets.add([]dnsdata.RRset{catalogMemberRecord(apex)})
			}
		}
	}
	return prevRecords.without(curRecords), curRecords.without(prevRecords), true
}

// DelegatedZone returns the records of the delegated zone apex as they are served. It reports false
// if there is no such zone.
func (v Transfers) DelegatedZone(apex dnsdata.Name) (soa dnsdata.RRset, records []dnsdata.RRset, ok bool) {
	for _, d := range v.st.OnceVerifiedDomainsNamed(apex) {
		if d.Answers.Zone() != apex {
			continue
		}
		for _, s := range v.st.ServedRRsets(d) {
			// The list also has the domain's names in the platform zones, which are filtered out.
			switch {
			case s.Owner == apex && s.Type == dnsdata.TypeSOA:
				soa, ok = s, true
			case s.Owner.In(apex):
				records = append(records, s)
			}
		}
		return soa, records, ok
	}
	return soa, nil, false
}

// DelegatedZonesChangedSince returns the delegated zones that have changed since old, with their
// new serials.
func (v Transfers) DelegatedZonesChangedSince(old State) (list []platform.ZoneSerial) {
	pools := make(map[uint32]*platform.Pool) // by pool number
	raised := make(map[uint32]bool)          // pools whose serial changed, and with it those of all their zones
	for p := range v.st.platformConfig.Pools() {
		pools[p.Number] = p
		if before, ok := old.platformConfig.Pool(p.ID); ok && before.Serial != p.Serial {
			raised[p.Number] = true
		}
	}
	visit := func(id string, r storedDomain) {
		if before, _ := old.domains.Get(id); before.answers == r.answers && !raised[r.answers.Pool()] {
			return
		}
		if apex := r.answers.Zone(); apex != "" {
			list = append(list, platform.ZoneSerial{
				Apex:   apex,
				Serial: r.answers.Serial() + pools[r.answers.Pool()].Serial,
			})
		}
	}
	if len(raised) > 0 {
		v.st.domains.Scan(func(id string, r storedDomain) bool { visit(id, r); return true })
	} else {
		v.st.domains.scanChanged(&old.domains, visit)
	}
	return list
}
