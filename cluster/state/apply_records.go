package state

import (
	"authd/api"
	"authd/cluster/state/apply"
	"authd/zone"
)

// setRecords changes the extra records of a platform zone or a delegated domain.
func (w *writer) setRecords(c SetRecords) Result {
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
		return newResult(w.platformConfig.PutRecords(w, c.PlatformApex, sets...))
	}
	return w.putDomainRecords(c.Domain, sets...)
}

// putDomainRecords atomically stores extra RRsets of a delegated domain. An RRset without data is
// removed.
func (w *writer) putDomainRecords(id ID, sets ...zone.RRset) Result {
	old, r := w.requireDomain(id)
	if r != nil {
		return rejected(r)
	}
	d := old.clone()
	if d.Mode != zone.ModeDelegated {
		return rejected(apply.Invalid("name",
			"%s is in CNAME mode, so authd does not serve its zone: add the record at the customer's DNS provider",
			apply.QuoteName(d.Name)))
	}
	size := apply.TotalRRsetSize(d.Records)
	changed := false
	for _, set := range sets {
		if r := checkExtraRRset(set, d.Name); r != nil {
			return rejected(r.WithRRset(set))
		}
		if !w.actorIsAdminOrNode() {
			return rejected(apply.Forbidden("name",
				"this token cannot change records of %s; use an admin token", apply.QuoteName(old.Name)).WithRRset(set))
		}
		edited, r := apply.UpdateRRsets(&d.Records, &size, set, MaxDomainRRsets, maxDomainRecordBytes)
		if r != nil {
			return rejected(r.WithRRset(set))
		}
		changed = changed || edited
	}
	if !changed {
		return Result{ID: id}
	}
	if r := apply.CheckCNAMEExclusive(d.Records, sets); r != nil {
		return rejected(r)
	}
	if err := w.checkRenders(d); err != nil {
		return rejected(apply.RejectionFromRenderError("values", err))
	}
	w.storeDomain(old, d)
	before := apply.RecordFields(old.Records, d.Records)
	w.auditDomain(api.ObjectRecords, d, before, apply.RecordFields(d.Records, old.Records))
	return Result{ID: id, Changed: true}
}

// checkExtraRRset validates s as an extra RRset of the delegated zone apex.
func checkExtraRRset(s zone.RRset, apex zone.Name) *apply.Rejection {
	if r := apply.CheckRRset(s, apex); r != nil {
		return r
	}
	if s.Owner == apex && s.Type == zone.TypeTXT && len(s.Data) > 0 && s.TTL != zone.TTLMail {
		return apply.Invalid("ttl",
			"TTL %d is not allowed: TXT records at %s share an RRset with the SPF record, "+
				"so they must use its TTL of %d (RFC 2181 section 5.2)", s.TTL, apply.QuoteName(apex), zone.TTLMail)
	}
	return nil
}
