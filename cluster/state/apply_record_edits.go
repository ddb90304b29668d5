package state

import (
	"bytes"
	"slices"

	"authd/cluster/state/apply"
	"authd/zone"
)

// defaultNewRRsetTTL is the TTL, in seconds, of an RRset that is created by adding a value without
// a TTL. It is short because such records, like ACME challenges, tend to be temporary.
const defaultNewRRsetTTL = 300

// mergeRRsetValues returns the RRset that results from adding the values in c.RRsets and removing
// those in c.RemoveValues.
func (w *writer) mergeRRsetValues(c SetRecords) ([]zone.RRset, *apply.Rejection) {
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
		d, ok := w.findDomain(c.Domain)
		if ok && c.PlatformApex == "" && next.Owner == d.Name && next.Type == zone.TypeTXT {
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
	return []zone.RRset{next}, nil
}

// replaceAllTypes returns the changes that leave the single RRset in c as the only one at its owner
// name.
func (w *writer) replaceAllTypes(c SetRecords) ([]zone.RRset, *apply.Rejection) {
	if len(c.RRsets) != 1 || len(c.RRsets[0].Data) == 0 {
		return nil, apply.Invalid("values", "replacing all types requires exactly one RRset with at least one value")
	}
	var sets []zone.RRset
	for _, s := range w.extraRecords(c.PlatformApex, c.Domain) {
		if s.Owner == c.RRsets[0].Owner && s.Type != c.RRsets[0].Type {
			// Removals come first, so that the new RRset fits within the limits.
			sets = append(sets, zone.RRset{Owner: s.Owner, Type: s.Type})
		}
	}
	return append(sets, c.RRsets[0]), nil
}
