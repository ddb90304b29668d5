package zones

import (
	"authd/cluster/state/rule"
	"authd/zone"
)

// PutRecords sets an operator's RRsets, or removes those without data: all or none.
func (z *Zones) PutRecords(w Writer, apex zone.Name, sets ...zone.RRset) (changed bool, r *rule.Refusal) {
	if !rule.WellFormed(apex) {
		return false, rule.Invalid("zone", "%s is not a domain name", rule.Quote(string(apex)))
	}
	p, ok := z.Platform(apex)
	if !ok {
		return false, rule.NotFound("zone", "no platform zone %s: add it first", rule.QuoteName(apex))
	}
	next, size := *p, rule.RecordsSize(p.Records)
	for _, set := range sets {
		if r := rule.CheckRecords(set, apex); r != nil {
			return false, r.For(set)
		}
		if reserved(set.Owner, apex) {
			return false, rule.Invalid("name", "%s is managed: authd answers ns1…, dkim, bounce, click, dmarc, spf and what lies below them", rule.QuoteName(set.Owner)).For(set)
		}
		if s := z.SecondaryAbove(set.Owner, apex); s != nil {
			return false, rule.Conflict("name", "%s belongs to the secondary %s, whose addresses authd answers there: choose another name", rule.QuoteName(set.Owner), s.Name).For(set)
		}
		edited, r := rule.EditRecords(&next.Records, &size, set, MaxPlatformRecords, maxPlatformSize)
		if r != nil {
			return false, r.For(set)
		}
		if edited && len(set.Data) > 0 {
			if r := checkUnbound(w, set); r != nil {
				return false, r.For(set)
			}
		}
		changed = changed || edited
	}
	if !changed {
		return false, nil
	}
	if r := rule.CheckAlone(next.Records, sets); r != nil {
		return false, r
	}
	if r := z.show(w, &next, "values"); r != nil {
		return false, r
	}
	f := rule.NewFacts()
	f.Text("zone", apex.Host())
	f.Records(sets)
	w.Tell("zone.records_changed", "", f)
	return true, nil
}

// checkUnbound keeps operator's records off the names that are, or were, bound
// to domains: a customer's CNAME may still point there.
func checkUnbound(w Writer, set zone.RRset) *rule.Refusal {
	if holder := w.Bound(set.Owner, false); holder != nil {
		return rule.InTheWay(holder, "name", "%s is bound to domain %s", rule.QuoteName(set.Owner), rule.Some(holder))
	}
	if w.WasBound(set.Owner) {
		return rule.Conflict("name", "%s was bound to a domain that ended: a customer's CNAME may still point there, so it stays empty forever", rule.QuoteName(set.Owner))
	}
	if set.Type != zone.TypeNS {
		return nil
	}
	if below := w.Bound(set.Owner, true); below != nil {
		return rule.InTheWay(below, "name", "%s %s would hide a name below it that is bound to domain %s", rule.QuoteName(set.Owner), set.Type, rule.Some(below))
	}
	return nil
}
