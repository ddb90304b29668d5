package platform

import (
	"authd/api"
	"authd/cluster/state/apply"
	"authd/zone"
)

// PutRecords atomically stores the operator's RRsets in a platform zone. An RRset without data is
// removed.
func (cfg *Config) PutRecords(w Writer, apex zone.Name, sets ...zone.RRset) (changed bool, r *apply.Rejection) {
	if !apply.IsCanonicalName(apex) {
		return false, apply.Invalid("zone", "%s is not a domain name", apply.Quote(string(apex)))
	}
	p, ok := cfg.ZoneByApex(apex)
	if !ok {
		return false, apply.NotFound("zone", "no platform zone %s: add it first", apply.QuoteName(apex))
	}
	next, size := *p, apply.TotalRRsetSize(p.Records)
	for _, set := range sets {
		if r := apply.CheckRRset(set, apex); r != nil {
			return false, r.WithRRset(set)
		}
		if isReservedName(set.Owner, apex) {
			return false, apply.Invalid("name", "%s is managed by authd, which reserves ns1 to ns99, dkim, bounce, click, dmarc, spf, _dck* and the names below them", apply.QuoteName(set.Owner)).WithRRset(set)
		}
		if s := cfg.SecondaryOwningName(set.Owner, apex); s != nil {
			return false, apply.Conflict("name", "%s is reserved for the addresses of the secondary %s: choose another name", apply.QuoteName(set.Owner), s.Name).WithRRset(set)
		}
		edited, r := apply.UpdateRRsets(&next.Records, &size, set, MaxZoneRRsets, maxZoneSize)
		if r != nil {
			return false, r.WithRRset(set)
		}
		if edited && len(set.Data) > 0 {
			if r := checkNameNeverBound(w, set); r != nil {
				return false, r.WithRRset(set)
			}
		}
		changed = changed || edited
	}
	if !changed {
		return false, nil
	}
	if r := apply.CheckCNAMEExclusive(next.Records, sets); r != nil {
		return false, r
	}
	if r := cfg.renderZone(w, &next, "values"); r != nil {
		return false, r
	}
	before := apply.RecordFields(p.Records, next.Records)
	w.Audit(api.ObjectRecords, apex.Host(), before, apply.RecordFields(next.Records, p.Records))
	return true, nil
}

// checkNameNeverBound rejects records at a name that is or was bound to a domain, because a
// customer's CNAME may still point there. It also rejects a delegation above a bound name.
func checkNameNeverBound(w Writer, set zone.RRset) *apply.Rejection {
	if holders := w.DomainsBoundTo(set.Owner, false); holders != nil {
		return apply.DomainConflict(holders, "name", "%s is a CNAME target of domain %s", apply.QuoteName(set.Owner), apply.JoinTruncated(holders))
	}
	if w.WasBound(set.Owner) {
		return apply.Conflict("name", "%s was a CNAME target of a deleted domain and cannot have records, because a customer's CNAME may still point there", apply.QuoteName(set.Owner))
	}
	if set.Type != zone.TypeNS {
		return nil
	}
	if below := w.DomainsBoundTo(set.Owner, true); below != nil {
		return apply.DomainConflict(below, "name", "%s %s would hide a CNAME target of domain %s", apply.QuoteName(set.Owner), set.Type, apply.JoinTruncated(below))
	}
	return nil
}
