package apply

import (
	"bytes"
	"cmp"
	"errors"
	"maps"
	"slices"

	"authd/zone"
	"authd/zone/dnsdata"
)

// The rules in this file apply to the extra records of both platform zones and delegated zones.

// MaxRecordsPerRRset is the maximum number of records in one RRset.
const MaxRecordsPerRRset = 100

// CheckRRset validates the owner, type and TTL of s, and the number and order of its records.
// Conflicts between RRsets are detected later, by [zone.Render].
func CheckRRset(s dnsdata.RRset, apex dnsdata.Name) *Rejection {
	if !s.Owner.IsCanonical() {
		return Invalid("name", "%s is not a domain name", Quote(string(s.Owner)))
	}
	if !s.Owner.In(apex) {
		return Invalid("name", "%s is not in %s", QuoteName(s.Owner), apex.Host())
	}
	isMetaType := s.Type == 41 || (s.Type >= 128 && s.Type <= 255) // RFC 6895, section 3.1
	if s.Type == 0 || s.Type == dnsdata.TypeSOA || isMetaType {
		return Invalid("type", "records of type %s cannot be added", s.Type)
	}
	if len(s.Data) == 0 {
		return nil // an empty RRset is a removal and needs no TTL
	}
	if s.TTL < dnsdata.MinTTL || s.TTL > dnsdata.MaxTTL {
		return Invalid("ttl", "TTL %d is out of range: use %d to %d seconds", s.TTL, dnsdata.MinTTL, dnsdata.MaxTTL)
	}
	if len(s.Data) > MaxRecordsPerRRset {
		return Invalid("values", "got %d values, but at most %d are allowed", len(s.Data), MaxRecordsPerRRset)
	}
	for i, data := range s.Data {
		if len(data) > 65535 {
			return Invalid(IndexedField("values", i), "the value exceeds the maximum record size of 65535 bytes")
		}
		if i > 0 && string(s.Data[i-1]) >= string(data) {
			return Invalid(IndexedField("values", i), "values must be sorted and unique")
		}
	}
	return nil
}

// WithRRset records that r concerns the RRset s, and returns r.
func (r *Rejection) WithRRset(s dnsdata.RRset) *Rejection {
	r.Owner, r.Type = s.Owner, s.Type
	return r
}

// RejectionFromRenderError converts an error of [zone.Render] or [zone.RenderPlatform] to a
// Rejection.
func RejectionFromRenderError(field string, err error) *Rejection {
	r := Invalid(field, "%v", err)
	if e, ok := errors.AsType[*zone.RRsetError](err); ok {
		r.Owner, r.Type = e.Owner, e.Type
	}
	return r
}

// CheckCNAMEExclusive rejects a CNAME that shares its owner with another type (RFC 1034, section
// 3.6.2). Rendering would also fail, but this message includes the remedy. The RRsets in sets are
// those that were just added to the sorted list.
func CheckCNAMEExclusive(list, sets []dnsdata.RRset) *Rejection {
	for _, s := range sets {
		if len(s.Data) == 0 {
			continue
		}
		// Only a CNAME conflicts with another type, and any other type with a CNAME.
		probe := dnsdata.RRset{Owner: s.Owner, Type: dnsdata.TypeCNAME}
		if s.Type == dnsdata.TypeCNAME {
			probe.Type = 0
		}
		i, _ := slices.BinarySearchFunc(list, probe, CompareRRsets)
		for _, other := range list[i:min(i+2, len(list))] {
			hasCNAME := other.Type == dnsdata.TypeCNAME || s.Type == dnsdata.TypeCNAME
			if other.Owner == s.Owner && other.Type != s.Type && hasCNAME {
				return Invalid("type",
					"%s has %s records, and a CNAME cannot coexist with other types (RFC 1034 section 3.6.2): "+
						"replace them (authd record set --replace-all-types), or delete them first",
					QuoteName(s.Owner), other.Type).WithRRset(s)
			}
		}
	}
	return nil
}

// CompareRRsets orders RRsets by owner in canonical order, then by type.
func CompareRRsets(a, b dnsdata.RRset) int {
	if a.Owner != b.Owner {
		var x, y [64]byte // keep most keys off the heap
		return bytes.Compare(a.Owner.AppendSortKey(x[:0]), b.Owner.AppendSortKey(y[:0]))
	}
	return cmp.Compare(a.Type, b.Type)
}

// An RRsetEditor collects changes to a sorted list of RRsets, and enforces its limits after each. It
// leaves the list itself alone, because older states share it.
type RRsetEditor struct {
	base              []dnsdata.RRset
	changes           map[zone.Question]dnsdata.RRset // one without data is a removal
	numSets, size     int
	maxSets, maxBytes int
}

// EditRRsets returns an editor of list, which may grow to maxSets RRsets and maxBytes bytes.
func EditRRsets(list []dnsdata.RRset, maxSets, maxBytes int) *RRsetEditor {
	return &RRsetEditor{
		base:     list,
		changes:  map[zone.Question]dnsdata.RRset{},
		numSets:  len(list),
		size:     TotalRRsetSize(list),
		maxSets:  maxSets,
		maxBytes: maxBytes,
	}
}

// Update adds or replaces set, or removes it if it has no data, and reports whether that is a change.
func (e *RRsetEditor) Update(set dnsdata.RRset) (bool, *Rejection) {
	key := zone.Question{Name: set.Owner, Type: set.Type}
	old, isChanged := e.changes[key]
	found := len(old.Data) > 0
	if i, ok := slices.BinarySearchFunc(e.base, set, CompareRRsets); ok && !isChanged {
		old, found = e.base[i], true
	}
	isSame := found && EqualRRsets(old, set)
	removesNothing := !found && len(set.Data) == 0
	if isSame || removesNothing {
		return false, nil
	}
	numSets, size := e.numSets, e.size
	if found {
		numSets--
		size -= rrsetSize(old)
	}
	if len(set.Data) > 0 {
		size += rrsetSize(set)
		if size > e.maxBytes {
			return false, Invalid("values",
				"the records would total %d bytes, and at most %d are allowed", size, e.maxBytes)
		}
		if !found && numSets >= e.maxSets {
			return false, Invalid("name",
				"the zone already has %d record sets, and at most %d are allowed", numSets, e.maxSets)
		}
		numSets++
	}
	e.changes[key] = set
	e.numSets, e.size = numSets, size
	return true, nil
}

// RRsets returns the sorted list with all changes.
func (e *RRsetEditor) RRsets() []dnsdata.RRset {
	if len(e.changes) == 0 {
		return e.base
	}
	list, rest := make([]dnsdata.RRset, 0, e.numSets), e.base
	for _, set := range slices.SortedFunc(maps.Values(e.changes), CompareRRsets) {
		i, found := slices.BinarySearchFunc(rest, set, CompareRRsets)
		list, rest = append(list, rest[:i]...), rest[i:]
		if found {
			rest = rest[1:]
		}
		if len(set.Data) > 0 {
			list = append(list, set)
		}
	}
	return append(list, rest...)
}

func rrsetSize(s dnsdata.RRset) int {
	size := len(s.Owner) + 8
	for _, data := range s.Data {
		size += len(data)
	}
	return size
}

// TotalRRsetSize returns the number of bytes that sets count against a zone's size limit.
func TotalRRsetSize(sets []dnsdata.RRset) (size int) {
	for _, s := range sets {
		size += rrsetSize(s)
	}
	return size
}

// EqualRRsets reports whether a and b have the same owner, type, TTL and data.
func EqualRRsets(a, b dnsdata.RRset) bool {
	return a.Owner == b.Owner && a.Type == b.Type && a.TTL == b.TTL && slices.EqualFunc(a.Data, b.Data, slices.Equal)
}

// ValidOwnerNames reports whether every owner name in list is well formed.
func ValidOwnerNames(list []dnsdata.RRset) bool {
	return !slices.ContainsFunc(list, func(s dnsdata.RRset) bool { return !s.Owner.IsCanonical() })
}

// RRsetETag returns the ETag of the RRset in list with the given owner and type, or 0 if there is
// none.
func RRsetETag(list []dnsdata.RRset, owner dnsdata.Name, typ dnsdata.Type) ETag {
	for _, s := range list {
		if s.Owner == owner && s.Type == typ && len(s.Data) > 0 {
			return HashETag(s)
		}
	}
	return 0
}
