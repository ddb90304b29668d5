package state

import (
	"authd/cluster/state/apply"
	"authd/zone"
)

// setRecords changes records of a platform zone or of a domain.
func (w recordRules) setRecords(c SetRecords) Result {
	sets := c.Sets
	var r *apply.Rejection
	switch c.Replace {
	case ReplaceSameType:
	case ReplaceListedValues:
		sets, r = w.changedValues(c)
	case ReplaceAllTypes:
		sets, r = w.changedName(c)
	default:
		r = apply.Invalid("replace", "%d: unknown", c.Replace)
	}
	switch {
	case r != nil:
		return refused(r)
	case c.Apex != "":
		changed, r := w.zones.PutRecords(w, c.Apex, sets...)
		return Result{Changed: changed, Rejection: r}
	}
	return w.putDomainRecords(c.Domain, sets...)
}

// storeRecords renders a domain whose records changed, and stores it; field is where
// records that do not render came from. sets are those that changed.
func (w recordRules) storeRecords(old, d *Domain, field string, sets []zone.RRset) *apply.Rejection {
	touched(d)
	d.SelectorCacheExpiry = max(d.SelectorCacheExpiry, w.forgottenAt(old, d))
	var err error
	if d.Answers, err = w.renderWithKeys(d); err != nil {
		return apply.RejectRenderError(field, err)
	}
	if r := w.roomIn(d); r != nil {
		return r
	}
	w.store(old, d)
	f := apply.NewEventData()
	f.AddRRsets(sets)
	w.tellOf("domain.records_changed", d, f)
	return nil
}

// forgottenAt is when the last cache forgets the records at selectors that a domain had and
// has no more; 0 where there are none.
func (w recordRules) forgottenAt(old, d *Domain) (at int64) {
	below, err := d.Name.Child("_domainkey")
	if err != nil {
		return 0
	}
	atSelector := func(s zone.RRset) bool { return s.Owner.In(below) }
	for _, s := range lacking(d.Records, old.Records, atSelector) {
		at = max(at, w.time+int64(s.TTL))
	}
	return at
}

// lacking are the RRsets of others that a list does not have, or has with another TTL or
// other data. Only those that are chosen count. It looks at each RRset once: a domain may
// have a thousand, and all nodes wait while a command is applied.
func lacking(list, others []zone.RRset, chosen func(zone.RRset) bool) (lacks []zone.RRset) {
	type place struct {
		owner zone.Name
		t     zone.Type
	}
	there := make(map[place]zone.RRset)
	for _, s := range list {
		if chosen(s) {
			there[place{s.Owner, s.Type}] = s
		}
	}
	for _, s := range others {
		if chosen(s) && !apply.EqualRRsets(s, there[place{s.Owner, s.Type}]) {
			lacks = append(lacks, s)
		}
	}
	return lacks
}

// putDomainRecords sets extra RRsets of a delegated domain, or removes those without
// data: all or none.
func (w recordRules) putDomainRecords(id ID, sets ...zone.RRset) Result {
	old, r := w.existing(id)
	if r != nil {
		return refused(r)
	}
	d := *old
	result := Result{ID: id}
	if d.Mode != zone.ModeDelegated {
		result.Rejection = apply.Invalid("name", "%s is in mode cname: its other records stay in the customer's own zone", apply.QuoteName(d.Name))
		return result
	}
	size, changed := apply.TotalRRsetSize(d.Records), false
	for _, set := range sets {
		if r := checkExtra(set, d.Name); r != nil {
			result.Rejection = r.WithRRset(set)
			return result
		}
		if r := w.authorizeGrant(old, Grant{Record: &set}); r != nil {
			result.Rejection = r.WithRRset(set)
			return result
		}
		edited, r := apply.UpdateRRsets(&d.Records, &size, set, MaxDomainRRsets, maxDomainSize)
		if r != nil {
			result.Rejection = r.WithRRset(set)
			return result
		}
		changed = changed || edited
	}
	if !changed {
		return result
	}
	if result.Rejection = apply.CheckCNAMEExclusive(d.Records, sets); result.Rejection == nil {
		result.Rejection = w.storeRecords(old, &d, "values", sets)
	}
	result.Changed = result.Rejection == nil
	return result
}

// checkExtra refuses what cannot be among the extra records of a delegated domain.
func checkExtra(s zone.RRset, apex zone.Name) *apply.Rejection {
	if r := apply.CheckRRset(s, apex); r != nil {
		return r
	}
	if s.Owner == apex && s.Type == zone.TypeTXT && len(s.Data) > 0 && s.TTL != zone.TTLMail {
		return apply.Invalid("ttl", "%d: TXT at %s joins the SPF record there, whose TTL is %d (RFC 2181 section 5.2): use that TTL", s.TTL, apply.QuoteName(apex), zone.TTLMail)
	}
	return nil
}
