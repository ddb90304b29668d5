package apply

import (
	"bytes"
	"cmp"
	"errors"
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
	if s.Type == 0 || s.Type == dnsdata.TypeSOA || s.Type == 41 || s.Type >= 128 && s.Type <= 255 {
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
// those that were just added to list.
func CheckCNAMEExclusive(list, sets []dnsdata.RRset) *Rejection {
	for _, s := range sets {
		if len(s.Data) == 0 {
			continue
		}
		for _, other := range list {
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

// UpdateRRsets adds or replaces set in the sorted list, or removes it if it has no data, and
// reports whether the list changed. It updates *totalSize, the size of the list in bytes, and
// enforces the limits maxSets and maxBytes. It replaces *list with a copy, because older states
// share the slice.
func UpdateRRsets(list *[]dnsdata.RRset, totalSize *int, set dnsdata.RRset, maxSets, maxBytes int) (bool, *Rejection) {
	old := *list
	i, found := slices.BinarySearchFunc(old, set, CompareRRsets)
	size := *totalSize
	if found {
		if EqualRRsets(old[i], set) {
			return false, nil
		}
		size -= rrsetSize(old[i])
	}
	if len(set.Data) == 0 {
		if !found {
			return false, nil
		}
		*list, *totalSize = slices.Delete(slices.Clone(old), i, i+1), size
		return true, nil
	}
	size += rrsetSize(set)
	if size > maxBytes {
		return false, Invalid("values", "the records would total %d bytes, and at most %d are allowed", size, maxBytes)
	}
	next := slices.Clone(old)
	if found {
		next[i] = set
	} else {
		if len(old) >= maxSets {
			return false, Invalid("name",
				"the zone already has %d record sets, and at most %d are allowed", len(old), maxSets)
		}
		next = slices.Insert(next, i, set)
	}
	*list, *totalSize = next, size
	return true, nil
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
