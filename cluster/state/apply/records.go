package apply

import (
	"encoding/binary"
	"errors"
	"slices"
	"sort"

	"authd/zone"
)

// Operators add records to platform zones, and customers to their own zones. Both kinds follow these rules.

// MaxRRset is the number of records in one RRset.
const MaxRecordsPerRRset = 100

// CheckRecords checks the records of a command: owner, type, TTL, number and order.
// zone.Render decides which records can stand beside each other.
func CheckRRset(s zone.RRset, apex zone.Name) *Rejection {
	if !IsCanonicalName(s.Owner) {
		return Invalid("name", "%s is not a domain name", Quote(string(s.Owner)))
	}
	if !s.Owner.In(apex) {
		return Invalid("name", "%s is not in %s", QuoteName(s.Owner), apex.Host())
	}
	if s.Type == 0 || s.Type == zone.TypeSOA || s.Type == 41 || s.Type >= 128 && s.Type <= 255 {
		return Invalid("type", "%s cannot be added", s.Type)
	}
	if len(s.Data) == 0 {
		return nil // a removal has no TTL either
	}
	if s.TTL < zone.MinTTL || s.TTL > zone.MaxTTL {
		return Invalid("ttl", "%d: want %d to %d seconds", s.TTL, zone.MinTTL, zone.MaxTTL)
	}
	if len(s.Data) > MaxRecordsPerRRset {
		return Invalid("values", "%d values: at most %d", len(s.Data), MaxRecordsPerRRset)
	}
	for i, data := range s.Data {
		if len(data) > 65535 {
			return Invalid(IndexedField("values", i), "longer than a record can be")
		}
		if i > 0 && string(s.Data[i-1]) >= string(data) {
			return Invalid(IndexedField("values", i), "values are not in order or one is there twice")
		}
	}
	return nil
}

// For records that r concerns the RRset s, and returns r.
func (r *Rejection) WithRRset(s zone.RRset) *Rejection {
	r.Owner, r.Type = s.Owner, s.Type
	return r
}

// RenderRefusal converts an error of [zone.Render] or [zone.RenderPlatform] to a Refusal.
func RejectRenderError(field string, err error) *Rejection {
	r := Invalid(field, "%v", err)
	if e, ok := errors.AsType[*zone.RRsetError](err); ok {
		r.Owner, r.Type = e.Owner, e.Type
	}
	return r
}

// CheckAlone refuses a CNAME beside other types (RFC 1034 section 3.6.2) before the zone
// is rendered, because there is a way out. sets are what was put into the list.
func CheckCNAMEExclusive(list, sets []zone.RRset) *Rejection {
	for _, s := range sets {
		if len(s.Data) == 0 {
			continue
		}
		for _, other := range list {
			if other.Owner == s.Owner && other.Type != s.Type && (other.Type == zone.TypeCNAME || s.Type == zone.TypeCNAME) {
				return Invalid("type", "%s has %s records, and a CNAME stands alone (RFC 1034 section 3.6.2): replace all records of the name in one request (authd record set --only), or remove those first", QuoteName(s.Owner), other.Type).WithRRset(s)
			}
		}
	}
	return nil
}

// recordBefore is the order in which records are kept: canonical order of
// owners, then types.
func rrsetLess(a, b *zone.RRset) bool {
	if a.Owner != b.Owner {
		return a.Owner.SortKey() < b.Owner.SortKey()
	}
	return a.Type < b.Type
}

// CompareRecords compares by that order.
func CompareRRsets(a, b zone.RRset) int {
	switch {
	case rrsetLess(&a, &b):
		return -1
	case rrsetLess(&b, &a):
		return 1
	}
	return 0
}

// EditRecords puts a set into, or (without data) removes it from, a list that is
// shared with older machines, and says whether anything changed. total is the size of the list.
func UpdateRRsets(list *[]zone.RRset, totalSize *int, set zone.RRset, maxSets, maxBytes int) (bool, *Rejection) {
	old := *list
	i := sort.Search(len(old), func(i int) bool { return !rrsetLess(&old[i], &set) })
	found := i < len(old) && old[i].Owner == set.Owner && old[i].Type == set.Type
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
		return false, Invalid("values", "%d bytes of records in all: at most %d", size, maxBytes)
	}
	next := slices.Clone(old)
	if found {
		next[i] = set
	} else {
		if len(old) >= maxSets {
			return false, Invalid("name", "%d record sets already: at most %d", len(old), maxSets)
		}
		next = slices.Insert(next, i, set)
	}
	*list, *totalSize = next, size
	return true, nil
}

func rrsetSize(s zone.RRset) int {
	size := len(s.Owner) + 8
	for _, data := range s.Data {
		size += len(data)
	}
	return size
}

// RecordsSize is what a list counts against its bound, in bytes.
func TotalRRsetSize(sets []zone.RRset) (size int) {
	for _, s := range sets {
		size += rrsetSize(s)
	}
	return size
}

// EqualRecords says whether two RRsets are the same.
func EqualRRsets(a, b zone.RRset) bool {
	return a.Owner == b.Owner && a.Type == b.Type && a.TTL == b.TTL && slices.EqualFunc(a.Data, b.Data, slices.Equal)
}

// SoundRecords says whether the names in a snapshot are ones.
func ValidOwnerNames(list []zone.RRset) bool {
	return !slices.ContainsFunc(list, func(s zone.RRset) bool { return !IsCanonicalName(s.Owner) })
}

// TagOfRecords is the tag of the RRset of one owner and type in a list, or of all that the
// owner has where the type is 0; 0 where there is none.
func RRsetETag(list []zone.RRset, owner zone.Name, typ zone.Type) ETag {
	var b []byte
	for i := range list {
		if s := &list[i]; s.Owner == owner && s.Type == typ && len(s.Data) > 0 {
			b = AppendRRset(b, s)
		}
	}
	if b == nil {
		return 0
	}
	return NewETag(HashStrings(SeedETag, string(b)))
}

// AppendRecords writes an RRset without its owner, so that no two look alike.
func AppendRRset(b []byte, s *zone.RRset) []byte {
	b = binary.BigEndian.AppendUint16(b, uint16(s.Type))
	b = binary.BigEndian.AppendUint32(b, s.TTL)
	b = binary.BigEndian.AppendUint32(b, uint32(len(s.Data)))
	for _, data := range s.Data {
		b = AppendLengthPrefixed(b, string(data))
	}
	return b
}

// Records writes records as they are now; those without values are gone.
func (e *EventData) AddRRsets(sets []zone.RRset) {
	e.AddList("records", len(sets), func(i int) {
		e.WriteObject(func() {
			e.AddString("name", sets[i].Owner.Host())
			e.AddString("type", sets[i].Type.String())
			e.AddInt("ttl", int64(sets[i].TTL))
			e.AddInt("values", int64(len(sets[i].Data)))
		})
	})
}
