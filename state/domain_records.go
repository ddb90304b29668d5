package state

import (
	"bytes"
	"slices"

	"authd/api"
	"authd/state/apply"
	"authd/zone"
	"authd/zone/dnsdata"
)

// SetRecords is the command that atomically changes the operator's records in the platform zone
// PlatformApex or, if PlatformApex is empty, the extra records of the delegated domain Domain.
type SetRecords struct {
	PlatformApex dnsdata.Name `cbor:"1,keyasint,omitempty"`
	Domain       ID           `cbor:"2,keyasint"`
	// RRsets lists the RRsets to store. An RRset without data is removed.
	RRsets       []dnsdata.RRset   `cbor:"3,keyasint"`
	Replace      RecordReplaceMode `cbor:"4,keyasint,omitempty"`
	RemoveValues [][]byte          `cbor:"5,keyasint,omitempty"` // values to remove with EditListedValues
}

// A RecordReplaceMode selects which existing records [SetRecords] removes.
type RecordReplaceMode uint8

const (
	// ReplaceSameType replaces the RRset with the same owner and type.
	ReplaceSameType RecordReplaceMode = 0
	// EditListedValues removes only the values in SetRecords.RemoveValues, and adds the values of
	// the command's single RRset to the existing ones. A nonzero TTL then applies to the whole
	// RRset (RFC 2181, section 5.2).
	EditListedValues RecordReplaceMode = 1
	// ReplaceAllTypes replaces all records at the owner of the command's single RRset. That turns
	// addresses into a CNAME without the name ever being empty.
	ReplaceAllTypes RecordReplaceMode = 2
)

func (SetRecords) Code() apply.Code { return 47 }

func (c SetRecords) target() target {
	t := target{domain: c.Domain, creates: true}
	if !slices.ContainsFunc(c.RRsets, func(s dnsdata.RRset) bool { return len(s.Data) > 0 }) {
		t.effect = administers // It only removes records.
	}
	t.etag = func(st State) apply.ETag {
		if len(c.RRsets) != 1 {
			return 0
		}
		return apply.RRsetETag(st.extraRecords(c.PlatformApex, c.Domain), c.RRsets[0].Owner, c.RRsets[0].Type)
	}
	return t
}

// setRecords changes the extra records of a platform zone or a delegated domain.
func (w *writer) setRecords(c SetRecords) Result {
	sets := c.RRsets
	var r *apply.Rejection
	switch c.Replace {
	case ReplaceSameType:
	case EditListedValues:
		sets, r = w.mergeRRsetValues(c)
	case ReplaceAllTypes:
		sets, r = replaceAllTypes(w.extraRecords(c.PlatformApex, c.Domain), c)
	default:
		r = apply.Invalid("replace", "unknown replace mode %d", c.Replace)
	}
	switch {
	case r != nil:
		return rejected(r)
	case c.PlatformApex != "":
		return newResult(w.platformConfig.PutRecords(w, c.PlatformApex, sets...))
	}
	e := w.editDomain(c.Domain, func(_, d *Domain) Result { return w.putDomainRecords(d, sets) })
	if e.Changed {
		before, after := e.old.Records, e.next.Records
		w.auditDomain(api.ObjectRecords, e.next, apply.RecordFields(before, after), apply.RecordFields(after, before))
	}
	return e.Result
}

// putDomainRecords changes the extra RRsets of d. An RRset without data is removed.
func (w *writer) putDomainRecords(d *Domain, sets []dnsdata.RRset) Result {
	if d.Mode != zone.ModeDelegated {
		return rejected(apply.Invalid("name",
			"%s is in CNAME mode, so authd does not serve its zone: add the record at the customer's DNS provider",
			apply.QuoteName(d.Name)))
	}
	editor := apply.EditRRsets(d.Records, MaxDomainRRsets, maxDomainRecordBytes)
	changed := false
	for _, set := range sets {
		if r := checkExtraRRset(set, d.Name); r != nil {
			return rejected(r.WithRRset(set))
		}
		if !w.actorIsAdminOrNode() {
			return rejected(apply.Forbidden("name",
				"this token cannot change records of %s; use an admin token", apply.QuoteName(d.Name)).WithRRset(set))
		}
		edited, r := editor.Update(set)
		if r != nil {
			return rejected(r.WithRRset(set))
		}
		changed = changed || edited
	}
	if !changed {
		return resultUnchanged
	}
	d.Records = editor.RRsets()
	if r := apply.CheckCNAMEExclusive(d.Records, sets); r != nil {
		return rejected(r)
	}
	return resultChanged
}

// checkExtraRRset validates s as an extra RRset of the delegated zone apex.
func checkExtraRRset(s dnsdata.RRset, apex dnsdata.Name) *apply.Rejection {
	if r := apply.CheckRRset(s, apex); r != nil {
		return r
	}
	if s.Owner == apex && s.Type == dnsdata.TypeTXT && len(s.Data) > 0 && s.TTL != zone.TTLMail {
		return apply.Invalid("ttl",
			"TTL %d is not allowed: TXT records at %s share an RRset with the SPF record, "+
				"so they must use its TTL of %d (RFC 2181 section 5.2)", s.TTL, apply.QuoteName(apex), zone.TTLMail)
	}
	return nil
}

// defaultNewRRsetTTL is the TTL, in seconds, of an RRset that is created by adding a value without
// a TTL. It is short because such records, like ACME challenges, tend to be temporary.
const defaultNewRRsetTTL = 300

// mergeRRsetValues returns the RRset that results from adding the values in c.RRsets and removing
// those in c.RemoveValues.
func (w *writer) mergeRRsetValues(c SetRecords) ([]dnsdata.RRset, *apply.Rejection) {
	if len(c.RRsets) != 1 || max(len(c.RRsets[0].Data), len(c.RemoveValues)) > apply.MaxRecordsPerRRset {
		return nil, apply.Invalid("add",
			"an edit must change exactly one RRset, adding and removing at most %d values", apply.MaxRecordsPerRRset)
	}
	next := c.RRsets[0]
	next.Data = slices.Clone(next.Data)
	for _, s := range w.extraRecords(c.PlatformApex, c.Domain) {
		if s.Owner != next.Owner || s.Type != next.Type {
			continue
		}
		next.Data = append(next.Data, s.Data...)
		if next.TTL == 0 {
			next.TTL = s.TTL
		}
	}
	if next.TTL == 0 {
		next.TTL = defaultNewRRsetTTL
		d, ok := w.Domain(c.Domain)
		if ok && c.PlatformApex == "" && next.Owner == d.Name && next.Type == dnsdata.TypeTXT {
			next.TTL = zone.TTLMail // it shares an RRset with the SPF record
		}
	}
	next.Data = slices.DeleteFunc(next.Data, func(data []byte) bool {
		return slices.ContainsFunc(c.RemoveValues, func(removed []byte) bool { return bytes.Equal(data, removed) })
	})
	slices.SortFunc(next.Data, bytes.Compare)
	next.Data = slices.CompactFunc(next.Data, bytes.Equal)
	if len(next.Data) == 0 {
		next.Data, next.TTL = nil, 0
	}
	return []dnsdata.RRset{next}, nil
}

// replaceAllTypes returns the changes that leave the single RRset in c as the only one at its owner
// name.
func replaceAllTypes(existing []dnsdata.RRset, c SetRecords) ([]dnsdata.RRset, *apply.Rejection) {
	if len(c.RRsets) != 1 || len(c.RRsets[0].Data) == 0 {
		return nil, apply.Invalid("values", "replacing all types requires exactly one RRset with at least one value")
	}
	var sets []dnsdata.RRset
	for _, s := range existing {
		if s.Owner == c.RRsets[0].Owner && s.Type != c.RRsets[0].Type {
			// Removals come first, so that the new RRset fits within the limits.
			sets = append(sets, dnsdata.RRset{Owner: s.Owner, Type: s.Type})
		}
	}
	return append(sets, c.RRsets[0]), nil
}
