package state

import (
	"authd/api"
	"authd/cluster/state/accounts"
	"authd/cluster/state/apply"
	"authd/zone"
)

// setRecords changes the extra records of a platform zone or a delegated domain.
func (w recordRules) setRecords(c SetRecords) Result {
	sets := c.RRsets
	var r *apply.Rejection
	switch c.Replace {
	case ReplaceSameType:
	case EditListedValues:
		sets, r = w.mergeRRsetValues(c)
	case ReplaceAllTypes:
		sets, r = w.replaceAllTypes(c)
	default:
		r = apply.Invalid("replace", "unknown replace mode %d", c.Replace)
	}
	switch {
	case r != nil:
		return rejected(r)
	case c.PlatformApex != "":
		changed, r := w.platformConfig.PutRecords(w, c.PlatformApex, sets...)
		return Result{Changed: changed, Rejection: r}
	}
	return w.putDomainRecords(c.Domain, sets...)
}

// storeRecords renders and stores d after its records have changed, and emits an event. If
// rendering fails, the rejection names field.
func (w recordRules) storeRecords(old, d *Domain, field string) *apply.Rejection {
	if err := w.checkRenders(d); err != nil {
		return apply.RejectionFromRenderError(field, err)
	}
	w.storeDomain(old, d)
	before := apply.RecordFields(old.Records, d.Records)
	w.auditDomain(api.ObjectRecords, d, before, apply.RecordFields(d.Records, old.Records))
	return nil
}

// putDomainRecords atomically stores extra RRsets of a delegated domain. An RRset without data is
// removed.
func (w recordRules) putDomainRecords(id ID, sets ...zone.RRset) Result {
	old, r := w.requireDomain(id)
	if r != nil {
		return rejected(r)
	}
	d := old.clone()
	result := Result{ID: id}
	if d.Mode != zone.ModeDelegated {
		result.Rejection = apply.Invalid("name", "%s is in CNAME mode, so authd does not serve its zone: add the record at the customer's DNS provider", apply.QuoteName(d.Name))
		return result
	}
	size := apply.TotalRRsetSize(d.Records)
	changed := false
	for _, set := range sets {
		if r := checkExtraRRset(set, d.Name); r != nil {
			result.Rejection = r.WithRRset(set)
			return result
		}
		if w.actorRole() != accounts.RoleAdmin {
			result.Rejection = apply.Forbidden("name", "this token cannot change records of %s; use an admin token", apply.QuoteName(old.Name)).WithRRset(set)
			return result
		}
		edited, r := apply.UpdateRRsets(&d.Records, &size, set, MaxDomainRRsets, maxDomainRecordBytes)
		if r != nil {
			result.Rejection = r.WithRRset(set)
			return result
		}
		changed = changed || edited
	}
	if !changed {
		return result
	}
	result.Rejection = apply.CheckCNAMEExclusive(d.Records, sets)
	if result.Rejection == nil {
		result.Rejection = w.storeRecords(old, d, "values")
	}
	result.Changed = result.Rejection == nil
	return result
}

// checkExtraRRset validates s as an extra RRset of the delegated zone apex.
func checkExtraRRset(s zone.RRset, apex zone.Name) *apply.Rejection {
	if r := apply.CheckRRset(s, apex); r != nil {
		return r
	}
	if s.Owner == apex && s.Type == zone.TypeTXT && len(s.Data) > 0 && s.TTL != zone.TTLMail {
		return apply.Invalid("ttl", "TTL %d is not allowed: TXT records at %s share an RRset with the SPF record, so they must use its TTL of %d (RFC 2181 section 5.2)", s.TTL, apply.QuoteName(apex), zone.TTLMail)
	}
	return nil
}
