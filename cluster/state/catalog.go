package state

import (
	"encoding/hex"
	"iter"

	"authd/cluster/state/platform"
	"authd/zone"
)

// Secondaries that serve the delegated zones learn of them from a catalog zone (RFC 9432), so they
// add and remove customers' zones automatically.

// CatalogRecords iterates over all RRsets of the catalog zone except its SOA.
func (st State) CatalogRecords() iter.Seq[zone.RRset] {
	return func(yield func(zone.RRset) bool) {
		for _, s := range zone.CatalogBaseRecords() {
			if !yield(s) {
				return
			}
		}
		st.tables().domains.Scan(func(_ string, r storedDomain) bool {
			apex := r.answers.Zone()
			return apex == "" || yield(catalogMemberRecord(apex))
		})
	}
}

// catalogMemberRecord returns the catalog's record for the zone apex. Its label depends only on the
// name, because a new label would make secondaries drop the zone and transfer it again, for example
// when another tenant takes it over.
func catalogMemberRecord(apex zone.Name) zone.RRset {
	hash := truncatedSHA256(string(apex))
	return zone.CatalogMember(hex.EncodeToString(hash[:]), apex)
}

// CatalogChanges returns the records that were removed from and added to the catalog zone since
// old, for IXFR. It reports false if the whole zone should be sent instead.
func (st State) CatalogChanges(old State) (removed, added []zone.RRset, ok bool) {
	cur, prev := st.tables(), old.tables()
	ids, ok := domainsWithChangedAnswers(cur, prev)
	if !ok {
		return nil, nil, false
	}
	curRecords := make(rrsetMap)
	prevRecords := make(rrsetMap)
	for id := range ids {
		for t, sets := range map[*tables]rrsetMap{cur: curRecords, prev: prevRecords} {
			r, _ := t.domains.Get(id.tableKey())
			if apex := r.answers.Zone(); apex != "" {
				sets.add([]zone.RRset{catalogMemberRecord(apex)})
			}
		}
	}
	return prevRecords.without(curRecords), curRecords.without(prevRecords), true
}

// DelegatedZone returns the records of the delegated zone apex as they are served. It reports false
// if there is no such zone.
func (st State) DelegatedZone(apex zone.Name) (soa zone.RRset, records []zone.RRset, ok bool) {
	for _, d := range st.DomainsNamed(apex) {
		if d.Answers.Zone() != apex {
			continue
		}
		for _, s := range st.ServedRRsets(d) {
			// The list also has the domain's names in the platform zones, which are filtered out.
			switch {
			case s.Owner == apex && s.Type == zone.TypeSOA:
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
func (st State) DelegatedZonesChangedSince(old State) (list []platform.ZoneSerial) {
	cur, prev := st.tables(), old.tables()
	pools := make(map[uint32]*platform.Pool) // by pool number
	raised := make(map[uint32]bool)          // pools whose serial changed, and with it those of all their zones
	for p := range cur.platformConfig.Pools() {
		pools[p.Number] = p
		if before, ok := prev.platformConfig.Pool(p.ID); ok && before.Serial != p.Serial {
			raised[p.Number] = true
		}
	}
	visit := func(id string, r storedDomain) {
		if before, _ := prev.domains.Get(id); before.answers == r.answers && !raised[r.answers.Pool()] {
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
		cur.domains.Scan(func(id string, r storedDomain) bool { visit(id, r); return true })
	} else {
		cur.domains.ScanChanged(&prev.domains, visit)
	}
	return list
}
