package state

import (
	"bytes"
	"slices"

	"authd/cluster/state/apply"
	"authd/zone"
)

// newTTL is the TTL of an RRset that begins with an added value and names none: short,
// because such records (challenges, proofs for other services) come and go.
const defaultAddedTTL = 300

// changedValues is an RRset with some values more, and others less.
func (w recordRules) mergeValues(c SetRecords) ([]zone.RRset, *apply.Rejection) {
	if len(c.Sets) != 1 || len(c.Sets[0].Data) > apply.MaxRecordsPerRRset || len(c.Remove) > apply.MaxRecordsPerRRset {
		return nil, apply.Invalid("add", "want values of one name and type: at most %d to add, and %d to remove", apply.MaxRecordsPerRRset, apply.MaxRecordsPerRRset)
	}
	next := c.Sets[0]
	next.Data = slices.Clone(next.Data)
	for _, s := range w.extraRecords(c.Apex, c.Domain) {
		if s.Owner != next.Owner || s.Type != next.Type {
			continue
		}
		next.Data = append(next.Data, s.Data...)
		if next.TTL == 0 {
			next.TTL = s.TTL
		}
	}
	if next.TTL == 0 {
		next.TTL = defaultAddedTTL
		if d, ok := w.find(c.Domain); ok && c.Apex == "" && next.Owner == d.Name && next.Type == zone.TypeTXT {
			next.TTL = zone.TTLMail // it joins the SPF record
		}
	}
	next.Data = slices.DeleteFunc(next.Data, func(data []byte) bool {
		return slices.ContainsFunc(c.Remove, func(removed []byte) bool { return bytes.Equal(data, removed) })
	})
	slices.SortFunc(next.Data, bytes.Compare)
	next.Data = slices.CompactFunc(next.Data, bytes.Equal)
	if len(next.Data) == 0 {
		next.Data, next.TTL = nil, 0
	}
	return []zone.RRset{next}, nil
}

// changedName are the RRsets that change if a name has the one of a command and no others. So a tenant may replace what is beside it.
func (w recordRules) replaceAllTypes(c SetRecords) ([]zone.RRset, *apply.Rejection) {
	if len(c.Sets) != 1 || len(c.Sets[0].Data) == 0 {
		return nil, apply.Invalid("values", "want records of one name and type, and no others there")
	}
	var sets []zone.RRset
	for _, s := range w.extraRecords(c.Apex, c.Domain) {
		if s.Owner == c.Sets[0].Owner && s.Type != c.Sets[0].Type {
			sets = append(sets, zone.RRset{Owner: s.Owner, Type: s.Type}) // goes, and makes room first
		}
	}
	return append(sets, c.Sets[0]), nil
}
