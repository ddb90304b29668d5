package state

import (
	"encoding/hex"
	"iter"

	"authd/cluster/state/platform"
	"authd/keys"
	"authd/zone"
)

// Some secondaries copy the delegated zones too. Which ones there are, a catalog zone says (RFC 9432). So zones of new
// customers appear at the secondary by themselves, and those of customers who left disappear.

// CatalogRecords walks all records of the catalog but its SOA record.
func (st State) CatalogRecords() iter.Seq[zone.RRset] {
	return func(yield func(zone.RRset) bool) {
		for _, s := range zone.CatalogBaseRecords() {
			if !yield(s) {
				return
			}
		}
		st.tables().domains.Scan(func(_ string, r storedDomain) bool {
			apex := r.answers.Zone()
			return apex == "" || yield(memberRecord(apex))
		})
	}
}

// memberRecord is a zone's record in the catalog. Its label follows from the zone's name. With another label,
// secondaries would drop the zone and copy it anew, for example when another tenant gets it.
func memberRecord(apex zone.Name) zone.RRset {
	hash := hash16(string(apex))
	return zone.CatalogMember(hex.EncodeToString(hash[:]), apex)
}

// CatalogChanges says which records turn the catalog of an older machine into this one's; false: send all of it.
func (st State) CatalogChanges(old State) (removed, added []zone.RRset, ok bool) {
	cur, prev := st.tables(), old.tables()
	ids, ok := changedDomains(cur, prev)
	if !ok {
		return nil, nil, false
	}
	curRecords, prevRecords := make(rrsetMap), make(rrsetMap)
	for id := range ids {
		for t, sets := range map[*tables]rrsetMap{cur: curRecords, prev: prevRecords} {
			r, _ := t.domains.Get(id.key())
			if apex := r.answers.Zone(); apex != "" {
				sets.add([]zone.RRset{memberRecord(apex)})
			}
		}
	}
	return prevRecords.without(curRecords), curRecords.without(prevRecords), true
}

// DelegatedZone is a delegated zone as it is answered; ok is false if there is none of this name.
func (st State) DelegatedZone(apex zone.Name) (soa zone.RRset, records []zone.RRset, ok bool) {
	for _, d := range st.DomainsNamed(apex) {
		if d.Answers.Zone() != apex {
			continue
		}
		for _, s := range st.ServedRRsets(d) { // its names in platform zones are among them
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

// DelegatedSince lists the delegated zones that changed since an older machine.
func (st State) DelegatedZonesChangedSince(old State) (list []platform.ZoneSerial) {
	cur, prev := st.tables(), old.tables()
	pools := make(map[uint32]*platform.Pool) // by number
	raised := make(map[uint32]bool)          // pools whose serial, which is a part of all its domains' serials, changed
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
			list = append(list, platform.ZoneSerial{Apex: apex, Serial: r.answers.Serial() + pools[r.answers.Pool()].Serial})
		}
	}
	if len(raised) > 0 {
		cur.domains.Scan(func(id string, r storedDomain) bool { visit(id, r); return true })
	} else {
		cur.domains.ScanChanged(&prev.domains, visit)
	}
	return list
}

// copiedFirst has the keys of a delegated domain wait for secondaries, if they were published at a time or later. A
// secondary that has not copied the zone yet may say that they don't exist: it has the zone as it was before, or the one
// above it.
func (t *tables) awaitSecondaries(d *Domain, ring keys.Ring, since int64) keys.Ring {
	if d.Mode != zone.ModeDelegated || !t.platformConfig.HasDelegatedSecondary() {
		return ring
	}
	return ring.RequireReconfirmation(since, t.time)
}
